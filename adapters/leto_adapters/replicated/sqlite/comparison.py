"""The comparison of the nodes' data, which finds damage on a disk and replicas that differ.

A node starts a comparison when it starts, and the leader does so once a day. It takes two calls:

    compare name                every node begins to digest its data as of this call, in a thread
    vote name node digest       one node's result

A node whose digest differs from that of a majority of the voters fetches a new copy. A later
comparison replaces one that has not finished.

The digest covers the schema and the rows, and not the pages, because those depend on when each node
commits. It is a sum, so the order of the rows does not matter. SQLite's integrity check then shows
that the indexes agree with the rows.
"""

import asyncio
import secrets
import sqlite3
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import suppress
from hashlib import blake2b
from typing import Any, Final

import attrs

from leto.levels import DISK_MACHINE_LEVEL
from leto.server.program import NodeStopped, NotDone
from leto.server.world import LogLevel
from leto_adapters import logs
from leto_adapters.replicated.calls.caller import Caller
from leto_adapters.replicated.node import ReplicatedNode
from leto_adapters.replicated.sqlite.calls import COMPARE, VOTE, quote_name
from leto_adapters.replicated.sqlite.integrity import find_corruption, is_corruption
from leto_adapters.replicated.sqlite.schema import read_definitions

COMPARISON_INTERVAL_S: Final = 86_400.0

_DAMAGED: Final = "damaged"  # the digest of a database that fails the integrity check
_DIGEST_BYTES: Final = 16
_RETRY_S: Final = 1.0
_STORED_COLUMNS: Final = (0, 3)  # the values of `hidden` for ordinary and STORED columns


@attrs.define(eq=False)
class Comparison:
    """One comparison, as this node has applied it.

    Attributes:
        name: The unique name that its calls use.
        digest: This node's digest, which a thread computes.
        votes: The digests in the log so far, by the name of their node.
    """

    name: str
    digest: Future[str] = attrs.Factory(Future)
    votes: dict[str, str] = attrs.Factory(dict)


def digest_database(connection: sqlite3.Connection) -> str:
    """Return the digest of the data that a connection's read transaction sees."""
    try:
        if find_corruption(connection) is not None:
            return _DAMAGED
        total = sum(
            int.from_bytes(blake2b(ascii(row).encode(), digest_size=_DIGEST_BYTES).digest())
            for row in _all_rows(connection)
        )
    except sqlite3.DatabaseError as error:
        if is_corruption(error):
            return _DAMAGED
        raise
    return f"{total % (1 << 8 * _DIGEST_BYTES):x}"


def _all_rows(connection: sqlite3.Connection) -> Iterator[object]:
    """Yield the definitions, and each row with the name of its table.

    This leaves out the planner's statistics and the indexes of virtual tables, whose form depends
    on the version of SQLite.
    """
    connection.text_factory = lambda text: text.decode(errors="surrogateescape")
    definitions = read_definitions(connection.execute)
    virtual = [name for _, name, sql in definitions if sql.startswith("CREATE VIRTUAL")]
    index_prefixes = ("sqlite_stat", *(f"{name}_" for name in virtual))
    for kind, name, sql in definitions:
        if name.startswith(index_prefixes) and not name.endswith("_content"):
            continue
        yield sql
        if kind == "table" and name not in virtual:
            yield from ((name, row) for row in _rows_of(connection, name))


def _rows_of(connection: sqlite3.Connection, table: str) -> Iterator[Any]:
    columns = connection.execute("select name, hidden from pragma_table_xinfo(?)", [table])
    names = ", ".join(quote_name(name) for name, hidden in columns if hidden in _STORED_COLUMNS)
    source = f"{names} from {quote_name(table)} not indexed"
    for query in (f"select _rowid_, {source}", f"select {source}"):
        try:
            return connection.execute(query)
        except sqlite3.OperationalError as error:
            if error.sqlite_errorcode & 0xFF != sqlite3.SQLITE_ERROR:
                raise
    return iter(())  # its primary key needs a collation of the program that has created the file


class Comparer:
    """One node's part in the comparisons.

    Args:
        caller: Submits the calls.
        node: The node that replicates the database.
        current: Returns the last comparison that the node has applied, if any.
        on_damage: Called with the reason if this node's data is wrong.
    """

    def __init__(
        self,
        caller: Caller,
        node: ReplicatedNode[Any],
        current: Callable[[], Comparison | None],
        on_damage: Callable[[str], None],
    ) -> None:
        self._caller = caller
        self._node = node
        self._current = current
        self._on_damage = on_damage

    async def start_comparisons(self) -> None:
        """Start a comparison now, and then one a day while this node leads."""
        await self._caller.wait_until(
            lambda: self._caller.machine.command_level >= DISK_MACHINE_LEVEL
        )
        is_due = True
        while True:
            if is_due and len(self._node.members) > 1:
                await self._submit(COMPARE, secrets.token_hex(8))
            await asyncio.sleep(COMPARISON_INTERVAL_S)
            is_due = self._node.is_leader

    async def take_part(self) -> None:
        """Vote in each comparison, and act on its result."""
        last: Comparison | None = None
        while True:
            await self._caller.wait_until(lambda last=last: self._current() is not last)  # type: ignore[misc]  # binds the loop's variable
            last = self._current()
            if last is not None:
                await self._vote_and_judge(last)

    async def _vote_and_judge(self, comparison: Comparison) -> None:
        try:
            digest = await asyncio.wrap_future(comparison.digest)
        except sqlite3.Error as error:
            if self._current() is comparison:
                logs.log(LogLevel.WARNING, "cannot compare this node's database", error=str(error))
            return
        await self._submit(VOTE, comparison.name, self._node.name, digest)
        await self._caller.wait_until(
            lambda: self._current() is not comparison or self._is_decided(comparison)
        )
        if self._current() is not comparison:
            return
        agreed = self._majority_digest(comparison)
        if agreed is None:
            logs.log(LogLevel.ERROR, "no majority of the nodes has the same, intact database")
        elif agreed != digest:
            self._on_damage("its database differs from that of a majority of the nodes")

    def _is_decided(self, comparison: Comparison) -> bool:
        return self._majority_digest(comparison) is not None or all(
            voter in comparison.votes for voter in voter_names(self._node)
        )

    def _majority_digest(self, comparison: Comparison) -> str | None:
        voters = voter_names(self._node)
        counts = Counter(comparison.votes[name] for name in voters if name in comparison.votes)
        del counts[_DAMAGED]
        return next((digest for digest, count in counts.items() if 2 * count > len(voters)), None)

    async def _submit(self, method_name: str, *arguments: object) -> None:
        """Replicate a call, and repeat it until it has been applied."""
        while True:
            with suppress(NotDone):
                await self._caller.submit(method_name, arguments, {})
                return
            if not self._node.is_running:
                raise NodeStopped("it has stopped")
            await asyncio.sleep(_RETRY_S)


def voter_names(node: ReplicatedNode[Any]) -> list[str]:
    """Return the names of the voters in a node's current configuration."""
    configuration = node.status.configuration
    return [
        member.name for member in configuration.members if member.node_id in configuration.voters
    ]
