"""Monitoring and administration: the commands that describe or manage a node and its cluster.

Reading order:
- `frontend` wires these modules together, and `status` is the view of the node that they share.
  `store_status` is the part of it that depends on keys. `shutdown` stops the node gracefully.
- `health` and `open_ports` have the health checks, each of which may find a `condition`.
  `health_monitor` logs those, and feeds the `progress_history` by which lag is measured in time.
- `info` serves INFO, and `check_result` holds the result of the last consistency check.
  `parameters` and `config_command` serve CONFIG.
- `node_commands` is the table of commands that need no keys. `raft_command` parses RAFT,
  `recover_command` checks RAFT RECOVER, `leader_commands` forwards admin commands to the leader,
  `backups` streams a copy of all data, and `pubsub_command` serves PUBSUB.
  `error_codes` marks the rejections on which tools act.
- `topology` lists the nodes and the leader for clients. `cluster_commands` and `sentinel_commands`
  present that list in the formats of Redis Cluster and Redis Sentinel. `shard_view` has its types.

`embedder` describes a library that embeds the node, and `object_status` a replicated object.
"""
