"""The archive for point-in-time recovery: periodic backups, and the committed entries since.

A node archives entries when it has applied them. So an archive never has an entry that is truncated
later, and it does not depend on the files of the write-ahead log, which are recycled. It has a gap
where the node has installed a leader's snapshot, or could not write the archive. A new backup
follows each gap.

The package does no I/O; `leto_adapters.archive` reads and writes the files.
    - `log_files`: the format of the files with entries.
    - `folder_record`: the format of the file that describes one node's folder.
    - `catalog`: when a backup is due, which files have expired, and which are needed for a replay.
    - `retention_clock`: the time by which files expire.
    - `periods`: the moments that a set of files can restore.
    - `outline`: the facts by which logs are compared, and the entries at which they pass a moment.
    - `histories`: which copies of logs belong together; `choice`: with which of them to continue.
    - `replay`: applying entries to a backup.
"""
