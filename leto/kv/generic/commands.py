"""The basic commands on keys of any type: DEL, RENAME, EXISTS, EXPIRE, TTL, TYPE and KEYS."""

from collections.abc import Callable
from typing import Final

from leto.kv import errors
from leto.kv.commands.options import read_integer
from leto.kv.commands.stepwise import run_stepwise
from leto.kv.commands.table import CommandGroup
from leto.kv.commands.times import MILLIS, SECONDS, UNIX_MILLIS, UNIX_SECONDS, TimeFormat
from leto.kv.errors import CommandError
from leto.kv.generic.glob import PATTERN_BYTES_MAX, filter_and_charge, filter_by_glob
from leto.kv.storage.collection import Value
from leto.kv.storage.keyspace import Keyspace, choose_key
from leto.kv.storage.paged_string import (
    STRING_TYPES,
)
from leto.kv.storage.prng import Prng
from leto.kv.storage.watches import ignoring_writes
from leto.resp import INTEGER_MAX, INTEGER_MIN, OK, Reply, Request, Simple
from leto.steps import ELEMENTS_AT_ONCE, ELEMENTS_PER_STEP, Incremental, Steps, iter_chunks

command = CommandGroup("generic", level=1)
server_command = CommandGroup("server", level=1)

_NO_KEY: Final = -2
_NO_EXPIRY: Final = -1
_STRING: Final = Simple("string")
_NONE: Final = Simple("none")


