"""The connections of clients: from a client's bytes to its requests, and back.

Reading order:

- `connections` (reads requests from bytes, and sends replies in order), `connection_state` (the state of a connection), `client_modes`
  (how each kind of client learns that another node leads), `reply_filter` (CLIENT REPLY), `client_table` (all connections),
  `dispatch` (the function for each command)
- `connection_commands` (PING, HELLO, SELECT and others), `client_command` (CLIENT, with `client_info` and
  `client_filters`), `pubsub` (SUBSCRIBE and PUBLISH), `auth` (users, passwords and permissions)
- `statistics` and `command_stats` (the counts in INFO)
"""
