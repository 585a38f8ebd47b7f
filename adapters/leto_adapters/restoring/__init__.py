"""The creation of a new cluster from backups, archives and the data directories of stopped nodes.

A restore has three steps: `selection` finds the state that the operator means, `staging` reproduces
it, and `restore` installs it. `repair` merges damaged logs instead. None of them prints anything.

- `sources` reads the files: `bases` the backups and snapshots, and `archived_logs` the entries.
- `point_in_time` finds the entry at a moment, and the source that gets closest to it.
- `flushes` warns if a shard was flushed just before that moment.
- `database` replays the log of the replicated database.
- `new_log` writes a log that its node replays, and the record of the new history.
- `reports` describes histories. `leto.archive.choice` chooses among them.
"""
