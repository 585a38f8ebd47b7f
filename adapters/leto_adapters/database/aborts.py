"""The rules for a transaction that Leto has aborted, and that the program has not ended yet.

After an error of its file, SQLite rolls back and forgets the transaction. But the program sees
`SQLITE_BUSY`, after which a transaction on an ordinary file is still open. If it repeated the call,
a statement would commit alone, and `commit()` would succeed with nothing to commit. So the
transaction stays failed, as in PostgreSQL.
"""

import attrs

from leto_adapters.database.errors import TransactionFailed
from leto_adapters.database.statements import Control


@attrs.define
class Abort:
    """A transaction that SQLite has rolled back because of an error of Leto.

    Attributes:
        error: That error.
        is_savepoint: Whether `SAVEPOINT` has begun the transaction, so that `RELEASE` commits it.
        is_open: False once the program has tried to end it. The next statement then belongs to a
            new transaction, and only another commit fails.
    """

    error: BaseException
    is_savepoint: bool = False
    is_open: bool = True
    _has_repeated_error: bool = False

    def on_caused_by(self, control: Control | None) -> None:
        """Take note of the statement in which the error has happened."""
        is_release = control is Control.RELEASE and self.is_savepoint
        if is_release or control in {Control.COMMIT, Control.ROLLBACK}:
            self.is_open = False

    def check(self, control: Control | None) -> None:
        """Raise an error, unless this statement leaves the failed transaction behind."""
        if control in {Control.BEGIN, Control.ROLLBACK}:
            return
        if control is Control.ROLLBACK_TO and not self._has_repeated_error:
            # An ORM's nested block does this while the first error passes through it. Another error
            # would replace the one for which the application runs the whole transaction again.
            self._has_repeated_error = True
            if self.is_savepoint:  # such a program may never send a plain ROLLBACK
                self.is_open = False
            raise self.error
        if self.is_open or control in {Control.COMMIT, Control.RELEASE, Control.ROLLBACK_TO}:
            raise TransactionFailed(
                "this transaction has already failed, so roll it back; its first error was"
                f" {type(self.error).__name__}: {self.error}"
            ) from self.error
