"""Client connections: parsing requests, sending replies, and per-connection commands.

Reading order:
- `connections` parses requests and sends replies. Its parts are `connection_state`, `reply_queue`
  and `backpressure`, with `read_ahead`. `client_modes` adapts "not leader" errors to the kind of
  client, and `reply_filter` implements CLIENT REPLY.
- `client_table` owns all connections, and `dispatch` maps each command to its handler.
  `client_memory` counts the memory that the clients use. While the node cannot serve,
  `held_requests` lets their requests wait, and `outages` closes their connections.
- `connection_commands` serves PING, HELLO, SELECT and similar commands. `client_command` serves
  CLIENT, using `client_info` and `client_filters`. `pubsub` handles subscriptions, and `auth`
  handles authentication and enforces `permissions`. `acl_recheck` checks pending requests after a
  change.
- `client_clock` is the clock behind TIME.
- `statistics` and `command_stats` keep the counters for INFO.
"""
