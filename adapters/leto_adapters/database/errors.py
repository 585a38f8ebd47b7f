"""The errors of the replicated database, which are subclasses of those of `sqlite3`."""

import sqlite3


class NotCommitted(sqlite3.OperationalError):
    """An error after which the transaction has certainly not been committed.

    Roll it back; it is then safe to run it again. This class itself is raised if the write lock
    does not become free in time, or if the cluster rejects the commit, as it does with a full disk.
    """

    sqlite_errorcode = sqlite3.SQLITE_BUSY
    sqlite_errorname = "SQLITE_BUSY"


class Conflict(NotCommitted):
    """An error raised if another transaction has committed first, as one may after a failover."""


class Unavailable(NotCommitted):
    """An error raised if this host's node, or a majority of the nodes, does not respond in time."""


class DatabaseReplaced(NotCommitted):
    """An error raised on a connection that was opened before the database was restored."""


class OutcomeUnknown(sqlite3.OperationalError):
    """An error raised if a commit may have taken effect, or may still do so.

    Unless `cluster_timeout` is set, the lack of a majority does not raise it: the commit waits.
    """

    sqlite_errorcode = sqlite3.SQLITE_IOERR_FSYNC
    sqlite_errorname = "SQLITE_IOERR_FSYNC"


class TransactionFailed(sqlite3.InternalError):
    """An error raised if a program continues or commits a transaction that has already failed.

    Roll the transaction back. `__cause__` is its first error, which tells whether it may have
    committed. This is no `OperationalError`, because repeating the call can never succeed.
    """

    sqlite_errorcode = sqlite3.SQLITE_ABORT
    sqlite_errorname = "SQLITE_ABORT"


class PageDamaged(sqlite3.DatabaseError):
    """An error raised if this host's copy of a page does not match its checksum.

    A node that has peers then fetches a new copy of the database.
    """

    sqlite_errorcode = sqlite3.SQLITE_CORRUPT
    sqlite_errorname = "SQLITE_CORRUPT"
