"""The replay of committed entries on a key-value store, and the moment at which a restore ends.

The time of an entry is the cluster's Unix time: its timestamp plus the correction that the log has
set (`leto.server.log.log_clock`). It does not depend on the clock of the node that has archived it.
"""

from collections.abc import Iterable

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


def replay(machine: KeyValueMachine, applied_index: Index, entries: Iterable[Entry]) -> None:
    """Apply the entries after `applied_index`, up to any gap; repeated ones are skipped.

    Raises:
        CannotApply: The machine has raised an exception.
    """
    for entry in entries:
        if entry.id.index > applied_index + 1:
            return
        if entry.id.index == applied_index + 1:
            applied_index += 1
            if isinstance(entry.payload, Command):
                _apply_command(machine, applied_index, entry.payload.data)


def correction_after(entry: Entry, correction_ms: int) -> int:
    """Return the offset from timestamps to Unix time after `entry`, given the one before it.

    The offset changes only if the entry has a `CLOCK` control command, whose last argument is the
    new offset in milliseconds.
    """
    if not isinstance(entry.payload, Command):
        return correction_ms
    clock_requests = find_requests(entry.payload.data, control_command(CLOCK))
    return int(clock_requests[-1][-1]) if clock_requests else correction_ms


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
