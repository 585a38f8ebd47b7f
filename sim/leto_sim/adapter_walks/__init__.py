"""Walks over Leto's real adapters, which run unchanged on simulated hosts.

The adapters are loaded by name, like any other program under test. These walks see only what a user
sees: replies, exit codes, printed output and files.

- `archive_walk`: the `leto` program with its archive. `redis_clients` has its clients.
- `sqlite_walk`: programs that replicate SQLite. `sql` generates their statements.
- `backup_walk`: what both have in common: faults, backups and restores.
- `site`: the hosts, and the `leto` commands that an operator runs on them.
- `timeline`: the model by which all replies and all restored data are judged.
"""
