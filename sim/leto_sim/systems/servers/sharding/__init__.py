"""Runs in which the cluster splits into several shards.

Reading order: `splits` (the planned splits), `scenario` (how they are drawn), `cluster` (the
checkers of each shard), `ownership` (the check that each hash slot has one owner), `nemesis` (which
requests the splits and injects faults during them), `system`, `probes`.
"""
