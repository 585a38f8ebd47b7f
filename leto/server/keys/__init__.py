"""The door for clients that read and write keys and values.

Reading order:

- `declarations` (the commands), `frontend` (connects all of these), `key_clients` (the connections), `routing` (sends each request to the log or the state
  machine), `transactions`, `blocked_clients` (BLPOP and similar commands), `tracking` (client-side caches), `large_writes`,
  `leader_proxy` (serves clients while the disk of this node is full)
- `interceptors` (CLIENT PAUSE and MONITOR), `client_command` (the subcommands of CLIENT for these), `slowlog` and
  `latencies` with `slowlog_command` (SLOWLOG and LATENCY)
- `acl_command` (ACL), `boot_acl` (the users of a node that does not know a leader yet), `cluster_config` (CONFIG SET for the
  whole cluster)
- `consistency_check` (compares the data of all nodes), `memory_limit` (the limit of the data's size), `keyspace_info` and `keyspace_stats`
  (the fields about keys in INFO)
"""
