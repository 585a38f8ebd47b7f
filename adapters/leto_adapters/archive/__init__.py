"""The files of the archive for point-in-time recovery, which `leto.archive` explains.

- `settings` parses `-archive` and `-archive-keep`.
- `folders` names, lists and reads the files.
- `log_writer` appends entries.
- `archiver` connects a running node to its archive, and takes the backups.

`leto_adapters.commands.point_in_time` restores from an archive.
"""
