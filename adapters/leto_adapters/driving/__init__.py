"""Building blocks for your own driver around `leto.raft.Node`, with any concurrency model.

`disk` stores a node's log and snapshots, `applier` applies entries and completes requests, and
`peers` encodes the messages between nodes. The drivers in `examples/` use this package.
"""