@command("DEL key ...", "write; RM delete; 1.0.0", "Delete keys")
@command("DELETE key ...", "write; RM delete; 0.1.0", "Delete keys")
@command(
    "UNLINK key ...", "write fast; RM delete; 4.0.0", "Delete keys and free their memory later"
)
def del_(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    return sum([keyspace.remove(key) for key in arguments[1:]])


@command("RENAME key newkey", "write; access delete, OW update; 1.0.0", "Rename a key")
def rename(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    _, key, new_key = arguments
    if keyspace.get(key) is None:
        raise CommandError(errors.NO_SUCH_KEY)
    with ignoring_writes(keyspace.watches, key):  # it is deleted, or else keeps its value
        keyspace.rename(key, new_key)
    return OK


@command(
    "RENAMENX key newkey",
    "write fast; access delete, OW insert; 1.0.0",
    "Rename a key only if the new name does not exist",
)
def renamenx(keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply:
    _, key, new_key = arguments
    if keyspace.get(key) is not None and keyspace.get(new_key) is not None:
        return 0
    rename(keyspace, arguments, stamp_ms)
    return 1


@command("EXISTS key ...", "readonly fast; RO; 1.0.0", "Count how many of the given keys exist")
@command("TOUCH key ...", "readonly fast; RO; 3.2.1", "Count existing keys and reset idle times")
def exists(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    return sum([keyspace.get(key) is not None for key in arguments[1:]])


@command(
    "EXPIRE key seconds [NX | XX | GT | LT]",
    "write fast; update; 1.0.0",
    "Set a key's time to live in seconds",
).with_argument(SECONDS)
@command(
    "PEXPIRE key milliseconds [NX | XX | GT | LT]",
    "write fast; update; 2.6.0",
    "Set a key's time to live in milliseconds",
).with_argument(MILLIS)
@command(
    "EXPIREAT key unix-time-seconds [NX | XX | GT | LT]",
    "write fast; update; 1.2.0",
    "Set an expiry as a Unix time",
).with_argument(UNIX_SECONDS)
@command(
    "PEXPIREAT key unix-time-milliseconds [NX | XX | GT | LT]",
    "write fast; update; 2.6.0",
    "Set an expiry as a Unix time in ms",
).with_argument(UNIX_MILLIS)
def expire(time_format: TimeFormat, keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply:
    """Set a key's expiry time. Return 1, or 0 if the key is missing or a condition is not met."""
    options = arguments[3:]
    conditions = _read_conditions(options) if options else []
    time = read_integer(arguments[2])
    expires_at_ms = time_format.to_unix_ms(time, stamp_ms)
    if time * time_format.unit_ms < INTEGER_MIN or expires_at_ms > INTEGER_MAX:
        return errors.invalid_expire_time(arguments[0].lower())
    key = arguments[1]
    if keyspace.get(key) is None:
        return 0
    for condition in conditions:
        if not EXPIRE_CONDITIONS[condition](keyspace.expires_at_ms(key), expires_at_ms):
            return 0
    keyspace.expire_at(key, expires_at_ms)
    return 1


# For each option, a test of whether the old expiry time (None if there is none) may be replaced
# with the new one. No expiry counts as later than any time.
EXPIRE_CONDITIONS: Final[dict[bytes, Callable[[int | None, int], bool]]] = {
    b"NX": lambda old_ms, _: old_ms is None,
    b"XX": lambda old_ms, _: old_ms is not None,
    b"GT": lambda old_ms, new_ms: old_ms is not None and new_ms > old_ms,
    b"LT": lambda old_ms, new_ms: old_ms is None or new_ms < old_ms,
}


def _read_conditions(options: Request) -> list[bytes]:
    """Validate the NX, XX, GT and LT options of EXPIRE, and return them in upper case."""
    conditions = [option.upper() for option in options]
    for option, condition in zip(options, conditions, strict=True):
        if condition not in EXPIRE_CONDITIONS:
            raise CommandError(errors.unsupported_option(option))
    if b"NX" in conditions and any(condition != b"NX" for condition in conditions):
        raise CommandError(errors.NX_WITH_OTHERS)
    if b"GT" in conditions and b"LT" in conditions:
        raise CommandError(errors.GT_WITH_LT)
    return conditions


@command("PERSIST key", "write fast; update; 2.2.0", "Remove a key's expiry")
def persist(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    return int(keyspace.persist(arguments[1]))


@command("TTL key", "readonly fast; 1.0.0", "Return the seconds until a key expires").with_argument(
    SECONDS
)
@command(
    "PTTL key", "readonly fast; 2.6.0", "Return the milliseconds until a key expires"
).with_argument(MILLIS)
@command(
    "EXPIRETIME key", "readonly fast; 7.0.0", "Return the Unix time when a key expires"
).with_argument(UNIX_SECONDS)
@command(
    "PEXPIRETIME key", "readonly fast; 7.0.0", "Return the Unix time in ms when a key expires"
).with_argument(UNIX_MILLIS)
def ttl(time_format: TimeFormat, keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply:
    """Return a key's rounded TTL or expiry time; -1 if it has none, or -2 if it is missing."""
    if keyspace.get(arguments[1]) is None:
        return _NO_KEY
    expires_at_ms = keyspace.expires_at_ms(arguments[1])
    return (
        _NO_EXPIRY
        if expires_at_ms is None
        else time_format.from_unix_ms(expires_at_ms, stamp_ms, time_format.unit_ms // 2)
    )


@command("TYPE key", "readonly fast; RO; 1.0.0", "Return the type of a value")
def type_(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    return type_of(keyspace.get(arguments[1]))


def type_of(value: Value | None) -> Simple:
    """Return the name that TYPE reports for a value, which is `none` for a missing key."""
    if value is None:
        return _NONE
    return _STRING if isinstance(value, STRING_TYPES) else value.type_name


@server_command("DBSIZE", "readonly fast @keyspace; 1.0.0", "Count the keys")
def dbsize(keyspace: Keyspace, _arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    """Count the keys. While keys of other shards are still stored, count the rest one by one.

    `key_filter` is set only after a shard split, and hides the keys that now belong to the new
    shard until they are deleted.
    """
    if keyspace.key_filter is None:
        return keyspace.key_count
    return run_stepwise(keyspace, _count_visible_keys(keyspace.view()), keyspace.key_count)


def _count_visible_keys(keyspace: Keyspace) -> Steps[Reply]:
    """Count the keys in steps, excluding keys of other shards that have not been deleted yet."""
    count = 0
    for chunk in iter_chunks(iter(keyspace)):
        count += len(chunk)
        yield
    return count


@command("RANDOMKEY", "readonly; 1.0.0", "Return a random key").with_prng
def randomkey(keyspace: Keyspace, _arguments: Request, prng: Prng) -> Reply | Incremental[Reply]:
    key = keyspace.sample_key(prng)
    if key is not None:
        return key
    if keyspace.unswept_count <= ELEMENTS_AT_ONCE:
        return choose_key(list(keyspace), prng)
    return Incremental(_choose_key_in_steps(keyspace.view(), prng))


def _choose_key_in_steps(keyspace: Keyspace, prng: Prng) -> Steps[Reply]:
    """Choose one of a few keys that lie among many expired ones."""
    _, all_keys = yield from keyspace.scan_in_steps(0, keyspace.key_count + 1)
    return choose_key(all_keys, prng)


@command(
    "KEYS pattern",
    "readonly @dangerous; 1.0.0",
    "Return the keys that match a pattern",
)
def keys(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    """Return the keys that match a glob pattern, in steps if the database is large.

    Each key counts as 10 units of CPU work towards the limits of scripts and the next pause.
    """
    if len(arguments[1]) > PATTERN_BYTES_MAX:
        return errors.PATTERN_TOO_LONG
    keyspace.charge_work(10 * keyspace.key_count)
    if keyspace.key_count + keyspace.unswept_count <= ELEMENTS_AT_ONCE:
        return filter_and_charge(keyspace.meter, arguments[1], list(keyspace))
    return Incremental(_match_keys_in_steps(keyspace.view(), arguments[1]))


def _match_keys_in_steps(keyspace: Keyspace, pattern: bytes) -> Steps[Reply]:
    """Return all keys that match a glob pattern, by scanning one batch in each step."""
    matches: list[bytes] = []
    cursor = -1
    while cursor:
        cursor, batch = yield from keyspace.scan_in_steps(max(cursor, 0), ELEMENTS_PER_STEP)
        matches += filter_by_glob(pattern, batch)
        yield
    return tuple(matches)
