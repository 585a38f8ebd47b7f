"""The checks for a driver's mistakes, which `Node.handle` runs before it changes anything.

They cover the types of the event, and of the message, commands and changes in it, and whether the
action that the event completes is pending. The types of other fields are not checked, because every
request would pay for that. A command may be any value with a length, since a driver without a codec
need not use bytes.

Invariants:
    1. No function here changes the node's state, or the caller's event.
    2. No handler raises an error for an event that `validate` has returned.
"""

from collections.abc import Iterable, Sized
from typing import Final, cast, get_args

import attrs

from leto.raft.actions import ReadEntries
from leto.raft.configuration import ConfigurationChange
from leto.raft.entries import Entry
from leto.raft.errors import EventOutOfOrder, InvalidEvent
from leto.raft.events import (
    Applied,
    ChangeRequested,
    CommandsProposed,
    ConfigurationForced,
    EntriesRead,
    Event,
    MessageReceived,
    Proposal,
    ReadFailed,
    ReadRequested,
    SnapshotChunkRead,
    SnapshotRestored,
    SnapshotTaken,
    SplitApplied,
    TimerFired,
    Written,
)
from leto.raft.messages import Message
from leto.raft.state import State
from leto.raft.types import EntryId, Index

EXEMPT_EVENTS: Final = frozenset({Applied, ReadRequested, TimerFired, Written})
"""The frequent events that need no call of `validate`.

The handlers of `Applied` and `Written` begin by checking that the action is pending.
"""

_EVENT_TYPES: Final = frozenset(get_args(Event))
_MESSAGE_TYPES: Final = frozenset(get_args(Message))
_CHANGE_TYPES: Final[tuple[type, ...]] = get_args(ConfigurationChange)
_PROPOSAL_FIELDS: Final = ("request_id", "data", "checksum")


def validate(state: State, event: Event) -> Event:
    """Check an event, and return it. If it has a list or a generator, return a copy with a tuple.

    Raises:
        InvalidEvent: The event, or a message, command or change in it, has the wrong type.
        EventOutOfOrder: The event reports the completion of an action that is not pending.
    """
    if type(event) is MessageReceived:
        if type(event.message) not in _MESSAGE_TYPES:
            raise wrong_type("a decoded message of leto.raft.messages", event.message)
        return event
    if type(event) is CommandsProposed:
        if type(event.proposals) is not tuple:
            event = attrs.evolve(event, proposals=_to_tuple(event.proposals, "proposals"))
        for proposal in event.proposals:
            if type(proposal) is not Proposal or type(proposal.data) is not bytes:
                _check_proposal(proposal)
        return event
    return _validate_rare_event(state, event)


def wrong_type(expected: str, value: object) -> InvalidEvent:
    """Build the error for a value of the wrong type. It omits the value, which may be secret."""
    if isinstance(value, type):
        return InvalidEvent(f"expected {expected}, not the class {value.__name__}")
    return InvalidEvent(f"expected {expected}, not a value of type {type(value).__name__}")


def _validate_rare_event(state: State, event: Event) -> Event:
    if type(event) not in _EVENT_TYPES:
        raise wrong_type("an event of leto.raft.events", event)
    if isinstance(event, ChangeRequested):
        changes = _to_tuple(event.changes, "changes")
        for change in changes:
            _check_change(change)
        return attrs.evolve(event, changes=changes)
    if isinstance(event, ConfigurationForced) and event.command is not None:
        _check_command(event.command)
    if isinstance(event, SplitApplied):
        _check_command(event.first_command)
    if not state.failed:  # a failed node ignores completions
        _check_is_pending(state, event)
    return event


# --- types ----------------------------------------------------------------------------


def _to_tuple[T](items: Iterable[T], name: str) -> tuple[T, ...]:
    """Read all of `items` now, because a generator can be read only once, and may raise."""
    try:
        iterator = iter(items)
    except TypeError:
        raise wrong_type(f"a tuple of {name}", items) from None
    return tuple(iterator)


def _check_proposal(proposal: Proposal) -> None:
    for name in _PROPOSAL_FIELDS:
        if not hasattr(proposal, name):
            raise wrong_type("a Proposal", proposal)
    _check_command(proposal.data)


def _check_command(command: object) -> None:
    try:
        len(cast("Sized", command))
    except TypeError:
        raise wrong_type("bytes as a command", command) from None


def _check_change(change: object) -> None:
    if not isinstance(change, _CHANGE_TYPES):
        raise wrong_type("a change of leto.raft.configuration", change)


# --- completions ----------------------------------------------------------------------


def _check_is_pending(state: State, event: Event) -> None:
    """Raise `EventOutOfOrder` if the event completes an action that is not pending."""
    snapshots = state.snapshots
    match event:
        case SnapshotTaken(last_included=last_included):
            taking = snapshots.taking
            if taking is None or taking.last_included != last_included:
                raise EventOutOfOrder(f"no TakeSnapshot is pending for {last_included}: {taking}")
        case SnapshotRestored(last_included=last_included):
            restoring = snapshots.restoring
            if restoring is None or restoring.last_included != last_included:
                raise EventOutOfOrder(
                    f"snapshot {last_included} has no pending RestoreSnapshot: {restoring}"
                )
        case SnapshotChunkRead(transfer=transfer):
            if transfer not in snapshots.reading:
                raise EventOutOfOrder(f"no ReadSnapshotChunk is pending for transfer {transfer}")
        case EntriesRead(read=read_id, entries=entries):
            request = state.entry_reads.get(read_id)
            if request is None or not _entries_match_request(request, entries):
                raise EventOutOfOrder(
                    f"the entries in EntriesRead do not match read {read_id}, whose pending request"
                    f" is {request}"
                )
        case ReadFailed(read=read_id):
            if read_id and read_id not in snapshots.reading and read_id not in state.entry_reads:
                raise EventOutOfOrder(f"read {read_id} was not requested")
        case SplitApplied(index=index):
            _check_split(state, index)
        case _:
            pass


def _entries_match_request(request: ReadEntries, entries: tuple[Entry, ...]) -> bool:
    """Return whether `entries` is a non-empty prefix of the requested range."""
    last_index = request.first.index + len(entries) - 1
    return (
        request.first.index <= last_index <= request.last_index
        and entries[0].id == request.first
        and entries[-1].id == EntryId(request.first.term, last_index)
    )


def _check_split(state: State, index: Index) -> None:
    if not state.last_applied < index <= state.applying_index:
        raise EventOutOfOrder(
            f"SplitApplied names entry {index}, which is not in the pending Apply"
        )
    if state.node_id not in state.configurations.as_of(index).splitting:
        raise EventOutOfOrder(
            f"SplitApplied names entry {index}, but the configuration at that entry does not list"
            " this node as a splitting member"
        )
