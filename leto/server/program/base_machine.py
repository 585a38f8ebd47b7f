"""The base class for the state machines of embedding programs.
The *command level* is the version of the log entries' behaviour, which only rises.

It implements the parts of `leto.server.log.machine.LoggedMachine` that such machines do not need:
clients do not read them, nothing in them expires, and their memory use is unknown.
"""

from typing import TYPE_CHECKING, NoReturn

from leto.levels import PROGRAMS_LEVEL
from leto.resp import Request
from leto.server.program.consistency_check import ResultChecksum

if TYPE_CHECKING:
    from leto.raft.types import Index


class ProgramMachine:
    """The defaults that all state machines of embedding programs share."""

    summary = "an object of a program"
    memory_bytes = 0
    tickets_level = 3  # older releases cannot skip a ticket in a program's log
    newest_level = PROGRAMS_LEVEL
    upgrades_itself = False
    supports_levels = False
    correction_ms = 0
    keeps_unix_time = False
    next_expiry_ms: int | None = None
    needs_preparation = False

    def __init__(self, command_level: int) -> None:
        """Start at the given command level, with a log time of 0 and an empty result checksum."""
        self.command_level = command_level
        self.stamp_ms = 0
        self.result_checksum = ResultChecksum()

    def begin_entry(self, index: "Index") -> None:
        """Do nothing: a program's state machine does not use the log index."""

    def prepare(self, _stamp_ms: int, _bytes_max: int) -> NoReturn:
        """Fail, because a program's commands never need preparation.

        *Preparation* is the execution of a Lua script on the leader before it is proposed.
        """
        raise AssertionError("a program has no scripts to prepare")

    def begin_read(self, request: Request, _unix_ms: int) -> NoReturn:
        """Fail, because a program reads its object directly and not through requests."""
        raise AssertionError(f"no client reads a program's machine: {request!r}")

    begin_stale_read = begin_read

    def read_must_wait(self, _request: Request, _unix_ms: int) -> bool:
        """Return False, because nothing expires in a program's state machine."""
        return False
