"""The replay of committed entries on a key-value store, up to a time or an index.

The time of an entry is the cluster's Unix time: its timestamp plus the correction that the log has
set (`leto.server.log.log_clock`). It does not depend on the clock of the node that has archived it.
"""

from collections.abc import Iterable
from enum import Enum, auto

import attrs

from leto.control_commands import CLOCK, control_command
from leto.kv import KeyValueMachine
from leto.raft.entries import Command, Entry
from leto.raft.types import Index
from leto.server.log.entries import decode_entry_requests, decode_stamp, find_requests
from leto.server.log.machine import CannotApply
from leto.steps import run_to_end


@attrs.frozen(kw_only=True)
class Cutoff:
    """The first index, or the first Unix time, that a restore leaves out. None means no limit."""

    index: Index | None = None
    unix_ms: int | None = None

    @property
    def is_set(self) -> bool:
        """True if there is a limit."""
        return self.index is not None or self.unix_ms is not None

    def admits(self, index: Index, unix_ms: int) -> bool:
        """Return whether an entry or a state with this index and time lies before the cutoff."""
        is_index_before = self.index is None or index < self.index
        return is_index_before and (self.unix_ms is None or unix_ms < self.unix_ms)


class ReplayEnd(Enum):
    """The reason why a replay has ended."""

    CUTOFF = auto()
    END_OF_LOG = auto()
    GAP = auto()


def replay(
    machine: KeyValueMachine, applied_index: Index, entries: Iterable[Entry], cutoff: Cutoff
) -> tuple[Index, ReplayEnd]:
    """Apply the entries after `applied_index` and before `cutoff`; repeated ones are skipped.

    Return the index of the last applied entry, and why no more were applied.

    Raises:
        CannotApply: The machine has raised an exception.
    """
    end_reason = ReplayEnd.END_OF_LOG
    for entry in entries:
        index = entry.id.index
        if index <= applied_index:
            continue
        if index > applied_index + 1:
            end_reason = ReplayEnd.GAP
            break
        if not cutoff.admits(index, _unix_ms_of(entry, machine)):
            return applied_index, ReplayEnd.CUTOFF
        if isinstance(entry.payload, Command):
            _apply_command(machine, index, entry.payload.data)
        applied_index = index
    return applied_index, ReplayEnd.CUTOFF if cutoff.index == applied_index + 1 else end_reason


def correction_after(entry: Entry, correction_ms: int) -> int:
    """Return the offset from timestamps to Unix time after `entry`, given the one before it.

    The offset changes only if the entry has a `CLOCK` control command, whose last argument is the
    new offset in milliseconds.
    """
    if not isinstance(entry.payload, Command):
        return correction_ms
    clock_requests = find_requests(entry.payload.data, control_command(CLOCK))
    return int(clock_requests[-1][-1]) if clock_requests else correction_ms


def _unix_ms_of(entry: Entry, machine: KeyValueMachine) -> int:
    """Return the Unix time of the entry that `machine` applies next.

    A command has a timestamp, which `correction_ms` converts to Unix time. Any other entry gets the
    machine's current time.
    """
    if isinstance(entry.payload, Command):
        return decode_stamp(entry.payload.data) + machine.correction_ms
    return machine.unix_ms


def _apply_command(machine: KeyValueMachine, index: Index, entry_data: bytes) -> None:
    """Advance the machine's time and execute an entry's requests, as a follower does."""
    try:
        stamp_ms = decode_stamp(entry_data)
        machine.begin_entry(index)
        run_to_end(machine.advance_time(stamp_ms))
        for request in decode_entry_requests(entry_data):
            machine.apply(request, stamp_ms)
    except Exception as error:
        raise CannotApply(index, error) from error
