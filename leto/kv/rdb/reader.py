"""Redis's dumps, of a whole server (`dump.rdb`) or of one value (DUMP), read as they come.

Responsible for what stands between the values: databases, expiry, libraries of functions, what Redis
says of itself, the checksum. What Leto has no place for is told, never left out in silence.

Nothing of a dump is certain before its end has been read: there stands the checksum.
"""

import enum
from collections.abc import Iterator
from itertools import chain
from typing import Final, TypeAlias

import attrs

from leto.kv.rdb.input import Input, Malformed
from leto.kv.rdb.values import STRING, Piece, read_collection
from leto.kv.storage.collection import Collection

CHECKSUM_BYTES: Final = 8
VERSION_OF_VALKEY: Final = 80  # the first one that is not Redis's

_MAGIC: Final = b"REDIS"
_MAGIC_OF_VALKEY: Final = b"VALKEY"  # since its version 9
_HEADER_BYTES: Final = 9  # with the version behind the magic
_VERSION_WITH_CHECKSUM: Final = 5
_NAME_BYTES: Final = 100  # of a key, in errors
_MODULE_NAME: Final = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"


class Code(enum.IntEnum):
    """What follows, where it is not a key: its type would stand there."""

    MODULE_VALUE = 7  # this type and the next one are read here
    ARRAY = 28  # since Redis 8.8
    SLOT = 244  # of a cluster: its number, and how many keys it has
    LIBRARY = 245
    MODULE_DATA = 247
    IDLE_TIME = 248
    FREQUENCY = 249
    ABOUT = 250
    SIZES = 251
    DUE_MS = 252
    DUE_SECONDS = 253
    DATABASE = 254
    END = 255


_NUMBERS_BEHIND: Final[dict[int, int]] = {Code.IDLE_TIME: 1, Code.SIZES: 2, Code.SLOT: 3}


class _ArrayPart(enum.IntEnum):
    """How an element of an array is written."""

    STRING = 0
    INTEGER = 1
    FLOAT = 2
    SHORT_STRING = 3


class _ModulePart(enum.IntEnum):
    """What a module has written."""

    END = 0
    SIGNED = 1
    UNSIGNED = 2
    FLOAT = 3
    DOUBLE = 4
    STRING = 5


@attrs.frozen
class Parts:
    """A collection: its type, and the strings of `Collection.dump`, some at a time."""

    kind: type[Collection]
    pieces: Iterator[Piece]


@attrs.define  # not frozen: made for every key
class Key:
    """A key with its value; `Parts` are read before the next key is, or lost."""

    database: int
    name: bytes
    value: bytes | Parts
    due_ms: int | None


@attrs.define  # not frozen: made for every few keys
class Strings:
    """Keys that hold strings and do not expire, each with its value behind it."""

    database: int
    words: list[bytes]


@attrs.frozen
class Library:
    """The code of a library of functions."""

    code: bytes


@attrs.frozen
class Untaken:
    """Something that Leto has no place for; `database` is None if it is of none."""

    name: bytes
    reason: str
    database: int | None


Item: TypeAlias = Key | Strings | Library | Untaken


def read_dump(source: Input) -> Iterator[Item]:
    """Read the dump of a server, up to its checksum.

    Raises:
        Malformed: it is damaged, or has what only a newer Redis knows.
    """
    header = source.take(_HEADER_BYTES)
    source.is_of_valkey = header.startswith(_MAGIC_OF_VALKEY)
    digits = header.removeprefix(_MAGIC_OF_VALKEY if source.is_of_valkey else _MAGIC)
    if not digits.isdigit():
        raise Malformed("this is not a dump of Redis: it does not begin with REDIS and a version")
    database, due_ms = 0, None
    while True:
        if due_ms is None and (strings := source.strings()):
            yield Strings(database, strings)
        code = source.byte()
        if code == Code.END:
            break
        if code < Code.SLOT:
            name = source.string()
            item = _read_key(source, code, Key(database, name, b"", due_ms))
            if item is not None:
                yield item
                if isinstance(item, Key) and isinstance(item.value, Parts):
                    for _ in item.value.pieces:
                        pass
            due_ms = None
            continue
        match code:
            case Code.DUE_MS:
                due_ms = source.time_ms()
            case Code.DUE_SECONDS:
                due_ms = 1000 * int.from_bytes(source.take(4), "little", signed=True)
            case Code.DATABASE:
                database = source.length()
            case Code.LIBRARY:
                yield Library(source.string())
            case Code.MODULE_DATA:
                name = _module_name(source.length())
                _skip_module_parts(source)
                yield Untaken(name, "Leto has no modules", None)
            case _:
                _skip(source, code)
    _check(source, int(digits))


