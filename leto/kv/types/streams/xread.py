"""XREAD, and the words that XREADGROUP shares with XREAD.

Responsible for reading these words, and for how a client's XREAD is written that waits for new entries.
"""

from itertools import chain, islice
from typing import TYPE_CHECKING

import attrs

from leto.kv import errors
from leto.kv.commands.options import read_integer
from leto.kv.commands.table import CommandGroup
from leto.kv.errors import CommandError, required
from leto.kv.storage.keyspace import Keyspace
from leto.kv.types.streams.commands import entry_reply
from leto.kv.types.streams.records import (
    AFTER_LAST_ID,
    FIRST_ID,
    LAST_ID,
    StreamId,
    format_id,
    next_id,
    parse_id,
    previous_id,
)
from leto.kv.types.streams.value import Stream
from leto.resp import NULL_ARRAY, MapReply, Reply, Request, parse_integer
from leto.steps import ELEMENTS_AT_ONCE, Incremental, Steps, collect

if TYPE_CHECKING:
    from collections.abc import Iterator

command = CommandGroup("stream")


@command(
    "XREAD [COUNT count] [BLOCK milliseconds] STREAMS key ... id ...",
    "readonly blocking; 5.0.0",
    "Return the entries after an id, or wait for new ones",
    differs="With `BLOCK`, a follower needs `-writes forward` or `-writes readonly`.",
)
def xread(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    reading = XreadOptions()
    reading.read(arguments, is_group=False)
    found: list[tuple[bytes, list[bytes], Iterator[bytes]]] = []  # the first entries, and the rest
    count = 0  # of entries: no more than a step has are counted
    for key, text in reading.streams:
        stream = keyspace.get_collection(key, Stream)
        if text == b">":
            return errors.GREATER_WITHOUT_GROUP
        after_id = required(_read_start_id(stream, text), errors.INVALID_STREAM_ID)
        if stream is not None and stream.entries.last_id > after_id:
            records = islice(
                stream.entries.between(next_id(after_id), AFTER_LAST_ID), reading.count
            )
            some = list(islice(records, ELEMENTS_AT_ONCE + 1))
            count += len(some)
            found.append((key, some, records))
    if not found:
        return NULL_ARRAY
    if count <= ELEMENTS_AT_ONCE:
        keyspace.charge_work(count)
        shown = [(key, tuple(map(entry_reply, some))) for key, some, _ in found]
        return MapReply(tuple(shown), is_nested=True)

    def answer() -> "Steps[Reply]":
        replies: list[tuple[Reply, Reply]] = []
        for key, some, rest in found:
            records = map(entry_reply, chain(some, rest))
            replies.append((key, tuple((yield from collect(records)))))
        return MapReply(tuple(replies), is_nested=True)

    return keyspace.run_steps(answer(), count)


def _read_start_id(stream: Stream | None, text: bytes) -> StreamId | None:
    """Read after which id XREAD begins; None if the text is not an id."""
    if text == b"+" and stream:
        return previous_id(stream.entries.last_id)  # so that the last entry is found
    return LAST_ID if text in {b"$", b"+"} else parse_id(text)


def resolve_last_ids(keyspace: Keyspace, arguments: Request) -> Request:
    """Write an XREAD that is to wait so that it may be tried again at any time.

    `$` means the last id of the moment at which the client began to wait, and `+` the last entry.
    """
    reading = XreadOptions()
    try:
        reading.read(arguments, is_group=False)
    except CommandError:
        return arguments
    ids = []
    for key, text in reading.streams:
        stream = keyspace.get(key)
        if text == b"+" and isinstance(stream, Stream) and stream:
            ids.append(format_id(previous_id(stream.entries.last_id)))
        elif text in {b"$", b"+"}:
            ids.append(format_id(stream.last_id if isinstance(stream, Stream) else FIRST_ID))
        else:
            ids.append(text)
    return arguments[: -len(ids)] + tuple(ids)


@attrs.define
class XreadOptions:
    """What stands behind XREAD and XREADGROUP, as far as it has been read."""

    command_level: int = 1  # that the log has reached
    count: int | None = None  # None: all
    # How long the client waits for new entries. 0: without limit. None: it does not wait.
    block_ms: int | None = None
    group: bytes | None = None
    consumer: bytes = b""
    is_noack: bool = False  # NOACK
    claim_min_idle_ms: int | None = None  # CLAIM: for so long a pending entry was not delivered
    streams: tuple[tuple[bytes, bytes], ...] = ()  # keys, and what was said for their ids

    def read(self, arguments: Request, *, is_group: bool) -> None:
        """Read all arguments."""
        at = 1
        while at < len(arguments) and not self.streams:
            word, rest = arguments[at].upper(), arguments[at + 1 :]
            if word in {b"GROUP", b"NOACK", b"CLAIM"} and not is_group:
                raise CommandError(errors.only_for_xreadgroup(word))
            if word in {b"COUNT", b"BLOCK"} and rest:
                self._read_number(word, rest[0])
                at += 1
            elif word == b"STREAMS" and rest:
                if len(rest) % 2:
                    raise CommandError(errors.unbalanced_streams(is_group=is_group))
                half = len(rest) // 2
                self.streams = tuple(zip(rest[:half], rest[half:], strict=True))
            elif word == b"GROUP" and len(rest) > 1:
                self.group, self.consumer = rest[:2]
                at += 2
            elif word == b"NOACK":
                self.is_noack = True
            elif word == b"CLAIM" and rest:
                self._read_idle_time(rest[0])
                at += 1
            else:
                raise CommandError(errors.SYNTAX)
            at += 1
        if not self.streams:
            raise CommandError(errors.SYNTAX)
        if is_group and self.group is None:
            raise CommandError(errors.MISSING_GROUP)

    def _read_idle_time(self, text: bytes) -> None:
        self.claim_min_idle_ms = required(parse_integer(text), errors.MIN_IDLE_TIME_NOT_AN_INTEGER)
        if self.claim_min_idle_ms < 0:
            raise CommandError(errors.NEGATIVE_MIN_IDLE_TIME)

    def _read_number(self, word: bytes, text: bytes) -> None:
        if word == b"COUNT":
            count = read_integer(text)
            self.count = count if count > 0 else None
            return
        self.block_ms = required(parse_integer(text), errors.TIMEOUT_NOT_AN_INTEGER)
        if self.block_ms < 0:
            raise CommandError(errors.NEGATIVE_TIMEOUT)


def has_claim_option(request: Request) -> bool:
    """Whether an XREADGROUP has the option CLAIM."""
    reading = XreadOptions()
    try:  # noqa: SIM105 - `suppress` would take as long as the rest
        reading.read(request, is_group=True)
    except CommandError:
        pass
    return reading.claim_min_idle_ms is not None
