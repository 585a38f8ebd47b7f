"""The commands on whole databases or across databases, such as FLUSHALL, SWAPDB, COPY and MOVE.

Each function gets all databases, and the index of the one that the client has selected.
"""

from typing import Final

from leto.kv import errors
from leto.kv.commands.options import read_integer, read_options
from leto.kv.commands.table import CommandGroup, always
from leto.kv.errors import CommandError, required
from leto.kv.storage.collection import Value
from leto.kv.storage.databases import DATABASE_COUNT, SCRIPTS_DB, Databases
from leto.kv.storage.keyspace import Keyspace
from leto.kv.storage.paged_string import (
    STRING_TYPES,
)
from leto.resp import OK, Reply, Request, parse_integer
from leto.steps import Incremental, Steps

generic_command = CommandGroup("generic")
command = CommandGroup("server")

EXPIRY_PAUSE_MS_MAX: Final = 3_600_000  # the longest pause that one HOLDEXPIRY can request
SCRIPT_FLUSH: Final = "SCRIPT FLUSH"  # its name for the `on_flush` hook


@command(
    "FLUSHALL [ASYNC | SYNC]", "write @keyspace @dangerous; 1.0.0", "Delete all keys", level=1
).with_databases
def flushall(databases: Databases, _db_index: int, arguments: Request, _stamp_ms: int) -> Reply:
    if not _has_valid_flush_args(arguments):
        return errors.SYNTAX
    databases.on_flush("FLUSHALL", sum([keyspace.key_count for keyspace in databases]))
    databases.clear()
    return OK


@command(
    "HOLDEXPIRY milliseconds",
    "write admin noscript fast; 0.2.0",
    "Pause key expiry for some time",
    differs="Pauses the expiry of keys. `leto import --follow` uses it, so that keys expire only when they expire on the Redis server that is being copied.",
    level=3,
).with_databases
def holdexpiry(
    databases: Databases, _db_index: int, arguments: Request, stamp_ms: int
) -> Reply | Incremental[Reply]:
    """Pause the expiry of keys for the given duration. A duration of 0 ends the pause.

    It takes steps to delete the keys that have already expired, and to expire those that are due.
    """
    duration_ms = read_integer(arguments[1])
    if not 0 <= duration_ms <= EXPIRY_PAUSE_MS_MAX:
        return errors.NOT_AN_INTEGER

    def pause_in_steps() -> Steps[Reply]:
        yield from databases.pause_expiry(stamp_ms + duration_ms if duration_ms else 0)
        return OK

    return Incremental(pause_in_steps())


@command(
    "SWAPDB index1 index2", "write fast @keyspace @dangerous; 4.0.0", "Swap two databases"
).with_databases
def swapdb(databases: Databases, _db_index: int, arguments: Request, _stamp_ms: int) -> Reply:
    db_index = required(parse_integer(arguments[1]), errors.INVALID_FIRST_DATABASE)
    other_index = required(parse_integer(arguments[2]), errors.INVALID_SECOND_DATABASE)
    if not (0 <= db_index < DATABASE_COUNT and 0 <= other_index < DATABASE_COUNT):
        return errors.NO_SUCH_DATABASE
    databases.swap(db_index, other_index)
    return OK


@generic_command(
    "COPY source destination [DB destination-db] [REPLACE]",
    "write denyoom; 6.2.0",
    "Copy a key",
    needs_memory_check=always,
).with_databases
def copy(databases: Databases, db_index: int, arguments: Request, _stamp_ms: int) -> Reply:
    """Copy a key with its expiry time. Return 1, or 0 if it is missing or the target exists.

    REPLACE overwrites an existing target. The memory for the copy is reserved first, which raises
    `CommandError` if it does not fit.
    """
    key, new_key = arguments[1:3]
    options = read_options(arguments, DB=_read_db_index)
    target_index = options.get_int("DB", db_index)
    if (target_index, new_key) == (db_index, key):
        return errors.SAME_OBJECT
    source, destination = databases[db_index], databases[target_index]
    value, expires_at_ms = source.get(key), source.expires_at_ms(key)
    if value is None or (destination.get(new_key) is not None and "REPLACE" not in options):
        return 0
    if isinstance(value, STRING_TYPES):  # shared now, but a snapshot holds it twice
        destination.meter.reserve_growth(len(value))
    else:
        destination.reserve_collection(value.size_bytes)
    destination.put(new_key, _copy_value(destination, value))
    if expires_at_ms is not None:
        destination.expire_at(new_key, expires_at_ms)
    return 1


@generic_command(
    "MOVE key db", "write fast; 1.0.0", "Move a key to another database"
).with_databases
def move(databases: Databases, db_index: int, arguments: Request, _stamp_ms: int) -> Reply:
    target_index = _read_db_index(arguments[2])
    if target_index == db_index:
        return errors.SAME_OBJECT
    key, source, destination = arguments[1], databases[db_index], databases[target_index]
    expires_at_ms = source.expires_at_ms(key)
    if source.get(key) is None or destination.get(key) is not None:
        return 0
    value = source.pop(key)
    assert value is not None, "the key exists, as checked above"
    destination.put(key, _copy_value(destination, value))
    if expires_at_ms is not None:
        destination.expire_at(key, expires_at_ms)
    return 1


@command(
    "FLUSHDB [ASYNC | SYNC]",
    "write @keyspace @dangerous; 1.0.0",
    "Delete all keys of a database",
    level=1,
).with_databases
def flushdb(databases: Databases, db_index: int, arguments: Request, _stamp_ms: int) -> Reply:
    if not _has_valid_flush_args(arguments):
        return errors.SYNTAX
    if db_index < DATABASE_COUNT:
        databases.on_flush(f"FLUSHDB {db_index}", databases[db_index].key_count)
    elif db_index == SCRIPTS_DB:
        databases.on_flush(SCRIPT_FLUSH, databases[db_index].key_count)
    databases[db_index].clear()
    return OK


def _copy_value(keyspace: Keyspace, value: Value) -> Value:
    """Return a copy-on-write copy of a collection, or a string itself.

    The CPU time for copying is counted in `keyspace`, as one unit of work for each element.
    """
    if isinstance(value, STRING_TYPES):
        return value
    keyspace.charge_work(len(value))
    return value.copy()


def _has_valid_flush_args(arguments: Request) -> bool:
    """Return whether FLUSHDB or FLUSHALL has valid arguments: none, ASYNC or SYNC."""
    return [arg.upper() for arg in arguments[1:]] in ([], [b"ASYNC"], [b"SYNC"])


def _read_db_index(text: bytes) -> int:
    """Parse the index of a client database, or raise `CommandError`."""
    db_index = read_integer(text)
    if not 0 <= db_index < DATABASE_COUNT:
        raise CommandError(errors.NO_SUCH_DATABASE)
    return db_index
