"""Walks over single layers of Leto, without a cluster.

- `wal`: the write-ahead log.
- `kv`: the key-value machine.
- `sessions`: client sessions, and replicated objects.
"""
