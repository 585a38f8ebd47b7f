"""Hash slots as in Redis Cluster: each key belongs to one of 16,384 slots.

A request's slot is `NO_SLOT` if it has no keys, and `SEVERAL_SLOTS` if its keys are in different
slots.

This module computes the slot of a key and of a request.
"""

from binascii import crc_hqx
from collections.abc import Iterable
from typing import Final

from leto.kv.commands.request_keys import keys_with_access
from leto.kv.commands.table import Command, command_for
from leto.kv.requests.classify import (
    SESSION_PREFIX_LENGTH,
    is_session_perform,
    session_inner_request,
    session_routing_key,
)
from leto.kv.requests.envelope import FORWARDED, WATCH, skip_envelope, unwrap_envelope
from leto.kv.requests.transactions import TRANSACTION, decode_request_chunks, decode_requests
from leto.resp import Request, parse_integer
from leto.sessions.epochs import NUMBER_BITS
from leto.steps import Steps

SLOT_COUNT: Final = 16_384
NO_SLOT: Final = -1
"""The slot of a request without keys."""

SEVERAL_SLOTS: Final = -2
"""The slot of a request whose keys belong to more than one slot."""

_BRACE: Final = ord("{")
_SORT_COMMANDS: Final = frozenset({"sort", "sort_ro"})
_SORT_PATTERN_OPTIONS: Final = frozenset({b"BY", b"GET"})


def slot_of(key: bytes) -> int:
    """Return the hash slot of a key. If the key has a hash tag, only the tag is hashed."""
    return crc_hqx(_hash_tag_of(key) or key if _BRACE in key else key, 0) & (SLOT_COUNT - 1)


def _hash_tag_of(key: bytes) -> bytes:
    """Return the text between the first `{` and the next `}`, which is empty if there is none."""
    start = key.find(b"{") + 1
    end = key.find(b"}", start)
    return key[start:end] if 0 < start < end else b""


def first_session_id(first_slot: int) -> int:
    """Return the lowest session id of the shard whose slots start at `first_slot`.

    The slot goes in the high bits, so that the ids of different shards never collide.
    """
    return first_slot << NUMBER_BITS


def shard_first_slot_of_session(session_id: int) -> int:
    """Return the first slot of the shard that created this session."""
    return session_id >> NUMBER_BITS


def format_slot_range(slots: range) -> str:
    """Format a range of slots like `0-8191`, or as an empty string if the range is empty."""
    return f"{slots[0]}-{slots[-1]}" if slots else ""


def parse_slots(text: str) -> range | None:
    """Parse a range of slots like `0-8191`; return None if it is malformed or empty."""
    bounds = [parse_integer(part.encode()) for part in text.split("-")]
    match bounds:
        case [int(first), int(last)] if first <= last < SLOT_COUNT:
            return range(first, last + 1)
    return None


def has_one_key(command: Command) -> bool:
    """Return whether a command's first argument is always its only key."""
    return command.last_key == 1 and "movablekeys" not in command.flags


def slot_of_request(request: Request) -> int:
    """Return the slot of a request's keys, or `NO_SLOT` or `SEVERAL_SLOTS`.

    For a transaction, use `slot_of_transaction`.
    """
    command = command_for(request)
    if isinstance(command, Command) and has_one_key(command):  # the fast path for most requests
        return slot_of(request[1])
    inner = unwrap_envelope(request)
    if inner is not request:
        return slot_of_request(inner)
    if request[0] == WATCH:
        return common_slot(map(slot_of, request[1:]))
    return _slot_of_keys(command, request) if isinstance(command, Command) else NO_SLOT


def slot_of_first_key(request: Request) -> int:
    """Return the slot of a request's first key, or 0 if it has none, for a MOVED to the leader."""
    request = unwrap_envelope(request)
    command = command_for(request)
    if isinstance(command, Command) and command.name == "session":
        inner_request = session_inner_request(request)
        return (
            slot_of_first_key(inner_request) if inner_request else max(slot_of_request(request), 0)
        )
    if request[0] == TRANSACTION:
        slots = (slot for slot in map(slot_of_request, decode_requests(request[2])) if slot >= 0)
        return next(slots, 0)
    keys = keys_with_access(command, request) if isinstance(command, Command) else None
    return slot_of(keys[0][0]) if keys else 0


