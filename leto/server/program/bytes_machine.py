"""The adapter between the log and a program's `StateMachine`, whose commands are bytes.

A request with one argument is a command of the program. Requests with more arguments belong to
`consistency_check`. A snapshot is the machine's complete state, split into chunks. If a command
raises, it is rolled back (`rollback`) and the error becomes its reply.

Invariants:
    1. A snapshot holds the state at the time of the call, however late its chunks are read.
    2. A restore replaces the old state only after the last chunk has arrived.
    3. A snapshot is never empty, even if the state is. An empty snapshot would have no file
       (`leto.wal.snapshots.has_file`), and would not be restored.
"""

from collections.abc import Iterator
from typing import Final

from leto.levels import COMPARE_LEVEL
from leto.machine import StateMachine
from leto.resp import ErrorReply, Reply, Request
from leto.server.program.base_machine import ProgramMachine
from leto.server.program.consistency_check import COMPARE, DIFFER
from leto.server.program.failures import RAISED_PREFIX
from leto.server.program.rollback import RollbackApplier, describe_error

SNAPSHOT_FORMAT: Final = b"\x01"
"""The format byte that precedes the state in a snapshot."""


class ObjectMachine(ProgramMachine):
    """An adapter that lets a `Server` replicate a program's `StateMachine`.

    Args:
        machine: The program's state machine.
        undoes_errors: If true, a command that raises is rolled back and gets an error reply.
            Otherwise the exception propagates and stops the node.
    """

    summary = "a machine of bytes"

    def __init__(self, machine: StateMachine, *, undoes_errors: bool = True) -> None:
        """Wrap `machine`, starting at command level 1, which every release can apply."""
        super().__init__(command_level=1)
        self._machine = machine
        self._rollback = RollbackApplier(machine) if undoes_errors else None
        self._restore_chunks: list[bytes] = []

    def advance_time(self, stamp_ms: int) -> None:
        """Record the log time, which the program's state machine does not see."""
        self.stamp_ms = max(self.stamp_ms, stamp_ms)

    def begin(self, request: Request, stamp_ms: int) -> Reply:
        """Apply a command of the program or of the consistency check, and return its reply.

        COMPARE and DIFFER are Leto's own commands, with which the nodes compare checksums of their
        results. Applying one shows that all nodes have `COMPARE_LEVEL`. Any other request is a
        command of the program, whose result or exception is added to the checksum.
        """
        self.advance_time(stamp_ms)
        if request[0] in (COMPARE, DIFFER) and len(request) > 1:
            self.result_checksum.apply(request)
            self.command_level = COMPARE_LEVEL
            return b""
        (command,) = request
        raised: list[Exception] = []
        if self._rollback is None:
            result: bytes | None = self._machine.apply(command)
        else:
            result = self._rollback.apply(command, raised.append)
        if result is None:
            self.result_checksum.add_error(raised[0])
            return ErrorReply(f"{RAISED_PREFIX}{describe_error(raised[0])}")
        self.result_checksum.add(result)
        return result

    def snapshot(self, chunk_bytes: int) -> Iterator[bytes]:
        """Serialize the state now, and return an iterator over its chunks."""
        content = self._machine.snapshot()  # eagerly, because the chunks may be read later
        if self._rollback is not None:
            self._rollback.set_checkpoint(content)
        content = SNAPSHOT_FORMAT + content
        return (
            content[offset : offset + chunk_bytes] for offset in range(0, len(content), chunk_bytes)
        )

    def begin_restore(self) -> None:
        """Start receiving a snapshot: discard the chunks of any earlier, unfinished restore."""
        self._restore_chunks.clear()

    def restore_chunk(self, chunk: bytes) -> None:
        """Buffer the next chunk of a snapshot until `finish_restore`."""
        self._restore_chunks.append(chunk)

    def finish_restore(self) -> None:
        """Join the received chunks, and restore the program's state machine from them."""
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
