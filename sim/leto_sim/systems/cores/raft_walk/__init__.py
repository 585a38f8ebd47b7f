"""The walk over Raft cores.

- `walk`: the requests and faults.
- `membership`: the reckless operator.
- `old_copy`: a follower that has lost acknowledged entries.
- `clients`: the requests and their history.
- `failover`: the rule for an election in an otherwise healthy cluster.
"""
