"""Hash slots, as Redis Cluster defines them: each key belongs to one of 16,384 slots.

Responsible for the slot of a key, and for the slot of a request, which may have no key, or keys of several slots.
"""

from binascii import crc_hqx
from collections.abc import Iterable
from typing import Final

from leto.kv.commands.key_specs import keys_with_access
from leto.kv.commands.table import Command, command_for
from leto.kv.requests.classify import session_inner_request, session_routing_key
from leto.kv.requests.envelope import WATCH, unwrap_envelope
from leto.kv.requests.transactions import TRANSACTION, decode_request_chunks, decode_requests
from leto.resp import Request
from leto.steps import Steps

SLOT_COUNT: Final = 16_384
NO_SLOT: Final = -1
"""The slot of a request without keys."""

SEVERAL_SLOTS: Final = -2
"""The slot of a request whose keys belong to more than one slot."""

_SESSION_BITS: Final = 39  # all ids fit into the doubles of JavaScript and Lua
_BRACE: Final = ord("{")
_SORT_COMMANDS: Final = frozenset({"sort", "sort_ro"})
_SORT_PATTERN_OPTIONS: Final = frozenset({b"BY", b"GET"})


def slot_of(key: bytes) -> int:
    """The slot of a key: that of its hash tag, if it has one."""
    return crc_hqx(_hash_tag_of(key) or key if _BRACE in key else key, 0) & (SLOT_COUNT - 1)


def _hash_tag_of(key: bytes) -> bytes:
    """The text between the first `{` and the next `}`; empty if there is none."""
    start = key.find(b"{") + 1
    end = key.find(b"}", start)
    return key[start:end] if 0 < start < end else b""


def first_session_id(first_slot: int) -> int:
    """The id from which a group numbers its sessions. No other group has this first slot, so no two give out the same id."""
    return first_slot << _SESSION_BITS


def shard_first_slot_of_session(session_id: int) -> int:
    """The first slot of the group that has opened a session."""
    return session_id >> _SESSION_BITS


def format_slot_range(slots: range) -> str:
    """Slots as operators read them, such as `0-8191`; empty if there are none."""
    return f"{slots[0]}-{slots[-1]}" if slots else ""


def has_one_key(command: Command) -> bool:
    """Whether the word after the command's name is always its only key."""
    return command.last_key == 1 and "movablekeys" not in command.flags


def slot_of_request(request: Request) -> int:
    """The slot of a request's keys, `NO_SLOT`, or `SEVERAL_SLOTS`. For transactions, see `slot_of_transaction`."""
    command = command_for(request)
    if isinstance(command, Command) and has_one_key(command):  # as most requests do
        return slot_of(request[1])
    inner = unwrap_envelope(request)
    if inner is not request:
        return slot_of_request(inner)
    if request[0] == WATCH:
        return common_slot(map(slot_of, request[1:]))
    return _slot_of_keys(command, request) if isinstance(command, Command) else NO_SLOT


def slot_of_first_key(request: Request) -> int:
    """The slot of a request's first key, for `MOVED` to the leader; 0 for requests without keys."""
    request = unwrap_envelope(request)
    command = command_for(request)
    if isinstance(command, Command) and command.name == "session":
        performed = session_inner_request(request)
        return slot_of_first_key(performed) if performed else max(slot_of_request(request), 0)
    if request[0] == TRANSACTION:
        slots = (slot for slot in map(slot_of_request, decode_requests(request[2])) if slot >= 0)
        return next(slots, 0)
    keys = keys_with_access(command, request) if isinstance(command, Command) else None
    return slot_of(keys[0][0]) if keys else 0


def _slot_of_keys(command: Command, request: Request) -> int:
    if command.name == "session":
        return _slot_of_session(request)
    if command.group == "pubsub":
        return NO_SLOT  # messages reach all groups, also those of shard channels
    if command.subcommands or "movablekeys" in command.flags:
        is_complete = command.subcommand_of(request).accepts_arg_count(len(request))
        found = keys_with_access(command, request) if is_complete else None
        slots = [slot_of(key) for key, _ in found or ()]
        return common_slot(
            slots + _slots_of_patterns(request) if command.name in _SORT_COMMANDS else slots
        )
    return common_slot(map(slot_of, command.keys_of(request)))


def _slot_of_session(request: Request) -> int:
    """The slot of the command that a session performs, or of the key that SESSION REGISTER or CLOSE names."""
    if request[1].upper() == b"PERFORM":
        performed = session_inner_request(request)
        command = command_for(performed) if performed else None
        is_valid = isinstance(command, Command) and command.name != "session"
        return slot_of_request(performed) if is_valid else NO_SLOT
    key = session_routing_key(request)
    return NO_SLOT if key is None else slot_of(key)


def _slots_of_patterns(request: Request) -> list[int]:
    """The slots of the keys that SORT finds by patterns. Only a hash tag before the star keeps them in one slot."""
    slots: list[int] = []
    for at in range(3, len(request)):
        before, star, _ = request[at].partition(b"*")
        if star and request[at - 1].upper() in _SORT_PATTERN_OPTIONS:
            slots.append(slot_of(before) if _hash_tag_of(before) else SEVERAL_SLOTS)
    return slots


def slot_of_transaction(watched: bytes, requests: bytes) -> Steps[int]:
    """The slot of a transaction's commands and watched keys, from the arguments of TRANSACTION."""
    slot = NO_SLOT
    for number, tokens in enumerate(decode_request_chunks(watched)):
        if number:
            yield
        slot = common_slot([slot, *[slot_of(key) for _, key, _ in tokens]])
    for number, part in enumerate(decode_request_chunks(requests)):
        if number:
            yield
        slot = common_slot([slot, *map(slot_of_request, part)])
    return slot


def common_slot(slots: Iterable[int]) -> int:
    """The slot of something whose parts have these slots."""
    common = NO_SLOT
    for slot in slots:
        if common == NO_SLOT:
            common = slot
        elif slot not in (common, NO_SLOT):
            return SEVERAL_SLOTS
    return common