def first_key(request: Request) -> bytes:
    """Return the first key of a command; empty if it has none."""
    request = unwrap_envelope(request)
    command = command_for(request)
    keys = keys_with_access(command, request) if isinstance(command, Command) else None
    return keys[0][0] if keys else b""


def _slot_of_keys(command: Command, request: Request) -> int:
    """Return the common slot of all keys that a command uses, including movable keys."""
    if command.name == "session":
        return _slot_of_session(request)
    if command.group == "pubsub":
        return NO_SLOT  # messages reach all shards, even on shard channels
    if command.subcommands or "movablekeys" in command.flags:
        has_valid_arity = command.subcommand_of(request).accepts_arg_count(len(request))
        keys = keys_with_access(command, request) if has_valid_arity else None
        slot = common_slot(map(slot_of, [key for key, _ in keys or ()]))
        is_sort = command.name in _SORT_COMMANDS
        return common_slot([slot, *_slots_of_patterns(request)]) if is_sort else slot
    return common_slot(map(slot_of, command.keys_of(request)))


def _slot_of_session(request: Request) -> int:
    """Return the slot of SESSION PERFORM's inner command, or of the key in `FOR key`.

    Return `NO_SLOT` if the request has neither. A command behind FORWARDED is never executed, but
    has a slot in the entries of release 0.8: see `leto.kv.requests.classify`.
    """
    start = 0
    while (
        is_session_perform(request, start) and request[start + SESSION_PREFIX_LENGTH] == FORWARDED
    ):
        start = skip_envelope(request, start + SESSION_PREFIX_LENGTH)
    if start > 0:
        return slot_of_request(request[start:]) if start < len(request) else NO_SLOT
    if request[1].upper() == b"PERFORM":
        inner_request = session_inner_request(request)
        is_valid = bool(inner_request) and isinstance(command_for(inner_request), Command)
        return slot_of_request(inner_request) if is_valid else NO_SLOT
    key = session_routing_key(request)
    return NO_SLOT if key is None else slot_of(key)


def _slots_of_patterns(request: Request) -> list[int]:
    """Return the slot of each BY or GET pattern in a SORT request.

    A pattern gives `SEVERAL_SLOTS` unless it has a hash tag before its star.
    """
    slots: list[int] = []
    for index in range(3, len(request)):
        prefix, star, _ = request[index].partition(b"*")
        if star and request[index - 1].upper() in _SORT_PATTERN_OPTIONS:
            slots.append(slot_of(prefix) if _hash_tag_of(prefix) else SEVERAL_SLOTS)
    return slots


def slot_of_transaction(watched: bytes, requests: bytes) -> Steps[int]:
    """Compute the common slot of a transaction's encoded watched keys and commands.

    Each chunk of the input takes one step.
    """
    slot = NO_SLOT
    for chunk_index, tokens in enumerate(decode_request_chunks(watched)):
        if chunk_index:
            yield
        slot = common_slot([slot, *[slot_of(key) for _, key, _ in tokens]])
    for chunk_index, chunk in enumerate(decode_request_chunks(requests)):
        if chunk_index:
            yield
        slot = common_slot([slot, *map(slot_of_request, chunk)])
    return slot


def common_slot(slots: Iterable[int]) -> int:
    """Return the one slot that all these share, ignoring `NO_SLOT`.

    Return `SEVERAL_SLOTS` if they differ, and `NO_SLOT` if there are no real slots.
    """
    common = NO_SLOT
    for slot in slots:
        if common == NO_SLOT:
            common = slot
        elif slot not in (common, NO_SLOT):
            return SEVERAL_SLOTS
    return common
