"""A running redis-server, read key by key: for services that allow no replicas (`PSYNC`).

Responsible for taking each key as it is at some time during the copy: what changes later may be
missed. The server answers no other client while it answers us, so it is asked for little at a time: a
small value by DUMP, a large one in pieces, by the commands of its type. What cannot be taken is told
with its reason, never left out in silence.
"""

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final

from leto.kv import DATABASE_COUNT
from leto.kv.keys.dumps import read_redis_dump
from leto.kv.rdb import Key, Library, Malformed
from leto.kv.types.streams.records import LAST_ID, format_id, next_id, parse_id
from leto.resp import ErrorReply, Reply, Request, Simple
from leto_adapters.commands import subcommand
from leto_adapters.commands.subcommand import Client, words_of
from leto_adapters.importing.dumps import DumpWriter
from leto_adapters.importing.replies import as_bytes, as_integer, as_strings, as_tuple, fields_of
from leto_adapters.importing.report import Report
from leto_adapters.importing.target import Target
from leto_adapters.importing.users import copy_users

KEYS_AT_ONCE: Final = 100
BYTES_AT_ONCE: Final = 256 << 10  # of dumps: a millisecond of the server's time, or two
LARGE_BYTES: Final = 1 << 20  # a value is read in pieces from here on
FIRST_ELEMENTS: Final = 100
STRING_BYTES: Final = 1 << 20
ELEMENTS: Final = 1_000
COMMAND_BYTES: Final = 1 << 20

_GONE: Final = -2

# What is asked first for a value of each type.
_FIRST: Final[Mapping[str, Callable[[bytes], Request]]] = {
    "string": lambda key: words_of("GETRANGE", key, 0, STRING_BYTES - 1),
    "hash": lambda key: words_of("HSCAN", key, 0, "COUNT", FIRST_ELEMENTS),
    "list": lambda key: words_of("LRANGE", key, 0, FIRST_ELEMENTS - 1),
    "set": lambda key: words_of("SSCAN", key, 0, "COUNT", FIRST_ELEMENTS),
    "zset": lambda key: words_of("ZSCAN", key, 0, "COUNT", FIRST_ELEMENTS),
    "stream": lambda key: words_of("XINFO", "STREAM", key),
}


def copy_keys(client: Client, target: Target, report: Report, only: int | None) -> None:
    """Copy every key, of one database or of all, and with them users and libraries of functions."""
    databases = subcommand.key_counts(subcommand.information(client))
    if only is not None:
        databases = {only: databases.get(only, 0)}
    writer = DumpWriter(target, report)
    source = _Source(client, target, report, writer)
    if only is None:
        copy_users(client, target, report)
        for code in _libraries(client):
            writer.write(Library(code))
    for number, count in databases.items():
        if number >= DATABASE_COUNT:
            reason = f"{count} keys: Leto has {DATABASE_COUNT} databases"
            report.object(b"*", number, reason)
            continue
        for keys in _scan(client, number):
            source.copy(number, keys)
            report.show(f"{report.key_count} of {sum(databases.values())} keys")
    writer.flush()
    target.flush()


def _scan(client: Client, database: int) -> Iterator[Sequence[bytes]]:
    """All keys of a database, some at a time; one may come twice."""
    client.must("SELECT", database)
    cursor: bytes = b"0"
    while True:
        cursor, keys = _scanned(client.must("SCAN", cursor, "COUNT", KEYS_AT_ONCE))
        yield keys
        if cursor == b"0":
            return


def _libraries(client: Client) -> Iterator[bytes]:
    """The code of each library of functions."""
    reply = client.ask("FUNCTION", "LIST", "WITHCODE")
    for library in reply if isinstance(reply, tuple) else ():
        yield as_bytes(fields_of(library)[b"library_code"])


