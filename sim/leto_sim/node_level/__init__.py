"""Simulation of `leto.raft.Node`, with messages as objects on a datagram network.

`scenario` draws the settings of a run, and `level` assembles it from a `system` and its `clients`.
`cluster` has the hosts, `process` drives one node, and `disk` and `network` simulate its I/O.
`nemesis` injects the `faults`, and `operator` changes the membership.
"""
