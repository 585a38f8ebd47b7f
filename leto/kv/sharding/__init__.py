"""Several groups of nodes share the keys: which group owns which key.

Reading order: `slots` (the slot of a key and of a request), `shard_map` (the groups and their slots), `changes` (the requests of the
log that change the table). `leto.server.sharding` decides when these requests are written.
"""
