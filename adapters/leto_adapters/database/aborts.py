"""The rules for a transaction that Leto has aborted, and that the program has not ended yet.

After an error of its file, SQLite rolls back and forgets the transaction. But the program sees
`SQLITE_BUSY`, after which a transaction on an ordinary file is still open. If it repeated the call,
a statement would commit alone, and `commit()` would succeed with nothing to commit. So the
transaction stays failed, as in PostgreSQL.
"""

import attrs

from leto_adapters.database.errors import TransactionFailed
from leto_adapters.database.statements import Control, parse_control, parse_savepoint


@attrs.define
class Savepoints:
    """The names of the open savepoints, outermost first, which SQLite does not tell."""

    names: list[str] = attrs.Factory(list)

    def on_executed(self, sql: str, *, was_in_transaction: bool) -> None:
        """Take note of a statement that has succeeded."""
        control = parse_control(sql)
        if not was_in_transaction:
            self.names.clear()
        if control in {Control.RELEASE, Control.ROLLBACK_TO}:
            self.release(parse_savepoint(sql))
        if control in {Control.SAVEPOINT, Control.ROLLBACK_TO}:
            self.names.append(parse_savepoint(sql))

    def release(self, name: str) -> None:
        """Forget the innermost savepoint of this name, and those inside of it."""
        if name in self.names:
            while self.names.pop() != name:
                pass


@attrs.define
class Abort:
    """A transaction that SQLite has rolled back because of an error of Leto.

    Attributes:
        error: That error.
        savepoints: Its savepoints, if the outermost has begun it, so that `RELEASE` commits it.
        is_open: False once the program has tried to end it. The next statement then belongs to a
            new transaction, and only another commit fails.
        script: The script whose implicit commit has failed. To repeat it is to repeat that commit.
    """

    error: BaseException
    savepoints: Savepoints | None = None
    is_open: bool = True
    script: str | None = None
    _rolled_back_names: set[str] = attrs.Factory(set)

    def on_caused_by(self, control: Control | None) -> None:
        """Take note of the statement in which the error has happened."""
        is_release = control is Control.RELEASE and self.savepoints is not None
        if is_release or control in {Control.COMMIT, Control.ROLLBACK}:
            self.is_open = False

    def check(self, control: Control | None, sql: str) -> None:
        """Raise an error, unless this statement leaves the failed transaction behind."""
        if control in {Control.BEGIN, Control.ROLLBACK}:
            return
        if control is Control.ROLLBACK_TO:
            self._roll_back_to(parse_savepoint(sql))
        if self.is_open or control in {Control.COMMIT, Control.RELEASE, Control.ROLLBACK_TO}:
            raise TransactionFailed(
                "this transaction has already failed, so roll it back; its first error was"
                f" {type(self.error).__name__}: {self.error}"
            ) from self.error

    def _roll_back_to(self, name: str) -> None:
        """Leave the block of a savepoint, and raise the first error once for each name.

        An ORM's nested blocks do this while that error passes through them. Another error would
        replace the one for which the application runs the whole transaction again.
        """
        if self.savepoints is not None:  # such a program may never send a plain ROLLBACK
            self.savepoints.release(name)
            self.is_open &= bool(self.savepoints.names)
        if name not in self._rolled_back_names:
            self._rolled_back_names.add(name)
            raise self.error
