"""The replicated state: the pages of the application's database.

The pages are rows of the *store*, a private SQLite database in WAL mode. The store provides atomic
commits, and snapshots for readers in any process. Only the state machine writes it.

Modules, in reading order:

- `commits`: the one command of the log, and its results
- `machine`: the state machine on disk, which applies that command
- `store`: the tables of the store, and snapshots of it
- `tree`: the pages under a tree of checksums
- `native_reader`: reads that tree in C
- `reclaiming`: deletes the blocks that are no longer in use
- `copies`: copies a store, and converts between a store and an ordinary database
"""
