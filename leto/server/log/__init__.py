"""One replicated log: from the requests of this node to their results.

Reading order:

- `pending` (requests and the replies that are owed for them), `batches` (writes that wait or were sent, and when they
  wait for clients that are `batch_linger`), `entries` (the bytes of an entry), `proposer` (puts batches into the log where
  this node leads), `forwarder` (sends them to the leader where it follows), `raft_driver` (drives the core), `applier`
  (gives entries to the `machine`)
- `reads` waits until the machine is recent enough; `log_clock` puts time into the log, with the help of `peer_clocks` and
  `leader_clock`
- `admission` says why a request cannot be taken now, in the words of `errors`; `deadlines` ends what takes too long,
  `commit_latency` counts how long it takes
- `log` holds all of these, and `member` joins them with what a node has once it has booted: `boot` and `storage` (files
  and snapshots), `members` (the nodes of the cluster). `cluster_view` is what others may see of them.
"""
