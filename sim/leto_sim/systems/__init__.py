"""The systems that a run can simulate, with the levels that are built on them.

- `cores`: clusters of `leto.raft.Node`, whose messages are objects.
- `servers`: clusters of `leto.server.Server`, which exchange bytes.
- `layers`: single layers of Leto without a cluster: the log, the key-value machine and sessions.

`leto_sim.levels` lists all levels.
"""
