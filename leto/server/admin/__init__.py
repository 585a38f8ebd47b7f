"""What a node says about itself, and what an operator may ask of it.

Reading order:

- `frontend` (connects all of these), `status` (a view of the node), `health` (warnings), `info` (INFO, which shows both),
  `check_result` (the last comparison of the nodes' data), `parameters` and `config_command` (CONFIG)
- `node_commands` (commands to the node itself), `raft_command` (RAFT), `leader_commands` (passes commands on to the leader),
  `backups` (all data, as a stream), `pubsub_command` (PUBSUB)
- `topology` (which node leads, as clients should see it), `cluster_commands` and `sentinel_commands` (the
  cluster as clients of Redis know one)
"""
