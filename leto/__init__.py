"""Leto: everything that can be computed.

A Raft-replicated key-value server without a clock, dice, files, sockets or threads: whatever those would
bring arrives as an event, and whatever they should do leaves as an action. `leto_sim` is a
deterministic world for it, `leto_adapters` the real one; this package knows neither.

Reading order, from the bottom up: `raft` is consensus, `resp` the Redis protocol, `wire` what
nodes say as bytes, `wal` the log on disk as bytes, `kv` the commands, `server` a whole node.
`machine` is what a state machine is, `replicated` makes one of a class with fields and commands,
`sessions` wrap one, `steps` are how what takes long is done, `ropes` how long strings are joined, `checksums` how they are summed up,
`recursion_limit` is what a command has of Python's, `control_commands` is what the log itself says to a machine, and `version` is Leto's number: these stand apart.
"""
