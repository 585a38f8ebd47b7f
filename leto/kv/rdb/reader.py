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

from leto.kv.rdb.input import MalformedRdb, RdbInput
from leto.kv.rdb.values import STRING, Chunk, read_collection
from leto.kv.storage.collection import Collection

CHECKSUM_BYTES: Final = 8
FIRST_VALKEY_VERSION: Final = 80  # the first one that is not Redis's

_MAGIC: Final = b"REDIS"
_VALKEY_MAGIC: Final = b"VALKEY"  # since its version 9
_HEADER_BYTES: Final = 9  # with the version behind the magic
_VERSION_WITH_CHECKSUM: Final = 5
_NAME_BYTES: Final = 100  # of a key, in errors
_MODULE_NAME_ALPHABET: Final = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"


class Opcode(enum.IntEnum):
    """What follows, where it is not a key: its type would stand there."""

    MODULE_VALUE = 7  # this type and the next one are read here
    ARRAY = 28  # since Redis 8.8
    SLOT_INFO = 244  # of a cluster: its number, and how many keys it has
    LIBRARY = 245
    MODULE_DATA = 247
    IDLE_TIME = 248
    FREQUENCY = 249
    AUX = 250
    RESIZE_DB = 251
    EXPIRE_TIME_MS = 252
    EXPIRE_TIME_SECONDS = 253
    DATABASE = 254
    END = 255


_OPERAND_COUNTS: Final[dict[int, int]] = {
    Opcode.IDLE_TIME: 1,
    Opcode.RESIZE_DB: 2,
    Opcode.SLOT_INFO: 3,
}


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
class ChunkedCollection:
    """A collection: its type, and the strings of `Collection.dump`, some at a time."""

    kind: type[Collection]
    chunks: Iterator[Chunk]


@attrs.define  # not frozen: made for every key
class Key:
    """A key with its value; `ChunkedCollection` are read before the next key is, or lost."""

    database: int
    name: bytes
    value: bytes | ChunkedCollection
    expires_at_ms: int | None


@attrs.define  # not frozen: made for every few keys
class StringBatch:
    """Keys that hold strings and do not expire, each with its value behind it."""

    database: int
    keys_and_values: list[bytes]


@attrs.frozen
class Library:
    """The code of a library of functions."""

    code: bytes


@attrs.frozen
class Unsupported:
    """Something that Leto has no place for; `database` is None if it is of none."""

    name: bytes
    reason: str
    database: int | None


Item: TypeAlias = Key | StringBatch | Library | Unsupported


def read_dump(source: RdbInput) -> Iterator[Item]:
    """Read the dump of a server, up to its checksum.

    Raises:
        Malformed: it is damaged, or has what only a newer Redis knows.
    """
    header = source.read_bytes(_HEADER_BYTES)
    source.is_valkey = header.startswith(_VALKEY_MAGIC)
    digits = header.removeprefix(_VALKEY_MAGIC if source.is_valkey else _MAGIC)
    if not digits.isdigit():
        raise MalformedRdb(
            "this is not a dump of Redis: it does not begin with REDIS and a version"
        )
    database, due_ms = 0, None
    while True:
        if due_ms is None and (strings := source.read_string_pairs()):
            yield StringBatch(database, strings)
        code = source.read_byte()
        if code == Opcode.END:
            break
        if code < Opcode.SLOT_INFO:
            name = source.read_string()
            item = _read_key(source, code, Key(database, name, b"", due_ms))
            if item is not None:
                yield item
                if isinstance(item, Key) and isinstance(item.value, ChunkedCollection):
                    for _ in item.value.chunks:
                        pass
            due_ms = None
            continue
        match code:
            case Opcode.EXPIRE_TIME_MS:
                due_ms = source.read_time_ms()
            case Opcode.EXPIRE_TIME_SECONDS:
                due_ms = 1000 * int.from_bytes(source.read_bytes(4), "little", signed=True)
            case Opcode.DATABASE:
                database = source.read_length()
            case Opcode.LIBRARY:
                yield Library(source.read_string())
            case Opcode.MODULE_DATA:
                name = _module_name(source.read_length())
                _skip_module_parts(source)
                yield Unsupported(name, "Leto has no modules", None)
            case _:
                _read_metadata(source, code)
    _verify_checksum(source, int(digits))


