"""The common part of the machines of programs: see `leto.server.log.machine`.

Clients do not read these machines, and time changes nothing in them. Leto does not know how much memory they take.
"""

from typing import TYPE_CHECKING, NoReturn

from leto.control_commands import PROGRAMS_LEVEL
from leto.resp import Request
from leto.server.program.consistency_check import ResultChecksum

if TYPE_CHECKING:
    from leto.raft.types import Index


class ProgramMachine:
    """The state machine of a program."""

    summary = "an object of a program"
    memory_bytes = 0
    tickets_level = 3  # older releases cannot pass over a ticket in the log of a program
    newest_level = PROGRAMS_LEVEL
    upgrades_itself = False
    supports_levels = False
    correction_ms = 0
    keeps_unix_time = False
    next_expiry_ms: int | None = None
    needs_preparation = False

    def __init__(self, command_level: int) -> None:
        self.command_level = command_level
        self.stamp_ms = 0
        self.result_checksum = ResultChecksum()

    def begin_entry(self, index: "Index") -> None:
        """A program's machine does not need the index."""

    def prepare(self, _stamp_ms: int, _bytes_max: int) -> NoReturn:
        """A program has no scripts."""
        raise AssertionError("nothing is prepared here")

    def begin_read(self, request: Request, _unix_ms: int) -> NoReturn:
        """A program reads its own object, without the log."""
        raise AssertionError(f"no client reads a program's machine: {request!r}")

    begin_stale_read = begin_read

    def read_must_wait(self, _request: Request, _unix_ms: int) -> bool:
        """Nothing is ever due here."""
        return False
