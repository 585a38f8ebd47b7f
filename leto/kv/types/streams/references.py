"""What becomes of a group's references to entries that are deleted: XDELEX and XACKDEL.

Responsible for the three policies that XADD and XTRIM know, too. A group refers to an entry that one of its
consumers has not acknowledged; with ACKED, an entry that a group has yet to read counts as one, too.
"""

from collections.abc import Callable
from typing import Final

from leto.kv import errors
from leto.kv.commands.options import read_count
from leto.kv.commands.table import CommandGroup
from leto.kv.errors import CommandError
from leto.kv.storage.keyspace import Keyspace
from leto.kv.types.streams.records import ID_BYTES, StreamId, read_id
from leto.kv.types.streams.value import Stream
from leto.resp import Reply, Request
from leto.steps import ELEMENTS_PER_STEP, Incremental, Steps, run_or_defer

command = CommandGroup("stream", level=4)

KEEPREF: Final = b"KEEPREF"  # references stay
DELREF: Final = b"DELREF"  # they are deleted with the entry
ACKED: Final = b"ACKED"  # an entry that has references stays
POLICIES: Final = (KEEPREF, DELREF, ACKED)

_NOT_FOUND: Final = -1
_DELETED: Final = 1
_STILL_REFERENCED: Final = 2


def trim_by_policy(stream: Stream, policy: bytes, count: int, end_id: StreamId) -> int:
    """Delete up to `count` of the entries before `end_id`, the first ones; return how many."""
    chosen: list[StreamId] = []
    for record in stream.entries:
        stream_id = record[:ID_BYTES]
        if len(chosen) == count or stream_id >= end_id:
            break
        if policy == DELREF or not _is_referenced(stream, stream_id):
            chosen.append(stream_id)
    max_deleted_id = stream.max_deleted_id
    for stream_id in chosen:
        _delete(stream, stream_id, policy)
    stream.max_deleted_id = max_deleted_id  # trimming leaves no gap that would have to be known
    return len(chosen)


def _is_referenced(stream: Stream, stream_id: StreamId) -> bool:
    return any(
        stream_id > group.last_id or group.pending.get(stream_id) is not None
        for group in stream.groups.values()
    )


def _delete(stream: Stream, stream_id: StreamId, policy: bytes) -> int:
    """Delete an entry as the policy says; return what XDELEX answers."""
    if policy == ACKED and _is_referenced(stream, stream_id):
        return _STILL_REFERENCED
    if policy == DELREF:  # also if the entry was deleted before
        for group in stream.groups.values():
            stream.acknowledge(group, stream_id)
    return _DELETED if stream.remove(stream_id) else _NOT_FOUND


@command(
    "XDELEX key [KEEPREF | DELREF | ACKED] IDS numids id ...",
    "write fast; delete; 8.2.0",
    "Delete entries and, if wanted, what groups know of the entries",
)
def xdelex(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    return _delete_each(keyspace, arguments[1], None, arguments[2:], _delete)


@command(
    "XACKDEL key group [KEEPREF | DELREF | ACKED] IDS numids id ...",
    "write fast; delete; 8.2.0",
    "Acknowledge entries and delete the entries",
)
def xackdel(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    name = arguments[2]

    def acknowledge_and_delete(stream: Stream, stream_id: StreamId, policy: bytes) -> int:
        if not stream.acknowledge(stream.groups[name], stream_id):
            return _NOT_FOUND
        return abs(_delete(stream, stream_id, policy))  # perhaps it was deleted before

    return _delete_each(keyspace, arguments[1], name, arguments[3:], acknowledge_and_delete)


def _delete_each(
    keyspace: Keyspace,
    key: bytes,
    group: bytes | None,  # which has to be there, if any
    words: Request,
    delete: Callable[[Stream, StreamId, bytes], int],
) -> Reply | Incremental[Reply]:
    """Delete the entries whose ids are behind IDS; answer for each."""
    stream = keyspace.get_collection(key, Stream)
    texts: Request = ()
    policy, has_policy, at = KEEPREF, False, 0
    while at < len(words):
        word = words[at].upper()
        if word in POLICIES and not has_policy:
            policy, has_policy = word, True
            at += 1
            continue
        if word != b"IDS" or texts:
            return errors.SYNTAX
        texts = _read_ids(words[at + 1 :])
        at += 2 + len(texts)
    if not texts:
        return errors.SYNTAX
    if stream is None or (group is not None and group not in stream.groups):
        return (_NOT_FOUND,) * len(texts)
    ids = [read_id(text) for text in texts]
    opened = keyspace.get_for_update(key, Stream)

    def delete_all() -> Steps[Reply]:
        replies: list[Reply] = []
        for number, stream_id in enumerate(ids, 1):
            replies.append(delete(opened, stream_id, policy))
            if number % ELEMENTS_PER_STEP == 0:
                yield
        if policy == DELREF or any(reply != _NOT_FOUND for reply in replies):
            keyspace.save_collection(key, opened)
        return tuple(replies)

    return run_or_defer(delete_all(), len(ids))


def _read_ids(words: Request) -> Request:
    """Read `numids id ...`; more words may follow."""
    count = read_count(words[0] if words else b"", 1, errors.ID_COUNT_NOT_POSITIVE)
    if count > len(words) - 1:
        raise CommandError(errors.WRONG_ID_COUNT)
    return words[1 : 1 + count]
