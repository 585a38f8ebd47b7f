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
from leto.kv.generic.dumps import read_redis_dump
from leto.kv.rdb import Key, Library, MalformedRdb
from leto.kv.types.streams.records import LAST_ID, format_id, next_id, parse_id
from leto.resp import ErrorReply, Reply, Request, Simple
from leto_adapters.commands import subcommand
from leto_adapters.commands.subcommand import Client, make_request
from leto_adapters.importing.dumps import DumpWriter
from leto_adapters.importing.replies import as_bytes, as_integer, as_map, as_strings, as_tuple
from leto_adapters.importing.report import Report
from leto_adapters.importing.target import Target
from leto_adapters.importing.users import copy_users

KEYS_PER_SCAN: Final = 100
DUMP_BATCH_BYTES: Final = 256 << 10  # of dumps: a millisecond of the server's time, or two
LARGE_VALUE_BYTES: Final = 1 << 20  # a value is read in pieces from here on
FIRST_PAGE_ELEMENTS: Final = 100
STRING_BYTES: Final = 1 << 20
PAGE_ELEMENTS: Final = 1_000
COMMAND_BYTES: Final = 1 << 20

_TTL_KEY_MISSING: Final = -2

# What is asked first for a value of each type.
_FIRST_PAGE_REQUESTS: Final[Mapping[str, Callable[[bytes], Request]]] = {
    "string": lambda key: make_request("GETRANGE", key, 0, STRING_BYTES - 1),
    "hash": lambda key: make_request("HSCAN", key, 0, "COUNT", FIRST_PAGE_ELEMENTS),
    "list": lambda key: make_request("LRANGE", key, 0, FIRST_PAGE_ELEMENTS - 1),
    "set": lambda key: make_request("SSCAN", key, 0, "COUNT", FIRST_PAGE_ELEMENTS),
    "zset": lambda key: make_request("ZSCAN", key, 0, "COUNT", FIRST_PAGE_ELEMENTS),
    "stream": lambda key: make_request("XINFO", "STREAM", key),
}


def copy_keys(client: Client, target: Target, report: Report, only: int | None) -> None:
    """Copy every key, of one database or of all, and with them users and libraries of functions."""
    databases = subcommand.key_counts(subcommand.fetch_info(client))
    if only is not None:
        databases = {only: databases.get(only, 0)}
    writer = DumpWriter(target, report)
    source = _KeyCopier(client, target, report, writer)
    if only is None:
        copy_users(client, target, report)
        for code in _fetch_libraries(client):
            writer.write(Library(code))
    for number, count in databases.items():
        if number >= DATABASE_COUNT:
            reason = f"{count} keys: Leto has {DATABASE_COUNT} databases"
            report.record_skipped(b"*", number, reason)
            continue
        for keys in _scan(client, number):
            source.copy(number, keys)
            report.print_progress(f"{report.key_count} of {sum(databases.values())} keys")
    writer.flush()
    target.flush()


def _scan(client: Client, database: int) -> Iterator[Sequence[bytes]]:
    """All keys of a database, some at a time; one may come twice."""
    client.execute_checked("SELECT", database)
    cursor: bytes = b"0"
    while True:
        cursor, keys = _parse_scan_reply(
            client.execute_checked("SCAN", cursor, "COUNT", KEYS_PER_SCAN)
        )
        yield keys
        if cursor == b"0":
            return


def _fetch_libraries(client: Client) -> Iterator[bytes]:
    """The code of each library of functions."""
    reply = client.execute("FUNCTION", "LIST", "WITHCODE")
    for library in reply if isinstance(reply, tuple) else ():
        yield as_bytes(as_map(library)[b"library_code"])