class _Source:
    """The server, and where its keys go."""

    def __init__(self, client: Client, target: Target, report: Report, writer: DumpWriter) -> None:
        self._client = client
        self._target = target
        self._report = report
        self._writer = writer
        # Since 7.0 a server tells when a key expires, before how much time it has left.
        self._tells_due_times = not isinstance(client.ask("PEXPIRETIME", ""), ErrorReply)

    def copy(self, database: int, keys: Sequence[bytes]) -> None:
        """Copy keys of the database that was selected."""
        sizes = self._client.ask_all([words_of("MEMORY", "USAGE", key) for key in keys])
        small: list[bytes] = []
        small_bytes = 0
        for key, told in zip(keys, sizes, strict=True):
            size_bytes = told if isinstance(told, int) else 0  # before 4.0 nothing tells
            if size_bytes >= LARGE_BYTES:
                self._copy_in_pieces(database, key)
                continue
            small.append(key)
            small_bytes += size_bytes
            if small_bytes >= BYTES_AT_ONCE:
                self._copy_small(database, small)
                small, small_bytes = [], 0
        self._copy_small(database, small)

    def _copy_small(self, database: int, keys: Sequence[bytes]) -> None:
        questions = [word for key in keys for word in (self._due(key), words_of("DUMP", key))]
        replies = self._client.ask_all(questions)
        for key, told, dump in zip(keys, replies[::2], replies[1::2], strict=True):
            if isinstance(dump, ErrorReply):  # perhaps it is not allowed
                self._copy_in_pieces(database, key)
            elif isinstance(dump, bytes) and told != _GONE:
                due_ms = self._due_ms(told)
                try:
                    value = read_redis_dump(dump)
                except Malformed as malformed:
                    self._report.object(key, database, str(malformed))
                    continue
                if value is not None:
                    self._writer.write(Key(database, key, value, due_ms))

    def _due(self, key: bytes) -> Request:
        return words_of("PEXPIRETIME" if self._tells_due_times else "PTTL", key)

    def _due_ms(self, told: Reply) -> int | None:
        """When a key expires, by the answer to that; None if it does not."""
        if not isinstance(told, int) or told < 0:
            return None
        return told if self._tells_due_times else told + time.time_ns() // 1_000_000

    def _copy_in_pieces(self, database: int, key: bytes) -> None:
        told, due = self._client.ask_all([words_of("TYPE", key), self._due(key)])
        due_ms = self._due_ms(due)
        kind = told.text if isinstance(told, Simple) else str(told)
        if kind == "none":  # it has expired, or was deleted
            return
        if kind not in _FIRST:
            self._report.object(key, database, f"Leto has no type {kind}")
            return
        first = self._client.ask_all([_FIRST[kind](key)])[0]
        if isinstance(first, ErrorReply):
            self._report.object(key, database, first.message)
            return
        self._target.write(database, key, words_of("DEL", key))
        for request in self._value(kind, key, first):
            self._target.write(database, key, request)
        if due_ms is not None:
            self._target.write(database, key, words_of("PEXPIREAT", key, due_ms))
        self._report.key_count += 1

    def _value(self, kind: str, key: bytes, first: Reply) -> Iterator[Request]:
        match kind:
            case "string":
                return self._string(key, as_bytes(first))
            case "hash":
                return self._elements(key, first, "HSCAN", "HSET")
            case "list":
                return self._list(key, as_strings(first))
            case "set":
                return self._elements(key, first, "SSCAN", "SADD")
            case "zset":
                return self._elements(key, first, "ZSCAN", "ZADD")
            case _:
                return self._stream(key, fields_of(first))

    def _string(self, key: bytes, piece: bytes) -> Iterator[Request]:
        size_bytes = len(piece)
        yield words_of("SET", key, piece)
        while size_bytes >= STRING_BYTES and piece:
            last = size_bytes + STRING_BYTES - 1
            piece = as_bytes(self._client.must("GETRANGE", key, size_bytes, last))
            size_bytes += len(piece)
            if piece:
                yield words_of("APPEND", key, piece)

    def _list(self, key: bytes, elements: Sequence[bytes]) -> Iterator[Request]:
        yield from _packed(("RPUSH", key), elements, 1)
        count = len(elements)
        while elements and count >= FIRST_ELEMENTS:  # else that was all
            elements = as_strings(self._client.must("LRANGE", key, count, count + ELEMENTS - 1))
            yield from _packed(("RPUSH", key), elements, 1)
            count += len(elements)

    def _elements(self, key: bytes, reply: Reply, scan: str, command: str) -> Iterator[Request]:
        while True:
            cursor, strings = _scanned(reply)
            if command == "ZADD":  # which wants the score first
                strings = [strings[at ^ 1] for at in range(len(strings))]
            yield from _packed((command, key), strings, 1 if command == "SADD" else 2)
            if cursor == b"0":
                return
            reply = self._client.must(scan, key, cursor, "COUNT", ELEMENTS)

    def _stream(self, key: bytes, about: Mapping[bytes, Reply]) -> Iterator[Request]:
        # This makes a stream even if it has no entries.
        yield words_of("XGROUP", "CREATE", key, "", 0, "MKSTREAM")
        yield words_of("XGROUP", "DESTROY", key, "")
        start: bytes | None = b"-"
        while start is not None:
            entries = as_tuple(self._client.must("XRANGE", key, start, "+", "COUNT", ELEMENTS))
            start = _behind(entries)
            for entry in entries:
                entry_id, fields = as_tuple(entry)
                yield words_of("XADD", key, as_bytes(entry_id), *as_strings(fields))
        counts: list[bytes | str | int] = []
        if b"entries-added" in about:  # since 7.0
            counts += ["ENTRIESADDED", as_integer(about[b"entries-added"])]
            counts += ["MAXDELETEDID", as_bytes(about[b"max-deleted-entry-id"])]
        yield words_of("XSETID", key, as_bytes(about[b"last-generated-id"]), *counts)
        for group in as_tuple(self._client.must("XINFO", "GROUPS", key)):
            yield from self._group(key, fields_of(group))

    def _group(self, key: bytes, about: Mapping[bytes, Reply]) -> Iterator[Request]:
        name = as_bytes(about[b"name"])
        read = about.get(b"entries-read")
        counts = ("ENTRIESREAD", read) if isinstance(read, int) else ()
        last_id = as_bytes(about[b"last-delivered-id"])
        yield words_of("XGROUP", "CREATE", key, name, last_id, *counts)
        for consumer in as_tuple(self._client.must("XINFO", "CONSUMERS", key, name)):
            consumer_name = as_bytes(fields_of(consumer)[b"name"])
            yield words_of("XGROUP", "CREATECONSUMER", key, name, consumer_name)
        now_ms = time.time_ns() // 1_000_000
        start: bytes | None = b"-"
        while start is not None:
            pending = as_tuple(self._client.must("XPENDING", key, name, start, "+", ELEMENTS))
            start = _behind(pending)
            for one in pending:
                entry_id, consumer, idle_ms, count = as_tuple(one)
                since = ("TIME", now_ms - as_integer(idle_ms), "RETRYCOUNT", as_integer(count))
                claim = (key, name, as_bytes(consumer), 0, as_bytes(entry_id))
                yield words_of("XCLAIM", *claim, *since, "FORCE", "JUSTID")


def _packed(
    head: tuple[str, bytes], strings: Sequence[bytes], strings_per_element: int
) -> Iterator[Request]:
    """Commands that together have all strings, none of them too large."""
    words: list[bytes] = []
    size_bytes = 0
    for at in range(0, len(strings), strings_per_element):
        element = strings[at : at + strings_per_element]
        words += element
        size_bytes += sum(map(len, element))
        if size_bytes >= COMMAND_BYTES:
            yield words_of(*head, *words)
            words, size_bytes = [], 0
    if words:
        yield words_of(*head, *words)


def _behind(listed: Sequence[Reply]) -> bytes | None:
    """Where to go on behind the last of these, each with its id first; None if that was all.

    The least id that is greater: before 6.2 no range could leave out its first.
    """
    last_id = parse_id(as_bytes(as_tuple(listed[-1])[0])) if len(listed) == ELEMENTS else None
    return None if last_id in {None, LAST_ID} else format_id(next_id(last_id))


def _scanned(reply: Reply) -> tuple[bytes, Sequence[bytes]]:
    cursor, strings = as_tuple(reply)
    return as_bytes(cursor), as_strings(strings)
