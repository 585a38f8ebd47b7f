"""The creation of a new cluster from backups, archives and the data directories of stopped nodes.

- `sources` reads those files, and `point_in_time` replays a log up to a past moment.
- `disk_backup` restores a state machine that lives on disk.
"""
