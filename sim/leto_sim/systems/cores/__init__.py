"""Clusters of `leto.raft.Node`, with messages as objects on a datagram network.

`system` is what a run simulates. `cluster` has its hosts, `process` drives one node, and `disk` and
`network` simulate its I/O. `nemesis` injects faults, and `operator` changes the membership.

Three levels use this system: `level` is the level `node`, with its `scenario` and its `clients`;
`raft_walk` and `cost_walk` are walks.
"""
