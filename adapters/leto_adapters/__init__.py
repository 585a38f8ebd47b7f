"""Leto's I/O layer: asyncio sockets, durable files, signals and the command line.

This package contains no Raft rules and no command semantics. It performs the actions of the sans-IO
core in `leto`, and reports the resulting events to it.

The server, in reading order:

- `launcher` and `command_line`: the entry point of the `leto` program
- `startup`: the settings, and the contact with the service manager
- `assembly`: puts a node together from the following parts, also for the libraries
- `runtime`: the driver with its main loop, the clock and the disk
- `network`: TCP connections and TLS
- `archive`: backups and committed entries, for point-in-time recovery
- `logs` and `version`: logging, and the version string

Tools for operators:

- `http`: the status page, health checks and metrics
- `commands`: subcommands such as `leto status`; `importing` implements `leto import`, and
  `recovery` implements `leto recover`
- `restoring`: the creation of a new cluster from stored data
- `cluster_client`, `stored_files` and `errors`: what these tools need to talk to running nodes, to
  read the files of stopped ones, and to report a failure
- `demo`: a local cluster of three nodes, started with `processes`

Libraries for programs:

- `node_options`: the options of the nodes that these libraries run
- `replicated`: a Python object that is replicated on every host
- `database`: a replicated SQLite database for `sqlite3`, Django and SQLAlchemy, which finds
  SQLite's C functions with `sqlite_api`
- `client`: locks, queues and counters on a cluster
- `leases` and `threads`: the lease renewal and the blocking wrappers that both libraries use
- `forks`: keeps the descriptors of their nodes and connections from child processes
- `driving`: building blocks for your own driver around `leto.raft.Node`
- `certificates`, `directory`, `disk` and `listening`: the stable names of `network` and `runtime`
"""