def _read_key(source: RdbInput, form: int, key: Key) -> Key | Unsupported | None:
    """Read a value, or its beginning; None if it is empty, which Redis takes for no key, too."""
    if form == Opcode.MODULE_VALUE:
        name = _module_name(source.read_length()).decode()
        _skip_module_parts(source)
        return Unsupported(key.name, f"it is of the module type {name}", key.database)
    if form == Opcode.ARRAY:
        _skip_array(source)
        return Unsupported(key.name, "Leto has no arrays", key.database)
    try:
        value = read_value(source, form)
    except MalformedRdb as malformed:
        name = key.name[:_NAME_BYTES].decode("utf-8", "backslashreplace")
        raise MalformedRdb(f"{malformed}, in the key {name!r} of database {key.database}") from None
    if value is None:
        return None
    key.value = value
    return key


def read_value(source: RdbInput, form: int) -> bytes | ChunkedCollection | None:
    """Read a value, or the beginning of a collection; None if it is empty.

    Raises:
        Malformed: it is damaged, or of a form that is not known.
    """
    if form == STRING:
        return source.read_string()
    found = read_collection(form, source)
    if found is None:
        raise source.malformed_error(f"this Leto does not know values of type {form}: one begins")
    kind, pieces = found[0], filter(None, found[1])
    first = next(pieces, [])
    return (
        ChunkedCollection(kind, chain([first], pieces))
        if first or kind.persists_when_empty
        else None
    )


def _read_metadata(source: RdbInput, code: int) -> None:
    """Read what does not concern keys."""
    match code:
        case Opcode.AUX:
            name = source.read_string()
            source.aux_fields[name] = source.read_string()
        case Opcode.IDLE_TIME | Opcode.RESIZE_DB | Opcode.SLOT_INFO:
            for _ in range(_OPERAND_COUNTS[code]):
                source.read_length()
        case Opcode.FREQUENCY:
            source.read_byte()
        case _:
            raise source.malformed_error(f"something of the unknown kind {code} stands")


def _module_name(number: int) -> bytes:
    """The name of a module's type: nine letters of six bits, above the version."""
    return bytes([_MODULE_NAME_ALPHABET[number >> shift & 63] for shift in range(58, 9, -6)])


def _skip_array(source: RdbInput) -> None:
    count = source.read_length()
    if source.read_length():  # it says where the next element is to be inserted
        source.read_length()
    for _ in range(count):
        source.read_length()  # its place
        match source.read_length():
            case _ArrayPart.STRING | _ArrayPart.SHORT_STRING:
                source.read_string()
            case _ArrayPart.INTEGER | _ArrayPart.FLOAT:
                source.read_bytes(8)
            case _:
                raise source.malformed_error("an element of an unknown kind in an array")


def _skip_module_parts(source: RdbInput) -> None:
    while (part := source.read_length()) != _ModulePart.END:
        match part:
            case _ModulePart.SIGNED | _ModulePart.UNSIGNED:
                source.read_length()
            case _ModulePart.FLOAT:
                source.read_bytes(4)
            case _ModulePart.DOUBLE:
                source.read_bytes(8)
            case _ModulePart.STRING:
                source.read_string()
            case _:
                raise source.malformed_error("data of a module that no module writes stands")


def _verify_checksum(source: RdbInput, version: int) -> None:
    """Hold what was read against the checksum, if Redis was to write one."""
    if version < _VERSION_WITH_CHECKSUM:
        return
    if source.is_checksum_verified:
        source.read_bytes(CHECKSUM_BYTES)
        return
    computed = source.checksum()
    stored = int.from_bytes(source.read_bytes(CHECKSUM_BYTES), "little")
    if stored not in {0, computed}:
        raise source.malformed_error(
            "a checksum that does not match: the dump is damaged somewhere"
        )
