"""Sharding in the state machine: which shard owns which keys.

Reading order:

- `slots`: the hash slot of a key or a request.
- `shard_map`: the shards and their slots.
- `changes`: the log requests that change the shard map.

`leto.server.sharding` decides when to write these requests.

`shared_state` stores the users, functions and settings that all shards share, and
`local_changes` the ways in which one shard may deviate from them.
"""
