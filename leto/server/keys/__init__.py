"""The door for clients that read and write keys and values.

Reading order:

- `declarations` (the commands), `door` (connects all of these), `key_clients` (the connections), `routing` (sends each request to the log or the state
  machine), `transactions`, `waiting` (BLPOP and similar commands), `tracking` (client-side caches), `long_writes`,
  `through_leader` (serves clients while the disk of this node is full)
- `gate` (CLIENT PAUSE and MONITOR), `client_command` (the subcommands of CLIENT for these), `slow_commands` and
  `latencies` with `recordings` (SLOWLOG and LATENCY)
- `acl_command` (ACL), `early_users` (the users of a node that does not know a leader yet), `settings` (CONFIG SET for the
  whole cluster)
- `comparison` (compares the data of all nodes), `memory_room` (the limit of the data's size), `key_info` and `key_figures`
  (the fields about keys in INFO)
"""
