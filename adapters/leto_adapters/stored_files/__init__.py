"""The files of nodes and backups, as they are read and created while no node uses them.

- `atomic` replaces a file so that a crash leaves either the old or the new one.
- `backup_file` has the format of backups.
- `stored_node` reads the data directory of a stopped node, and `damaged_logs` one with damage.
- `new_node` creates the data directory for the first node of a new cluster.
"""
