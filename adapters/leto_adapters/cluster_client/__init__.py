"""The client with which the operator's tools talk to running nodes.

- `addresses` finds the nodes' addresses in a settings file.
- `connection` has a blocking connection to one node.
- `info` parses what a node says about itself and its cluster.
- `leaders` finds the leader of each shard, and sends it commands.
- `jobs` tells which members of a database need not be running.
"""