def _read_key(source: Input, form: int, key: Key) -> Key | Untaken | None:
    """Read a value, or its beginning; None if it is empty, which Redis takes for no key, too."""
    if form == Code.MODULE_VALUE:
        name = _module_name(source.length()).decode()
        _skip_module_parts(source)
        return Untaken(key.name, f"it is of the module type {name}", key.database)
    if form == Code.ARRAY:
        _skip_array(source)
        return Untaken(key.name, "Leto has no arrays", key.database)
    try:
        value = read_value(source, form)
    except Malformed as malformed:
        name = key.name[:_NAME_BYTES].decode("utf-8", "backslashreplace")
        raise Malformed(f"{malformed}, in the key {name!r} of database {key.database}") from None
    if value is None:
        return None
    key.value = value
    return key


def read_value(source: Input, form: int) -> bytes | Parts | None:
    """Read a value, or the beginning of a collection; None if it is empty.

    Raises:
        Malformed: it is damaged, or of a form that is not known.
    """
    if form == STRING:
        return source.string()
    found = read_collection(form, source)
    if found is None:
        raise source.malformed(f"this Leto does not know values of type {form}: one begins")
    kind, pieces = found[0], filter(None, found[1])
    first = next(pieces, [])
    return Parts(kind, chain([first], pieces)) if first or kind.stays_empty else None


def _skip(source: Input, code: int) -> None:
    """Read what does not concern keys."""
    match code:
        case Code.ABOUT:
            name = source.string()
            source.about[name] = source.string()
        case Code.IDLE_TIME | Code.SIZES | Code.SLOT:
            for _ in range(_NUMBERS_BEHIND[code]):
                source.length()
        case Code.FREQUENCY:
            source.byte()
        case _:
            raise source.malformed(f"something of the unknown kind {code} stands")


def _module_name(number: int) -> bytes:
    """The name of a module's type: nine letters of six bits, above the version."""
    return bytes([_MODULE_NAME[number >> shift & 63] for shift in range(58, 9, -6)])


def _skip_array(source: Input) -> None:
    count = source.length()
    if source.length():  # it says where the next element is to be inserted
        source.length()
    for _ in range(count):
        source.length()  # its place
        match source.length():
            case _ArrayPart.STRING | _ArrayPart.SHORT_STRING:
                source.string()
            case _ArrayPart.INTEGER | _ArrayPart.FLOAT:
                source.take(8)
            case _:
                raise source.malformed("an element of an unknown kind in an array")


def _skip_module_parts(source: Input) -> None:
    while (part := source.length()) != _ModulePart.END:
        match part:
            case _ModulePart.SIGNED | _ModulePart.UNSIGNED:
                source.length()
            case _ModulePart.FLOAT:
                source.take(4)
            case _ModulePart.DOUBLE:
                source.take(8)
            case _ModulePart.STRING:
                source.string()
            case _:
                raise source.malformed("data of a module that no module writes stands")


def _check(source: Input, version: int) -> None:
    """Hold what was read against the checksum, if Redis was to write one."""
    if version < _VERSION_WITH_CHECKSUM:
        return
    if source.was_checked:
        source.take(CHECKSUM_BYTES)
        return
    computed = source.checksum()
    stored = int.from_bytes(source.take(CHECKSUM_BYTES), "little")
    if stored not in {0, computed}:
        raise source.malformed("a checksum that does not match: the dump is damaged somewhere")
