"""The key-value frontend, which serves the Redis clients that read and write keys.

Reading order:
- `declarations` declares the commands, `frontend` wires these modules together, and `key_clients`
  extends the table of connections.
- `routing` has each request checked by `admission`, and passes reads and writes to `submission`,
  which sends them to the log or to the state machine. Special cases are in `transaction_queue` and
  `transactions` (MULTI and EXEC), `blocked_clients` (BLPOP and similar commands), `tracking`
  (client-side caching), `large_writes` and `leader_proxy` (used while this node's disk is full).
  `pop_fairness`, `put_back` and `stream_readers` help `blocked_clients`, and `subscription_queue`
  orders SUBSCRIBE and UNSUBSCRIBE among the messages. `watch_reads` and `watch_handover` help
  `transactions`.
- `interceptors` implements CLIENT PAUSE and MONITOR, and `client_command` adds subcommands to
  CLIENT. `slowlog`, `latencies` and `slowlog_command` implement SLOWLOG and LATENCY.
  `request_names` names a slow request for the log and the health checks.
- `acl_command` serves ACL, `boot_acl` provides the users until a leader is known, and
  `cluster_config` replicates CONFIG SET. `overrides` limits such changes to one shard.
- `eviction` evicts keys when memory runs short, which `victims` chooses by the statistics of
  `usage_tracker` and `read_reports`. `lazy_free` frees deleted values and expired keys.
- `consistency_check` compares the data of the nodes that `check_participants` tracks.
- `memory_limit` derives `maxmemory`. `keyspace_info` and `keyspace_stats` provide INFO's fields
  about keys.
"""
