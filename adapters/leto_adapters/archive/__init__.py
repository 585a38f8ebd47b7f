"""The files of the archive for point-in-time recovery, which `leto.archive` explains.

- `settings` parses `-archive` and `-archive-keep`.
- `folders` names, lists and reads the files.
- `verification` finds damage, and the periods that a folder can restore.
- `retention` deletes expired files and folders.
- `origin` keeps notes about the archive in the node's data directory.
- `continuity` checks that the node's log continues its folder.
- `log_writer` appends entries to the files.
- `disk` runs a node's file operations, and reports their failures.
- `entries` queues the entries that a node applies, and `backups` takes its periodic backups.
- `archiver` connects a running node to all of these.

`leto_adapters.restoring.point_in_time` restores from an archive.
"""