class _KeyCopier:
    """The server, and where its keys go."""

    def __init__(self, client: Client, target: Target, report: Report, writer: DumpWriter) -> None:
        self._client = client
        self._target = target
        self._report = report
        self._writer = writer
        # Since 7.0 a server tells when a key expires, before how much time it has left.
        self._has_pexpiretime = not isinstance(client.execute("PEXPIRETIME", ""), ErrorReply)

    def copy(self, database: int, keys: Sequence[bytes]) -> None:
        """Copy keys of the database that was selected."""
        sizes = self._client.execute_pipeline(
            [make_request("MEMORY", "USAGE", key) for key in keys]
        )
        small: list[bytes] = []
        small_bytes = 0
        for key, told in zip(keys, sizes, strict=True):
            size_bytes = told if isinstance(told, int) else 0  # before 4.0 nothing tells
            if size_bytes >= LARGE_VALUE_BYTES:
                self._copy_in_chunks(database, key)
                continue
            small.append(key)
            small_bytes += size_bytes
            if small_bytes >= DUMP_BATCH_BYTES:
                self._copy_small(database, small)
                small, small_bytes = [], 0
        self._copy_small(database, small)

    def _copy_small(self, database: int, keys: Sequence[bytes]) -> None:
        questions = [
            word for key in keys for word in (self._expiry_request(key), make_request("DUMP", key))
        ]
        replies = self._client.execute_pipeline(questions)
        for key, told, dump in zip(keys, replies[::2], replies[1::2], strict=True):
            if isinstance(dump, ErrorReply):  # perhaps it is not allowed
                self._copy_in_chunks(database, key)
            elif isinstance(dump, bytes) and told != _TTL_KEY_MISSING:
                due_ms = self._parse_expiry_ms(told)
                try:
                    value = read_redis_dump(dump)
                except MalformedRdb as malformed:
                    self._report.record_skipped(key, database, str(malformed))
                    continue
                if value is not None:
                    self._writer.write(Key(database, key, value, due_ms))

    def _expiry_request(self, key: bytes) -> Request:
        return make_request("PEXPIRETIME" if self._has_pexpiretime else "PTTL", key)

    def _parse_expiry_ms(self, told: Reply) -> int | None:
        """When a key expires, by the answer to that; None if it does not."""
        if not isinstance(told, int) or told < 0:
            return None
        return told if self._has_pexpiretime else told + time.time_ns() // 1_000_000

    def _copy_in_chunks(self, database: int, key: bytes) -> None:
        told, due = self._client.execute_pipeline(
            [make_request("TYPE", key), self._expiry_request(key)]
        )
        due_ms = self._parse_expiry_ms(due)
        kind = told.text if isinstance(told, Simple) else str(told)
        if kind == "none":  # it has expired, or was deleted
            return
        if kind not in _FIRST_PAGE_REQUESTS:
            self._report.record_skipped(key, database, f"Leto has no type {kind}")
            return
        first = self._client.execute_pipeline([_FIRST_PAGE_REQUESTS[kind](key)])[0]
        if isinstance(first, ErrorReply):
            self._report.record_skipped(key, database, first.message)
            return
        self._target.write(database, key, make_request("DEL", key))
        for request in self._value_commands(kind, key, first):
            self._target.write(database, key, request)
        if due_ms is not None:
            self._target.write(database, key, make_request("PEXPIREAT", key, due_ms))
        self._report.key_count += 1

    def _value_commands(self, kind: str, key: bytes, first: Reply) -> Iterator[Request]:
        match kind:
            case "string":
                return self._string_commands(key, as_bytes(first))
            case "hash":
                return self._collection_commands(key, first, "HSCAN", "HSET")
            case "list":
                return self._list_commands(key, as_strings(first))
            case "set":
                return self._collection_commands(key, first, "SSCAN", "SADD")
            case "zset":
                return self._collection_commands(key, first, "ZSCAN", "ZADD")
            case _:
                return self._stream_commands(key, as_map(first))

    def _string_commands(self, key: bytes, piece: bytes) -> Iterator[Request]:
        size_bytes = len(piece)
        yield make_request("SET", key, piece)
        while size_bytes >= STRING_BYTES and piece:
            last = size_bytes + STRING_BYTES - 1
            piece = as_bytes(self._client.execute_checked("GETRANGE", key, size_bytes, last))
            size_bytes += len(piece)
            if piece:
                yield make_request("APPEND", key, piece)

    def _list_commands(self, key: bytes, elements: Sequence[bytes]) -> Iterator[Request]:
        yield from _batch_into_commands(("RPUSH", key), elements, 1)
        count = len(elements)
        while elements and count >= FIRST_PAGE_ELEMENTS:  # else that was all
            elements = as_strings(
                self._client.execute_checked("LRANGE", key, count, count + PAGE_ELEMENTS - 1)
            )
            yield from _batch_into_commands(("RPUSH", key), elements, 1)
            count += len(elements)

    def _collection_commands(
        self, key: bytes, reply: Reply, scan: str, command: str
    ) -> Iterator[Request]:
        while True:
            cursor, strings = _parse_scan_reply(reply)
            if command == "ZADD":  # which wants the score first
                strings = [strings[at ^ 1] for at in range(len(strings))]
            yield from _batch_into_commands((command, key), strings, 1 if command == "SADD" else 2)
            if cursor == b"0":
                return
            reply = self._client.execute_checked(scan, key, cursor, "COUNT", PAGE_ELEMENTS)

    def _stream_commands(self, key: bytes, about: Mapping[bytes, Reply]) -> Iterator[Request]:
        # This makes a stream even if it has no entries.
        yield make_request("XGROUP", "CREATE", key, "", 0, "MKSTREAM")
        yield make_request("XGROUP", "DESTROY", key, "")
        start: bytes | None = b"-"
        while start is not None:
            entries = as_tuple(
                self._client.execute_checked("XRANGE", key, start, "+", "COUNT", PAGE_ELEMENTS)
            )
            start = _next_page_start(entries)
            for entry in entries:
                entry_id, fields = as_tuple(entry)
                yield make_request("XADD", key, as_bytes(entry_id), *as_strings(fields))
        counts: list[bytes | str | int] = []
        if b"entries-added" in about:  # since 7.0
            counts += ["ENTRIESADDED", as_integer(about[b"entries-added"])]
            counts += ["MAXDELETEDID", as_bytes(about[b"max-deleted-entry-id"])]
        yield make_request("XSETID", key, as_bytes(about[b"last-generated-id"]), *counts)
        for group in as_tuple(self._client.execute_checked("XINFO", "GROUPS", key)):
            yield from self._consumer_group_commands(key, as_map(group))

    def _consumer_group_commands(
        self, key: bytes, about: Mapping[bytes, Reply]
    ) -> Iterator[Request]:
        name = as_bytes(about[b"name"])
        read = about.get(b"entries-read")
        counts = ("ENTRIESREAD", read) if isinstance(read, int) else ()
        last_id = as_bytes(about[b"last-delivered-id"])
        yield make_request("XGROUP", "CREATE", key, name, last_id, *counts)
        for consumer in as_tuple(self._client.execute_checked("XINFO", "CONSUMERS", key, name)):
            consumer_name = as_bytes(as_map(consumer)[b"name"])
            yield make_request("XGROUP", "CREATECONSUMER", key, name, consumer_name)
        now_ms = time.time_ns() // 1_000_000
        start: bytes | None = b"-"
        while start is not None:
            pending = as_tuple(
                self._client.execute_checked("XPENDING", key, name, start, "+", PAGE_ELEMENTS)
            )
            start = _next_page_start(pending)
            for one in pending:
                entry_id, consumer, idle_ms, count = as_tuple(one)
                since = ("TIME", now_ms - as_integer(idle_ms), "RETRYCOUNT", as_integer(count))
                claim = (key, name, as_bytes(consumer), 0, as_bytes(entry_id))
                yield make_request("XCLAIM", *claim, *since, "FORCE", "JUSTID")


def _batch_into_commands(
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
            yield make_request(*head, *words)
            words, size_bytes = [], 0
    if words:
        yield make_request(*head, *words)


def _next_page_start(listed: Sequence[Reply]) -> bytes | None:
    """Where to go on behind the last of these, each with its id first; None if that was all.

    The least id that is greater: before 6.2 no range could leave out its first.
    """
    last_id = parse_id(as_bytes(as_tuple(listed[-1])[0])) if len(listed) == PAGE_ELEMENTS else None
    return None if last_id in {None, LAST_ID} else format_id(next_id(last_id))


def _parse_scan_reply(reply: Reply) -> tuple[bytes, Sequence[bytes]]:
    cursor, strings = as_tuple(reply)
    return as_bytes(cursor), as_strings(strings)
