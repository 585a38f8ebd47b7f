"""A replicated SQLite database: `async with replicate(Sqlite(), ...) as db`.

Every node executes the same statements in the same order, on its own database file.

Modules, in reading order:

- `database`: `Sqlite`, the object that a program uses
- `calls`: the encoding of statements, results and errors in the log
- `machine`: the state machine on disk, which owns the database file
- `files`: copies and syncs database files
- `checkpoints`: keeps the WAL small, in a thread
- `failed_syncs`: protects a database after a sync has failed
- `wal_index`: makes SQLite forget which part of the WAL it has copied
- `writer`: executes commands, and rejects those that would make replicas differ
- `schema`: what the writer knows about the tables, for its checks
- `early_commits`: lets the writer commit before Leto asks for it
- `limits`: bounds the work and the memory of one command
- `sql_text`: the checks that need only the text of a statement
- `functions`: replaces SQL functions whose results would differ between nodes
- `readers`: runs queries in threads
- `versions`: keeps different versions of SQLite from executing the same statement
- `import_checks`: checks the file from which a cluster starts
- `integrity`: finds damage in a database
- `comparison`: compares the data of the nodes
"""

from leto_adapters.replicated.sqlite.calls import Result
from leto_adapters.replicated.sqlite.database import Sqlite

__all__ = ["Result", "Sqlite"]
