"""Reconstruction of a cluster's log from the damaged logs of its nodes, for `leto repair`.

The package does no I/O. `scan` finds the intact frames of one node's log, also behind damage.
`merge` combines what the scans of all nodes have found into one log.
"""
