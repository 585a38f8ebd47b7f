"""The random SQL of the SQLite walk, and its reference model: a plain database in memory.

The statements have the same effect under every query plan, as Leto's manual demands of a program.
They use a few tables and keys, so that they often conflict, and some of them fail.
"""

import sqlite3
from collections.abc import Sequence
from contextlib import suppress
from random import Random
from typing import Final, TypeAlias

import attrs

Statement: TypeAlias = tuple[str, Sequence[object]]
"""SQL and its parameters."""

TABLES: Final = (
    "create table if not exists tokens (position integer primary key, token)",
    "create table if not exists owners (id integer primary key, name text unique, level default 0)",
    (
        "create table if not exists items (id integer primary key autoincrement,"
        " owner references owners on delete cascade, amount check (amount < 90), note)"
    ),
    "create table if not exists tags (name text primary key, count) without rowid",
    "create table if not exists events (what)",
)
"""The statements that create the tables. Every write begins with them until one has succeeded."""

READ_ALL: Final = """
    select 0, position, token, null, null from tokens
    union all select 1, id, name, level, null from owners
    union all select 2, id, owner, amount, hex(substr(note, -8)) || length(note) from items
    union all select 3, name, count, null, null from tags
    union all select 4, rowid, what, null, null from events
    union all select 5, name, sql, null, null from sqlite_schema
        where name not like 'sqlite%' and instr(name, '_leto_') = 0
    order by 1, 2
"""
"""One query for the tokens, whose rows begin with 0, and for all other rows and definitions."""

EDITS: Final = (
    "update owners set level = level + 1000",
    "update items set amount = amount - 1000",
    "insert into tags values ('wrong', 1)",
)
"""Statements that make a node's file differ, and leave its tokens alone."""

_FIRST_WRITE: Final = "insert into tokens (token) values (?)"

# `:id` is a small number, `:name` one of a few strings, and `:value` a value of any type.
_WRITES: Final = (
    "insert into owners (name) values (:name)",
    "insert or ignore into owners (id, name) values (:id, :name) returning id",
    "insert into owners (id, name) values (:id, :name) on conflict do update set level = level + 1",
    "replace into owners (name, level) values (:name, :id)",
    "update owners set level = level + :id where name = :name returning level",
    "delete from owners where id = (select max(id) from owners where level > :id)",
    "insert into items (owner, amount, note) values (:id, :id * 10, :value)",
    "insert into items (owner, amount, note) select id, :id, :value from owners order by id limit 3",
    "insert into items (owner, amount) values (null, last_insert_rowid() % 50) returning amount",
    "update items set amount = amount + :id * 5 where owner = :id",
    "update items set note = :value where id = (select id from items order by amount, id limit 1)",
    "update items set amount = amount - 1 where id = (select max(id) from items) returning amount",
    "delete from items where id in (select id from items order by id desc limit -1 offset 12)",
    "insert into tags values (:name, 1) on conflict do update set count = count + 1 returning count",
    "delete from tags where count > :id",
    (
        "with recursive n (i) as (select 1 union all select i + 1 from n where i < :id)"
        " insert into events select i from n where (select count(*) from events) < 20"
    ),
    "delete from events where rowid % :id = 0",
    "select count(*), total(amount), (select total(level) from owners) from items",
    "select name, count from tags order by name",
)
_SCHEMA_CHANGES: Final = (
    "create index if not exists by_owner on items (owner, amount)",
    "drop index if exists by_owner",
    "create unique index one_event on events (what)",
    "drop index if exists one_event",
    "create trigger on_tag after insert on tags begin insert into events values (new.name); end",
    "drop trigger if exists on_tag",
    "alter table tags add column extra default 1",
    "alter table tags drop column extra",
    "create view totals as select owner, total(amount) from items group by owner",
    "drop view totals",
    "analyze",
)
_SCHEMA_CHANGE_SHARE: Final = 0.1
_LARGE_VALUE_BYTES: Final = 9_000  # more than two pages


@attrs.define(eq=False)
class SqlTransaction:
    """The statements of one write.

    Attributes:
        token: Its unique token, which is also its idempotency key if it has one.
        statements: The first appends the token, unless some create the tables before that.
        setup_count: How many statements create the tables.
        possible_errors: The errors that it would have raised in the states since it was sent.
    """

    token: str
    statements: Sequence[Statement]
    setup_count: int
    possible_errors: set[type[sqlite3.Error]] = attrs.Factory(set)

    def __str__(self) -> str:
        statements = self.statements[self.setup_count + 1 :]
        return f"{self.token} {'; '.join(f'{sql} {values!r:.60}' for sql, values in statements)}"


def draw_transaction(rng: Random, token: str, *, creates_tables: bool) -> SqlTransaction:
    """Draw a write of up to three statements."""
    setup: list[Statement] = [(sql, ()) for sql in TABLES] if creates_tables else []
    statements = [_draw_statement(rng) for _ in range(rng.choice((1, 1, 2, 3)))]
    return SqlTransaction(token, [*setup, (_FIRST_WRITE, [token]), *statements], len(setup))


def _draw_statement(rng: Random) -> Statement:
    if rng.random() < _SCHEMA_CHANGE_SHARE:
        return rng.choice(_SCHEMA_CHANGES), ()
    sql = rng.choice(_WRITES)
    large_value = rng.randbytes(8) * (_LARGE_VALUE_BYTES // 8)
    values = {
        ":id": rng.randint(1, 9),
        ":name": rng.choice(("a", "b", "c", "d'", "é;", "")),
        ":value": rng.choice((None, -(2**63), 0.1, "text", b"\0\xff", large_value)),
    }
    used = [name for name in values if name in sql]
    for number, name in enumerate(used, 1):
        sql = sql.replace(name, f"?{number}")
    return sql, [values[name] for name in used]


class SqlReference:
    """A database of the standard library's `sqlite3`, which executes each write once.

    A write that fails leaves no token, so its position is unknown. Its error is right if it would
    have failed in the same way in some state since it was sent.

    Args:
        undecided: The writes whose errors to look for in each state. The caller maintains it.
        has_foreign_keys: Whether to enforce foreign keys.
    """

    def __init__(self, undecided: Sequence[SqlTransaction], *, has_foreign_keys: bool) -> None:
        self._undecided = undecided
        self._database = sqlite3.connect(":memory:", isolation_level=None, check_same_thread=False)
        self._database.execute(f"pragma foreign_keys = {int(has_foreign_keys)}")

    def execute(self, operation: SqlTransaction) -> object:
        """Return the row count and the rows of each statement after the token's, or the error."""
        results = self._run(operation, "commit")
        for transaction in self._undecided:
            self.look_for_error(transaction)
        return results

    def look_for_error(self, transaction: SqlTransaction) -> None:
        """Note the error that a write would raise in the present state, if any."""
        if isinstance(error := self._run(transaction, "rollback"), sqlite3.Error):
            transaction.possible_errors.add(type(error))

    def contents(self) -> object:
        with suppress(sqlite3.OperationalError):  # the tables do not exist yet
            return [row for row in self._database.execute(READ_ALL) if row[0]]
        return []

    def close(self) -> None:
        self._database.close()

    def _run(self, transaction: SqlTransaction, ending: str) -> object:
        database, results = self._database, list[object]()
        database.execute("begin")
        try:
            for sql, values in transaction.statements:
                cursor = database.execute(sql, values)
                rows = cursor.fetchall()
                results.append((cursor.rowcount, rows))
        except sqlite3.Error as error:
            database.execute("rollback")
            return error
        database.execute(ending)
        return results[transaction.setup_count + 1 :]
