"""`Sqlite`, the replicated database that a program passes to `replicate`."""

import asyncio
import sqlite3
import threading
from collections.abc import Iterable
from typing import Any, Final, cast

import attrs

from leto.raft.events import ReadPolicy
from leto.replicated import comparable_outcome
from leto.server.program import Refused
from leto_adapters.replicated.objects import DiskObject
from leto_adapters.replicated.sqlite.calls import (
    Parameters,
    Result,
    RowFactory,
    SqlCodec,
    to_sqlite_parameters,
)
from leto_adapters.replicated.sqlite.machine import SqliteMachine
from leto_adapters.replicated.sqlite.sql_text import check_statement, split_script

_MINOR_VERSIONS: Final = 1000  # SQLite 3.40 is reported to the other nodes as 3040


class Sqlite(DiskObject):
    """A SQLite database that exists on every node of a cluster.

    Each write is a transaction that takes effect exactly once, and any node accepts it. An error in
    SQL raises `sqlite3`'s own exception, and changes nothing. A statement that would make replicas
    differ raises `sqlite3.NotSupportedError` with the reason. Problems of the cluster raise
    `NotDone`, as for any replicated object.

    Args:
        row_factory: Converts rows, as in `sqlite3`; for example `sqlite3.Row`. Rows are tuples by
            default.
        foreign_keys: Whether foreign keys are enforced. The first node's choice is stored in the
            database, and holds for the life of the cluster.
        allow_mixed_versions: Whether this node accepts writes while another one has a different
            minor version of SQLite, which may execute a statement differently.
    """

    def __init__(
        self,
        *,
        row_factory: RowFactory | None = None,
        foreign_keys: bool = False,
        allow_mixed_versions: bool = False,
    ) -> None:
        self._machine = SqliteMachine(foreign_keys=bool(foreign_keys))
        self._row_factory = row_factory
        self._allows_mixed_versions = allow_mixed_versions
        major, minor, _ = sqlite3.sqlite_version_info
        super().__init__(self._machine, SqlCodec(row_factory), major * _MINOR_VERSIONS + minor)

    async def execute(
        self, sql: str, parameters: Parameters = (), *, once: str | None = None
    ) -> Result:
        """Execute one statement on all nodes.

        When it returns, the change is durable on a majority, and visible to queries on this node.

        Args:
            sql: The statement, with `?` or `:name` for each parameter.
            parameters: The values to bind.
            once: An idempotency key. Within a week, another call of this method with this key
                returns the first result and executes nothing, on any node and after any restart.

        Returns:
            The statement's `rowcount`, `lastrowid` and `rows`, and its log `index`.

        Raises:
            sqlite3.Error: The statement has failed, and has changed nothing.
            NotDone: See `ReplicatedNode.propose`.
        """
        arguments = self._validate_statement(sql), to_sqlite_parameters(parameters)
        return cast("Result", await self._submit("execute", arguments, once))

    async def executemany(
        self, sql: str, parameters: Iterable[Parameters], *, once: str | None = None
    ) -> Result:
        """Execute a statement for each element of `parameters`, all or nothing; see `execute`."""
        arguments = (
            self._validate_statement(sql),
            [to_sqlite_parameters(values) for values in parameters],
        )
        return cast("Result", await self._submit("executemany", arguments, once))

    async def transaction(
        self, statements: Iterable[str | tuple[str, Parameters]], *, once: str | None = None
    ) -> list[Result]:
        """Execute several statements, all or nothing, with no other write between them.

        Args:
            statements: Each is SQL alone, or a pair of SQL and its parameters.
            once: An idempotency key; see `execute`.

        Returns:
            The result of each statement.

        Raises:
            sqlite3.Error: A statement has failed, and none has changed anything.
            NotDone: See `ReplicatedNode.propose`.
        """
        if isinstance(statements, str):
            raise TypeError(
                "transaction() takes a list of statements: for a single string, use executescript()"
            )
        pairs = (
            (statement, ()) if isinstance(statement, str) else statement for statement in statements
        )
        checked = [
            (self._validate_statement(sql), to_sqlite_parameters(values)) for sql, values in pairs
        ]
        return cast("list[Result]", await self._submit("transaction", (checked,), once))

    async def executescript(self, script: str, *, once: str | None = None) -> list[Result]:
        """Execute statements that are separated by semicolons as one `transaction`."""
        return await self.transaction(split_script(script), once=once)

    async def query(
        self,
        sql: str,
        parameters: Parameters = (),
        *,
        policy: ReadPolicy | None = None,
        at_least: int | None = None,
    ) -> list[Any]:
        """Run a read-only statement on this node, in a thread. Cancelling the call interrupts it.

        Args:
            sql: The statement, with `?` or `:name` for each parameter.
            parameters: The values to bind.
            policy: By default, the query sees every write that any node has acknowledged.
                `ReadPolicy.STALE` asks no other node; it sees at least this node's own writes.
            at_least: A log index, such as `Result.index` from any node. The query waits until this
                node has applied that entry, and by default asks no other node.

        Returns:
            All rows.

        Raises:
            sqlite3.Error: The statement has failed, or would write.
            NotDone: No leader confirmed the read within `timeout_s`.
        """
        abandoned = threading.Event()
        try:
            started_query = await self._caller.read(
                lambda: self._machine.readers.submit(
                    sql, parameters, self._row_factory, abandoned.is_set
                ),
                policy,
                at_least,
            )
            return await asyncio.wrap_future(started_query)
        except sqlite3.OperationalError as error:
            if getattr(error, "sqlite_errorcode", None) != sqlite3.SQLITE_INTERRUPT:
                raise
            raise Refused("the node has closed its database during the query") from None
        finally:
            abandoned.set()

    def comparable_part(self, response: bytes) -> bytes:
        """Return results whole, but only the class of an error, whose message may vary."""
        return comparable_outcome(response)

    def _validate_statement(self, sql: object) -> str:
        """Return `sql` unchanged, or raise if its text shows that it cannot be replicated."""
        if not isinstance(sql, str):
            raise TypeError(f"a statement must be str, not {type(sql).__name__}")
        self.node.check_process()
        check_statement(sql, enforces_foreign_keys=self._machine.enforces_foreign_keys)
        return sql

    async def _submit(
        self, method_name: str, arguments: tuple[object, ...], idempotency_key: str | None
    ) -> object:
        """Replicate a call and return its result, unless the nodes' versions of SQLite differ."""
        if not self._allows_mixed_versions:
            self._check_versions()
        result, index = await self._caller.submit_with_index(
            method_name, arguments, {}, idempotency_key
        )
        if isinstance(result, Result):
            return attrs.evolve(result, index=index)
        return [attrs.evolve(statement_result, index=index) for statement_result in result]

    def _check_versions(self) -> None:
        """Raise `Refused` if another member is known to have another minor version of SQLite."""
        for member_name, version in self.node.program.program_versions.items():
            if version and version != self.reported_version:
                major, minor = divmod(version, _MINOR_VERSIONS)
                raise Refused(
                    f"{member_name} has SQLite {major}.{minor}, and this node has"
                    f" {sqlite3.sqlite_version}: install the same version on all hosts, or pass"
                    " allow_mixed_versions=True during an upgrade"
                )
