"""A random walk in which a sharded cluster loses disks and whole shards, and an operator reacts.

- `datacenter`: the simulated machines, and requests to them.
- `answering`: the check that only a silent shard is replaced.
- `production`: which shards are in service, and which values their keys may have.
- `walk`: the disasters, the operator's right and wrong commands, and the final repair.
"""
