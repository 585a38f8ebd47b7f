"""A program's own state machine that works with bytes, for the log.

Responsible for the format. A request with one word is a command; requests with several words are those of `comparison`. A
snapshot is the whole content, cut into pieces. If a command raises, the error is its answer (`undoing`).

Invariants:
    1. A snapshot is the content at the moment of the call, whenever its pieces are read.
    2. A restore replaces the old content when the last piece has come, and not before.
    3. A snapshot is never empty, even if the content is: a snapshot without bytes has no file
       (`leto.wal.snapshots.has_file`), and would not be restored.
"""

from collections.abc import Iterator
from typing import Final

from leto.machine import StateMachine
from leto.resp import ErrorReply, Reply, Request
from leto.server.program.base_machine import ProgramMachine
from leto.server.program.consistency_check import COMPARE, COMPARE_LEVEL, DIFFER
from leto.server.program.failures import RAISED_PREFIX
from leto.server.program.rollback import RollbackApplier, describe_error

SNAPSHOT_FORMAT: Final = b"\x01"
"""The first byte of a snapshot, before the content."""


class ObjectMachine(ProgramMachine):
    """Lets the log use a program's `StateMachine`."""

    def __init__(self, machine: StateMachine, *, undoes_errors: bool = True) -> None:
        super().__init__(command_level=1)
        self._machine = machine
        self._rollback = RollbackApplier(machine) if undoes_errors else None
        self._restore_chunks: list[bytes] = []

    def advance_time(self, stamp_ms: int) -> None:
        """Note the time; the program's machine does not see it."""
        self.stamp_ms = max(self.stamp_ms, stamp_ms)

    def begin(self, request: Request, stamp_ms: int) -> Reply:
        """Execute a command, or a word of `comparison`."""
        self.advance_time(stamp_ms)
        if request[0] in (COMPARE, DIFFER) and len(request) > 1:
            self.result_checksum.apply(request)
            self.command_level = COMPARE_LEVEL
            return b""
        (command,) = request
        failures: list[Exception] = []
        if self._rollback is None:
            result: bytes | None = self._machine.apply(command)
        else:
            result = self._rollback.apply(command, failures.append)
        if result is None:
            self.result_checksum.add_error(failures[0])
            return ErrorReply(f"{RAISED_PREFIX}{describe_error(failures[0])}")
        self.result_checksum.add(result)
        return result

    def snapshot(self, chunk_bytes: int) -> Iterator[bytes]:
        """Freeze the content now, and yield it in pieces."""
        content = self._machine.snapshot()  # now: the pieces may be asked for later
        if self._rollback is not None:
            self._rollback.set_checkpoint(content)
        content = SNAPSHOT_FORMAT + content
        return (content[at : at + chunk_bytes] for at in range(0, len(content), chunk_bytes))

    def begin_restore(self) -> None:
        self._restore_chunks.clear()

    def restore_chunk(self, chunk: bytes) -> None:
        self._restore_chunks.append(chunk)

    def finish_restore(self) -> None:
        """Replace the machine's content by that of the pieces."""
        content = b"".join(self._restore_chunks)
        self._restore_chunks.clear()
        assert content.startswith(SNAPSHOT_FORMAT), (
            "a snapshot was written by another version of Leto"
        )
        content = content.removeprefix(SNAPSHOT_FORMAT)
        self._machine.restore(content)
        self.result_checksum.reset()
        if self._rollback is not None:
            self._rollback.set_checkpoint(content)
