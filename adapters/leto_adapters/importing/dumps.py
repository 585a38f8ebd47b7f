"""Conversion of the contents of an RDB file into commands for the target cluster.

Small strings without an expiry are batched into MSET commands. A collection starts with a RESTORE,
which replaces any existing key and sets the expiry time; further commands append the rest of a
large collection.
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
    Stream,
    decode_entry_fields,
    encode_entry_part,
    encode_state_part,
)
from leto.resp import Request
from leto_adapters.cluster_client.connection import make_request
from leto_adapters.importing.report import DATABASE_TOO_HIGH_REASON, Report
from leto_adapters.importing.scratch import Scratch
from leto_adapters.importing.target import Target

STRING_BYTES: Final = 8 << 20  # the most data of a string or stream in one command
MSET_KEYS_MAX: Final = 400
MSET_BYTES_MAX: Final = 64 << 10  # approximate

_LENGTH_BYTES: Final = 8
_STREAM_ENTRY_PREFIX: Final = encode_entry_part(b"")  # marks a part that is an entry
_APPEND_COMMANDS: Final = {Hash: "HSET", List: "RPUSH", Set: "SADD", SortedSet: "ZADD"}


class DumpWriter:
    """A writer that recreates the items of an RDB file in the target cluster."""

    def __init__(self, target: Target, report: Report) -> None:
        self._target = target
        self._report = report
        self._buffered_keys_and_values: list[
            bytes
        ] = []  # alternating keys and values for the next MSET
        self._database = 0  # the database of the buffered strings

    def write(self, item: Item) -> None:
        """Write a key, a batch of strings or a function library, or report it as skipped.

        `DATABASE_TOO_HIGH_REASON` is the reason for skipping a key whose database number is too
        high for Leto. A library has no database or key, so it is written to database 0 with a label
        for error reports.
        """
        match item:
            case StringBatch() if item.database >= DATABASE_COUNT:
                for name in item.key_names():
                    self._report.record_skipped(name, item.database, DATABASE_TOO_HIGH_REASON)
            case StringBatch():
                self._buffer_strings(item.database, item.keys_and_values)
                for key, value, expires_at_ms in item.expiring:
                    self._target.write(item.database, key, _set_command(key, value, expires_at_ms))
                self._report.key_count += len(item.keys_and_values) // 2 + len(item.expiring)
            case Key() if item.database >= DATABASE_COUNT:
                self._report.record_skipped(item.name, item.database, DATABASE_TOO_HIGH_REASON)
            case Key():
                for request in commands_for(item, self._target.scratch):
                    self._target.write(item.database, item.name, request)
                self._report.key_count += 1
            case Library(code=code):
                self._target.write(
                    0, b"function library", make_request("FUNCTION", "LOAD", "REPLACE", code)
                )
            case Unsupported():
                self._report.record_skipped(item.name, item.database, item.reason)

    def _buffer_strings(self, database: int, keys_and_values: list[bytes]) -> None:
        """Buffer string keys, and write as many full MSET commands as the buffer allows.

        The number of keys per MSET is derived from their average size. The remainder stays
        buffered.
        """
        if database != self._database:
            self.flush()
            self._database = database
        self._buffered_keys_and_values += keys_and_values
        size_bytes = sum(map(len, self._buffered_keys_and_values))
        keys_per_mset = min(
            MSET_KEYS_MAX,
            MSET_BYTES_MAX * len(self._buffered_keys_and_values) // (2 * size_bytes + 1) + 1,
        )
        for end in range(
            2 * keys_per_mset, len(self._buffered_keys_and_values) + 1, 2 * keys_per_mset
        ):
            self._write_mset(self._buffered_keys_and_values[end - 2 * keys_per_mset : end])
        self._buffered_keys_and_values = self._buffered_keys_and_values[
            len(self._buffered_keys_and_values) // (2 * keys_per_mset) * 2 * keys_per_mset :
        ]

    def _write_mset(self, keys_and_values: list[bytes]) -> None:
        """Write one MSET. Its first key stands for the whole command in error reports."""
        self._target.write(self._database, keys_and_values[0], (b"MSET", *keys_and_values))

    def flush(self) -> None:
        """Write the strings that are still buffered."""
        if self._buffered_keys_and_values:
            self._write_mset(self._buffered_keys_and_values)
            self._buffered_keys_and_values = []


def commands_for(key: Key, scratch: Scratch) -> Iterator[Request]:
    """Yield the commands that recreate a key, replacing any existing key with its name.

    If there are several, the last one sets the expiry again: the key may have expired after the
    first, and the next would then have created a part of it that never expires.
    """
    key_name, expires_at_ms = key.name, key.expires_at_ms or 0
    if isinstance(key.value, ChunkedCollection):
        collection_type, chunks = key.value.collection_type, key.value.chunks
        if collection_type is Stream:
            commands = _stream_commands(key_name, expires_at_ms, chunks, scratch)
        else:
            commands = _collection_commands(collection_type, key_name, expires_at_ms, chunks)
    else:
        commands = _string_commands(key_name, expires_at_ms, key.value)
    command_count = 0
    for command in commands:
        command_count += 1
        yield command
    if expires_at_ms and command_count > 1:
        yield make_request("PEXPIREAT", key_name, expires_at_ms)


def _string_commands(key: bytes, expires_at_ms: int, value: bytes) -> Iterator[Request]:
    """Yield a SET for the first chunk of a string value, and an APPEND for each further chunk."""
    yield _set_command(key, value[:STRING_BYTES], expires_at_ms)
    for offset in range(STRING_BYTES, len(value), STRING_BYTES):
        yield make_request("APPEND", key, value[offset : offset + STRING_BYTES])


def _set_command(key: bytes, value: bytes, expires_at_ms: int) -> Request:
    if expires_at_ms:
        return b"SET", key, value, b"PXAT", b"%d" % expires_at_ms
    return b"SET", key, value


def _restore_command(
    collection_type: type[Collection], key: bytes, expires_at_ms: int, strings: Iterable[bytes]
) -> Request:
    """Build a RESTORE that replaces `key` with a collection made of `strings`."""
    return make_request(
        "RESTORE",
        key,
        expires_at_ms,
        dump_strings(collection_type.code, strings),
        "REPLACE",
        "ABSTTL",
    )


def _collection_commands(
    collection_type: type[Collection],
    key: bytes,
    expires_at_ms: int,
    chunks: Iterator[Sequence[bytes]],
) -> Iterator[Request]:
    """Yield a RESTORE for a collection's first chunk, and commands that append the others.

    Each chunk is a flat list of strings. In a sorted set, members alternate with their scores,
    which `SCORE` unpacks from binary. An `ExpiringHash` is a hash whose fields have TTLs.
    """
    yield _restore_command(collection_type, key, expires_at_ms, next(chunks))
    for chunk in chunks:
        if collection_type is ExpiringHash:
            yield from _expiring_field_commands(key, chunk)
            continue
        strings = list(chunk)
        if collection_type is SortedSet:  # ZADD takes the score first, as text
            scores = [repr(score).encode() for (score,) in map(SCORE.unpack, chunk[1::2])]
            strings = list(chain.from_iterable(zip(scores, chunk[::2], strict=True)))
        yield make_request(_APPEND_COMMANDS[collection_type], key, *strings)


def _expiring_field_commands(key: bytes, strings: Sequence[bytes]) -> Iterator[Request]:
    """Yield one HSETEX per expiry time, from a flat list of (field, value, expiry) triples."""
    fields_by_expiry: dict[bytes, list[bytes]] = {}
    for field, value, expiry in zip(strings[::3], strings[1::3], strings[2::3], strict=True):
        fields_by_expiry.setdefault(expiry, []).extend((field, value))
    for expiry, fields_and_values in fields_by_expiry.items():
        options = ("PXAT", expiry) if expiry else ()
        yield make_request(
            "HSETEX", key, *options, "FIELDS", len(fields_and_values) // 2, *fields_and_values
        )


def _stream_commands(
    key: bytes, expires_at_ms: int, chunks: Iterator[Sequence[bytes]], scratch: Scratch
) -> Iterator[Request]:
    """Yield the commands that recreate a stream from `chunks` of serialized parts.

    Each part is one entry, or a piece of the stream's metadata. A small stream takes one RESTORE.
    For a large one, RESTORE creates the first entries and the metadata, XADD appends the other
    entries, and XSETID corrects the counters. Only RESTORE can recreate all of the metadata, such
    as pending entries that have been deleted. The metadata comes last in `chunks`, so the other
    entries wait in a temporary file.
    """
    first_entries: list[bytes] = []
    metadata: list[bytes] = []  # starts with the part that has the counters
    size_bytes = file_bytes = 0
    with scratch.create_file() as remaining_entries_file:
        for part in chain.from_iterable(chunks):
            if not part.startswith(_STREAM_ENTRY_PREFIX):
                metadata.append(part)
            elif size_bytes < STRING_BYTES:
                first_entries.append(part)
                size_bytes += len(part)
            else:
                record = part.removeprefix(_STREAM_ENTRY_PREFIX)
                framed = len(record).to_bytes(_LENGTH_BYTES, "big") + record
                scratch.write(remaining_entries_file, framed, file_bytes)
                file_bytes += len(framed)
        if not file_bytes:
            yield _restore_command(Stream, key, expires_at_ms, first_entries + metadata)
            return
        last_id = first_entries[-1].removeprefix(_STREAM_ENTRY_PREFIX)[:ID_BYTES]
        provisional_counters = encode_state_part(last_id, FIRST_ID, len(first_entries))
        yield _restore_command(
            Stream, key, 0, [*first_entries, provisional_counters, *metadata[1:]]
        )
        while encoded_length := remaining_entries_file.read(_LENGTH_BYTES):
            record = remaining_entries_file.read(int.from_bytes(encoded_length, "big"))
            yield make_request("XADD", key, format_id(record), *decode_entry_fields(record))
    counters = Stream()
    counters.load(metadata[:1])
    yield make_request(
        *("XSETID", key, format_id(counters.last_id), "ENTRIESADDED", counters.added_count),
        *("MAXDELETEDID", format_id(counters.max_deleted_id)),
    )
