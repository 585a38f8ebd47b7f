"""The commands on whole databases, or on several: FLUSHALL, SWAPDB, COPY, MOVE and their like.

Each is given all databases and the number of the client's own.
"""

from typing import Final

from leto.kv import errors
from leto.kv.commands.options import read_integer, read_options
from leto.kv.commands.table import CommandGroup
from leto.kv.errors import CommandError, required
from leto.kv.storage.databases import DATABASE_COUNT, Databases
from leto.resp import OK, Reply, Request, parse_integer
from leto.steps import Incremental, Steps

generic_command = CommandGroup("generic")
command = CommandGroup("server")

EXPIRY_PAUSE_MS_MAX: Final = 3_600_000  # for so long keys may be held, unless it is said again


@command(
    "FLUSHALL [ASYNC | SYNC]", "write @keyspace @dangerous; 1.0.0", "Delete all keys", level=1
).with_databases
def flushall(databases: Databases, _number: int, arguments: Request, _stamp_ms: int) -> Reply:
    if not _is_flush_mode(arguments):
        return errors.SYNTAX
    databases.on_flush("FLUSHALL", sum([keyspace.key_count for keyspace in databases]))
    databases.clear()
    return OK


@command(
    "HOLDEXPIRY milliseconds",
    "write admin noscript fast; 0.2.0",
    "Keep keys from expiring for some time",
    differs="Used by `leto import --follow`: keys expire only when the followed server says so.",
    level=3,
).with_databases
def holdexpiry(
    databases: Databases, _number: int, arguments: Request, stamp_ms: int
) -> Reply | Incremental[Reply]:
    duration_ms = read_integer(arguments[1])
    if not 0 <= duration_ms <= EXPIRY_PAUSE_MS_MAX:
        return errors.NOT_AN_INTEGER

    def hold() -> Steps[Reply]:
        yield from databases.sweep_all_expired()
        databases.pause_expiry(stamp_ms + duration_ms if duration_ms else 0)
        return OK

    return Incremental(hold())


@command(
    "SWAPDB index1 index2", "write fast @keyspace @dangerous; 4.0.0", "Swap two databases"
).with_databases
def swapdb(databases: Databases, _number: int, arguments: Request, _stamp_ms: int) -> Reply:
    first = required(parse_integer(arguments[1]), errors.INVALID_FIRST_DATABASE)
    second = required(parse_integer(arguments[2]), errors.INVALID_SECOND_DATABASE)
    if not (0 <= first < DATABASE_COUNT and 0 <= second < DATABASE_COUNT):
        return errors.NO_SUCH_DATABASE
    databases.swap(first, second)
    return OK


@generic_command(
    "COPY source destination [DB destination-db] [REPLACE]", "write denyoom; 6.2.0", "Copy a key"
).with_databases
def copy(databases: Databases, number: int, arguments: Request, _stamp_ms: int) -> Reply:
    key, new_key = arguments[1:3]
    options = read_options(arguments, DB=_read_db_index)
    target = options.get_int("DB", number)
    if (target, new_key) == (number, key):
        return errors.SAME_OBJECT
    source, destination = databases[number], databases[target]
    value, due_ms = source.get(key), source.expires_at_ms(key)
    if value is None or (destination.get(new_key) is not None and "REPLACE" not in options):
        return 0
    destination.put(new_key, value if isinstance(value, bytes) else value.copy())
    if due_ms is not None:
        destination.expire_at(new_key, due_ms)
    return 1


@generic_command(
    "MOVE key db", "write fast; 1.0.0", "Move a key to another database"
).with_databases
def move(databases: Databases, number: int, arguments: Request, _stamp_ms: int) -> Reply:
    target = _read_db_index(arguments[2])
    if target == number:
        return errors.SAME_OBJECT
    key, source, destination = arguments[1], databases[number], databases[target]
    due_ms = source.expires_at_ms(key)
    if source.get(key) is None or destination.get(key) is not None:
        return 0
    value = source.pop(key)
    assert value is not None, "it was just seen"
    destination.put(key, value if isinstance(value, bytes) else value.copy())
    if due_ms is not None:
        destination.expire_at(key, due_ms)
    return 1


@command(
    "FLUSHDB [ASYNC | SYNC]",
    "write @keyspace @dangerous; 1.0.0",
    "Delete all keys of a database",
    level=1,
).with_databases
def flushdb(databases: Databases, number: int, arguments: Request, _stamp_ms: int) -> Reply:
    if not _is_flush_mode(arguments):
        return errors.SYNTAX
    if number < DATABASE_COUNT:  # the others hold sources of scripts
        databases.on_flush(f"FLUSHDB {number}", databases[number].key_count)
    databases[number].clear()
    return OK


def _is_flush_mode(arguments: Request) -> bool:
    """Tell if FLUSHDB and FLUSHALL are asked in one of their forms."""
    return [word.upper() for word in arguments[1:]] in ([], [b"ASYNC"], [b"SYNC"])


def _read_db_index(text: bytes) -> int:
    """Read the number of a database."""
    number = read_integer(text)
    if not 0 <= number < DATABASE_COUNT:
        raise CommandError(errors.NO_SUCH_DATABASE)
    return number
