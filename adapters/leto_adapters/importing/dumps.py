"""A dump of redis-server, written into a cluster.

Responsible for the commands that make each key anew. Small strings go many to a command. A collection
begins with a RESTORE, which replaces what was there and says when it expires; what is too large for
one follows in pieces.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import Final

from leto.kv import DATABASE_COUNT
from leto.kv.generic.dumps import dump_strings
from leto.kv.rdb import ChunkedCollection, Item, Key, Library, StringBatch, Unsupported
from leto.kv.storage.collection import Collection
from leto.kv.types.expiring_hashes import ExpiringHash
from leto.kv.types.hashes import Hash
from leto.kv.types.lists import List
from leto.kv.types.sets import Set
from leto.kv.types.sorted_sets.commands import SCORE, SortedSet
from leto.kv.types.streams.records import FIRST_ID, ID_BYTES, format_id
from leto.kv.types.streams.value import (
    Delivery,
    Stream,
    decode_entry_fields,
    encode_entry_part,
    encode_state_part,
)
from leto.resp import Request
from leto_adapters.commands.subcommand import make_request
from leto_adapters.importing.report import NO_DATABASE, Report
from leto_adapters.importing.target import Target

STRING_BYTES: Final = 8 << 20  # of a string or stream, in one command
MSET_KEYS_MAX: Final = 400  # with short strings, or fewer that have
MSET_BYTES_MAX: Final = 64 << 10  # or a little more

_STREAM_ENTRY_PREFIX: Final = encode_entry_part(b"")  # what each entry's part begins with
_APPEND_COMMANDS: Final = {Hash: "HSET", List: "RPUSH", Set: "SADD", SortedSet: "ZADD"}


class DumpWriter:
    """Writes what a dump holds into a cluster."""

    def __init__(self, target: Target, report: Report) -> None:
        self._target = target
        self._report = report
        self._strings: list[bytes] = []  # keys with their values, to be written together
        self._database = 0  # of these

    def write(self, item: Item) -> None:
        """Write keys or a library, or tell why not."""
        match item:
            case StringBatch(database=database, keys_and_values=words) if database < DATABASE_COUNT:
                self._buffer_strings(database, words)
                self._report.key_count += len(words) // 2
            case StringBatch(database=database, keys_and_values=words):
                for name in words[::2]:
                    self._report.record_skipped(name, database, NO_DATABASE)
            case Key() if item.database >= DATABASE_COUNT:
                self._report.record_skipped(item.name, item.database, NO_DATABASE)
            case Key():
                for request in commands_for(item):
                    self._target.write(item.database, item.name, request)
                self._report.key_count += 1
            case Library(code=code):
                self._target.write(
                    0, b"a library", make_request("FUNCTION", "LOAD", "REPLACE", code)
                )
            case Unsupported():
                self._report.record_skipped(item.name, item.database, item.reason)

    def _buffer_strings(self, database: int, words: list[bytes]) -> None:
        if database != self._database:
            self.flush()
            self._database = database
        self._strings += words
        size_bytes = sum(map(len, self._strings))
        count = min(MSET_KEYS_MAX, MSET_BYTES_MAX * len(self._strings) // (2 * size_bytes + 1) + 1)
        for at in range(2 * count, len(self._strings) + 1, 2 * count):
            self._write_mset(self._strings[at - 2 * count : at])
        self._strings = self._strings[len(self._strings) // (2 * count) * 2 * count :]

    def _write_mset(self, words: list[bytes]) -> None:
        self._target.write(self._database, words[0], (b"MSET", *words))

    def flush(self) -> None:
        """Write the last strings."""
        if self._strings:
            self._write_mset(self._strings)
            self._strings = []


def commands_for(key: Key) -> Iterator[Request]:
    """The commands that make a key anew, in place of what has its name."""
    name, due_ms = key.name, key.expires_at_ms or 0
    if isinstance(key.value, ChunkedCollection):
        parts = key.value
        write = _stream_commands if parts.kind is Stream else _collection_commands
        yield from write(parts.kind, name, due_ms, parts.chunks)
        return
    first = key.value[:STRING_BYTES]
    due = ("PXAT", due_ms) if due_ms else ()
    yield make_request("SET", name, first, *due)
    for at in range(STRING_BYTES, len(key.value), STRING_BYTES):
        yield make_request("APPEND", name, key.value[at : at + STRING_BYTES])


def _restore_command(
    kind: type[Collection], name: bytes, due_ms: int, strings: Iterable[bytes]
) -> Request:
    return make_request(
        "RESTORE", name, due_ms, dump_strings(kind.code, strings), "REPLACE", "ABSTTL"
    )


def _collection_commands(
    kind: type[Collection], name: bytes, due_ms: int, pieces: Iterator[Sequence[bytes]]
) -> Iterator[Request]:
    yield _restore_command(kind, name, due_ms, next(pieces))
    for piece in pieces:
        if kind is ExpiringHash:
            yield from _expiring_field_commands(name, piece)
            continue
        strings = list(piece)
        if kind is SortedSet:  # whose command wants the score first, as a text
            scores = [repr(score).encode() for (score,) in map(SCORE.unpack, piece[1::2])]
            strings = list(chain.from_iterable(zip(scores, piece[::2], strict=True)))
        yield make_request(_APPEND_COMMANDS[kind], name, *strings)


def _expiring_field_commands(name: bytes, strings: Sequence[bytes]) -> Iterator[Request]:
    """Write fields, those together that expire at the same time."""
    by_time: dict[bytes, list[bytes]] = {}
    for field, value, due in zip(strings[::3], strings[1::3], strings[2::3], strict=True):
        by_time.setdefault(due, []).extend((field, value))
    for due, words in by_time.items():
        options = ("PXAT", due) if due else ()
        yield make_request("HSETEX", name, *options, "FIELDS", len(words) // 2, *words)


def _stream_commands(
    kind: type[Collection], name: bytes, due_ms: int, pieces: Iterator[Sequence[bytes]]
) -> Iterator[Request]:
    """A stream whose end is not in the first bytes gets its groups by commands."""
    parts: list[bytes] = []
    size_bytes = 0
    for piece in pieces:
        parts += piece
        size_bytes += sum(map(len, piece))
        if size_bytes >= STRING_BYTES:
            break
    else:
        yield _restore_command(kind, name, due_ms, parts)
        return
    entries = [part for part in parts if part.startswith(_STREAM_ENTRY_PREFIX)]
    last_id = entries[-1][len(_STREAM_ENTRY_PREFIX) :][:ID_BYTES] if entries else FIRST_ID
    yield _restore_command(
        kind, name, due_ms, [*entries, encode_state_part(last_id, FIRST_ID, len(entries))]
    )
    rest = Stream()
    rest.load([part for part in parts if not part.startswith(_STREAM_ENTRY_PREFIX)])
    for piece in pieces:
        for part in piece:
            if part.startswith(_STREAM_ENTRY_PREFIX):
                record = part.removeprefix(_STREAM_ENTRY_PREFIX)
                yield make_request("XADD", name, format_id(record), *decode_entry_fields(record))
            else:
                rest.load([part])
    counts = ("ENTRIESADDED", rest.added_count, "MAXDELETEDID", format_id(rest.max_deleted_id))
    yield make_request("XSETID", name, format_id(rest.last_id), *counts)
    yield from _consumer_group_commands(name, rest)


def _consumer_group_commands(key: bytes, stream: Stream) -> Iterator[Request]:
    for name, group in stream.groups.items():
        yield make_request(
            *("XGROUP", "CREATE", key, name, format_id(group.last_id)),
            *("ENTRIESREAD", group.entries_read),
        )
        for consumer in group.consumers:
            yield make_request("XGROUP", "CREATECONSUMER", key, name, consumer)
        for delivery in map(Delivery.decode, group.pending):
            yield make_request(
                *("XCLAIM", key, name, delivery.consumer, 0, format_id(delivery.stream_id)),
                *("TIME", delivery.time_ms, "RETRYCOUNT", delivery.delivery_count),
                *("FORCE", "JUSTID"),
            )
