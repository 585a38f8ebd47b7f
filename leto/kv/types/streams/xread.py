"""XREAD, and the option parser that it shares with XREADGROUP.

The module also rewrites a blocking XREAD so that it can be retried.
"""

from collections.abc import Iterator, Mapping
from itertools import chain, islice

import attrs

from leto.kv import errors
from leto.kv.commands.options import read_integer
from leto.kv.commands.stepwise import run_stepwise
from leto.kv.commands.table import CommandGroup
from leto.kv.errors import CommandError, required
from leto.kv.storage.keyspace import Keyspace
from leto.kv.types.streams.commands import entries_reply_bytes, entry_reply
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
from leto.levels import QUOTED_XREAD_ERRORS_LEVEL
from leto.resp import NULL_ARRAY, MapReply, Reply, Request, parse_integer
from leto.steps import ELEMENTS_AT_ONCE, Incremental, Steps, collect

command = CommandGroup("stream")


@command(
    "XREAD [COUNT count] [BLOCK milliseconds] STREAMS key ... id ...",
    "readonly blocking; 5.0.0",
    "Return the entries after an id, or wait for new ones",
    differs="With `BLOCK`, a follower needs `-writes forward` or `-writes readonly`. `$` stands for the last stream entry that this node has when the command arrives. So the reply may include an entry that was added through another node just before the XREAD.",
)
def xread(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    """Return each stream's entries after the given id, without blocking.

    Only a prefix of each range is read at first. If these are long, the reply is built in steps.
    """
    options = XreadOptions(keyspace.command_level)
    options.read(arguments, is_group=False)
    # For each stream: the key, a prefix of its records, and the rest.
    results: list[tuple[bytes, list[bytes], Iterator[bytes]]] = []
    count = 0  # counts only the prefixes, which is enough to decide whether the reply is large
    reply_bytes = 0
    for key, id_text in options.streams:
        stream = keyspace.get_collection(key, Stream)
        if id_text == b">":
            return errors.GREATER_WITHOUT_GROUP
        after_id = required(_read_start_id(stream, id_text), errors.INVALID_STREAM_ID)
        if stream is not None and stream.entries.last_id > after_id:
            records = islice(
                stream.entries.between(next_id(after_id), AFTER_LAST_ID), options.count
            )
            prefix = list(islice(records, ELEMENTS_AT_ONCE + 1))
            count += len(prefix)
            rest_count = 0 if len(prefix) <= ELEMENTS_AT_ONCE else count_after(stream, after_id)
            rest_count = min(rest_count, options.count or rest_count)
            reply_bytes += entries_reply_bytes(stream, max(len(prefix), rest_count))
            keyspace.meter.reserve_temporary(reply_bytes)
            results.append((key, prefix, records))
    if not results:
        return NULL_ARRAY
    if count <= ELEMENTS_AT_ONCE:
        keyspace.charge_work(count)
        small_replies = [(key, tuple(map(entry_reply, prefix))) for key, prefix, _ in results]
        return MapReply(tuple(small_replies), is_nested=True)

    def reply_in_steps() -> Steps[Reply]:
        replies: list[tuple[Reply, Reply]] = []
        for key, prefix, rest in results:
            records = map(entry_reply, chain(prefix, rest))
            replies.append((key, tuple((yield from collect(records)))))
        return MapReply(tuple(replies), is_nested=True)

    return run_stepwise(keyspace, reply_in_steps(), count)


def count_after(stream: Stream, after_id: StreamId) -> int:
    """Count the entries whose id is above `after_id`."""
    return len(stream) - stream.entries.count_before(next_id(after_id))


def _read_start_id(stream: Stream | None, text: bytes) -> StreamId | None:
    """Return the id after which XREAD starts, or None if the text is not a valid id.

    `$` asks only for future entries, so it becomes `LAST_ID`, the highest possible id. `+` asks for
    the stream's last entry, and is like `$` if the stream is empty.
    """
    if text == b"+" and stream:
        return previous_id(stream.entries.last_id)  # start just before the last entry
    return LAST_ID if text in {b"$", b"+"} else parse_id(text)


def resolve_last_ids(keyspace: Keyspace, arguments: Request) -> Request:
    """Replace `$` and `+` in a blocking XREAD with concrete ids, so that it can be retried later.

    Both refer to the stream as it is when the client blocks: `$` to its last id, and `+` to its
    last entry. An invalid request is returned unchanged.
    """
    options = XreadOptions()
    try:
        options.read(arguments, is_group=False)
    except CommandError:
        return arguments
    ids = []
    for key, id_text in options.streams:
        stream = keyspace.get(key)
        if id_text == b"+" and isinstance(stream, Stream) and stream:
            ids.append(format_id(previous_id(stream.entries.last_id)))
        elif id_text in {b"$", b"+"}:
            ids.append(format_id(stream.last_id if isinstance(stream, Stream) else FIRST_ID))
        else:
            ids.append(id_text)
    return arguments[: -len(ids)] + tuple(ids)


def last_entries_request(arguments: Request) -> Request | None:
    """Build the XREAD that gets the last entry of each stream whose id is `$` or `+`, if any.

    This is for a node that lacks the streams of a valid blocking XREAD, and so cannot use
    `resolve_last_ids`.
    """
    options = XreadOptions()
    options.read(arguments, is_group=False)
    keys = [key for key, id_text in options.streams if id_text in {b"$", b"+"}]
    return (b"XREAD", b"COUNT", b"1", b"STREAMS", *keys, *[b"+"] * len(keys)) if keys else None


def resolve_with_last_entries(arguments: Request, last_ids: Mapping[bytes, bytes]) -> Request:
    """Replace `$` and `+` in a valid XREAD, given the last entry's id of each stream with one."""
    options, ids = XreadOptions(), list[bytes]()
    options.read(arguments, is_group=False)
    for key, id_text in options.streams:
        last_id = parse_id(last_ids[key]) if key in last_ids else None
        if id_text not in {b"$", b"+"}:
            ids.append(id_text)
        elif last_id is None:
            ids.append(format_id(FIRST_ID))
        else:
            ids.append(format_id(previous_id(last_id) if id_text == b"+" else last_id))
    return arguments[: -len(ids)] + tuple(ids)


@attrs.define
class XreadOptions:
    """The parsed arguments of XREAD or XREADGROUP."""

    command_level: int = 1  # the current command level of the log
    count: int | None = None  # None means no limit
    # How long the client blocks for new entries: 0 means forever, and None means not at all.
    block_ms: int | None = None
    block_position: int = 0  # where the request has that number
    group: bytes | None = None
    consumer: bytes = b""
    is_noack: bool = False  # NOACK
    claim_min_idle_ms: int | None = None  # CLAIM: the minimum idle time of entries to claim
    streams: tuple[tuple[bytes, bytes], ...] = ()  # pairs of key and unparsed id

    def read(self, arguments: Request, *, is_group: bool) -> None:
        """Parse an XREAD request, or an XREADGROUP request if `is_group`; raise `CommandError`."""
        index = 1
        while index < len(arguments) and not self.streams:
            # No option has more than two values. A longer slice would make the parsing quadratic.
            option, following = arguments[index].upper(), arguments[index + 1 : index + 3]
            if option in {b"GROUP", b"NOACK", b"CLAIM"} and not is_group:
                raise CommandError(errors.only_for_xreadgroup(option))
            if option in {b"COUNT", b"BLOCK"} and following:
                self._read_number(option, following[0])
                index += 1
                self.block_position = index if option == b"BLOCK" else self.block_position
            elif option == b"STREAMS" and following:
                self._read_streams(arguments[index + 1 :], is_group=is_group)
            elif option == b"GROUP" and len(following) > 1:
                self.group, self.consumer = following
                index += 2
            elif option == b"NOACK":
                self.is_noack = True
            elif option == b"CLAIM" and following:
                self._read_idle_time(following[0])
                index += 1
            else:
                raise CommandError(errors.SYNTAX)
            index += 1
        if not self.streams:
            raise CommandError(errors.SYNTAX)
        if is_group and self.group is None:
            raise CommandError(errors.MISSING_GROUP)

    def _read_streams(self, args: Request, *, is_group: bool) -> None:
        """Parse the keys and ids that follow STREAMS."""
        if len(args) % 2:
            is_quoted = self.command_level >= QUOTED_XREAD_ERRORS_LEVEL
            raise CommandError(errors.unbalanced_streams(is_group=is_group, is_quoted=is_quoted))
        stream_count = len(args) // 2
        self.streams = tuple(zip(args[:stream_count], args[stream_count:], strict=True))

    def _read_idle_time(self, text: bytes) -> None:
        """Parse the min-idle-time of the CLAIM option."""
        self.claim_min_idle_ms = required(parse_integer(text), errors.MIN_IDLE_TIME_NOT_AN_INTEGER)
        if self.claim_min_idle_ms < 0:
            raise CommandError(errors.NEGATIVE_MIN_IDLE_TIME)

    def _read_number(self, option: bytes, text: bytes) -> None:
        """Parse the value of COUNT or BLOCK."""
        if option == b"COUNT":
            count = read_integer(text)
            self.count = count if count > 0 else None
            return
        self.block_ms = required(parse_integer(text), errors.TIMEOUT_NOT_AN_INTEGER)
        if self.block_ms < 0:
            raise CommandError(errors.NEGATIVE_TIMEOUT)
