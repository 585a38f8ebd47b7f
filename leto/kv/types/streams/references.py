"""XDELEX, XACKDEL, and the policies for deleting entries that consumer groups still refer to.

XADD and XTRIM accept the same three policies. A group refers to an entry while the entry is pending
in that group. For ACKED, an entry that a group has not yet read also counts as referenced.
"""

from collections.abc import Callable
from typing import Final

from leto.kv import errors
from leto.kv.commands.options import read_integer_in_range
from leto.kv.commands.table import CommandGroup
from leto.kv.errors import CommandError
from leto.kv.storage.keyspace import Keyspace
from leto.kv.types.streams.records import FIRST_ID, ID_BYTES, StreamId, next_id, read_id
from leto.kv.types.streams.value import Stream
from leto.resp import Reply, Request
from leto.steps import ELEMENTS_PER_STEP, Incremental, Steps, run_or_defer

command = CommandGroup("stream", level=4)

KEEPREF: Final = b"KEEPREF"  # delete the entry, and keep its references
DELREF: Final = b"DELREF"  # delete the entry and its references
ACKED: Final = b"ACKED"  # delete the entry only if it has no references
POLICIES: Final = (KEEPREF, DELREF, ACKED)

_WORK_PER_LOOKUP: Final = 50

_NOT_FOUND: Final = -1
_DELETED: Final = 1
_STILL_REFERENCED: Final = 2


def trim_by_policy(
    keyspace: Keyspace, stream: Stream, policy: bytes, count: int, end_id: StreamId
) -> Steps[int]:
    """Delete up to `count` of the oldest entries before `end_id`, as far as `policy` allows.

    Return the number of deleted entries. Each entry needs a lookup in the stream and in each group.
    """
    if policy == ACKED:  # the entries that a group has not read need not be examined
        end_id = min([end_id, *[next_id(group.last_id) for group in stream.groups.values()]])
    max_deleted_id, first_id = stream.max_deleted_id, FIRST_ID
    lookups_per_entry = 1 + len(stream.groups)
    deleted_count = lookups_since_pause = 0
    while deleted_count < count:
        record = next(stream.entries.between(first_id, end_id), None)
        if record is None:
            break
        stream_id = record[:ID_BYTES]
        if _delete(stream, stream_id, policy) == _DELETED:
            deleted_count += 1
        first_id = next_id(stream_id)
        keyspace.charge_work(_WORK_PER_LOOKUP * lookups_per_entry)
        lookups_since_pause += lookups_per_entry
        if lookups_since_pause >= ELEMENTS_PER_STEP:
            lookups_since_pause = 0
            yield
    # Trimming does not count as a deletion that leaves a gap.
    stream.max_deleted_id = max_deleted_id
    return deleted_count


def _is_referenced(stream: Stream, stream_id: StreamId) -> bool:
    """Return whether any consumer group has not yet read or not yet acknowledged the entry."""
    return any(
        stream_id > group.last_id or group.pending.get(stream_id) is not None
        for group in stream.groups.values()
    )


def _delete(stream: Stream, stream_id: StreamId, policy: bytes) -> int:
    """Delete an entry according to `policy`, and return XDELEX's result code for it.

    KEEPREF leaves the entry in the groups' pending lists, and DELREF removes it from them. ACKED
    deletes it only if every group has read and acknowledged it.
    """
    if policy == ACKED and _is_referenced(stream, stream_id):
        return _STILL_REFERENCED
    if policy == DELREF:  # remove the references even if the entry is already deleted
        for group_name, group in stream.groups.items():
            if group.pending.get(stream_id) is not None:
                stream.acknowledge(stream.writable_group(group_name), stream_id)
    return _DELETED if stream.remove(stream_id) else _NOT_FOUND


@command(
    "XDELEX key [KEEPREF | DELREF | ACKED] IDS numids id ...",
    "write fast; delete; 8.2.0",
    "Delete entries, and optionally their references in consumer groups",
)
def xdelex(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    return _delete_each(keyspace, arguments[1], None, arguments[2:], _delete)


@command(
    "XACKDEL key group [KEEPREF | DELREF | ACKED] IDS numids id ...",
    "write fast; delete; 8.2.0",
    "Acknowledge and delete entries",
)
def xackdel(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    """Acknowledge entries in one group, delete them as the policy allows, and return their codes.

    A code is -1 if the entry was not pending, 1 if it is deleted, and 2 if another group still
    refers to it. `abs` turns the -1 of an entry that was deleted earlier into 1.
    """
    group_name = arguments[2]

    def acknowledge_and_delete(stream: Stream, stream_id: StreamId, policy: bytes) -> int:
        if not stream.acknowledge(stream.writable_group(group_name), stream_id):
            return _NOT_FOUND
        # An entry that was already deleted also counts as deleted.
        return abs(_delete(stream, stream_id, policy))

    return _delete_each(keyspace, arguments[1], group_name, arguments[3:], acknowledge_and_delete)


def _delete_each(
    keyspace: Keyspace,
    key: bytes,
    group_name: bytes | None,
    args: Request,
    delete: Callable[[Stream, StreamId, bytes], int],
) -> Reply | Incremental[Reply]:
    """Parse `[policy] IDS numids id ...`, call `delete` for each id, and return the result codes.

    Every code is -1 if the stream does not exist, or if `group_name` is given and that group does
    not exist.
    """
    stream = keyspace.get_collection(key, Stream)
    id_texts: Request = ()
    policy, has_policy, index = KEEPREF, False, 0
    while index < len(args):
        option = args[index].upper()
        if option in POLICIES and not has_policy:
            policy, has_policy = option, True
            index += 1
            continue
        if option != b"IDS" or id_texts:
            return errors.SYNTAX
        id_texts = _read_ids(args[index + 1 :])
        index += 2 + len(id_texts)
    if not id_texts:
        return errors.SYNTAX
    if stream is None or (group_name is not None and group_name not in stream.groups):
        return (_NOT_FOUND,) * len(id_texts)
    ids = [read_id(text) for text in id_texts]
    writable_stream = keyspace.get_for_update(key, Stream)

    def delete_all() -> Steps[Reply]:
        replies: list[Reply] = []
        for done_count, stream_id in enumerate(ids, 1):
            replies.append(delete(writable_stream, stream_id, policy))
            if done_count % ELEMENTS_PER_STEP == 0:
                yield
        if policy == DELREF or any(reply != _NOT_FOUND for reply in replies):
            keyspace.save_collection(key, writable_stream)
        return tuple(replies)

    return run_or_defer(delete_all(), len(ids))


def _read_ids(args: Request) -> Request:
    """Parse `numids id ...` at the start of `args`, and return the ids as text."""
    count = read_integer_in_range(args[0] if args else b"", 1, errors.ID_COUNT_NOT_POSITIVE)
    if count > len(args) - 1:
        raise CommandError(errors.WRONG_ID_COUNT)
    return args[1 : 1 + count]
