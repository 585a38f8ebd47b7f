"""The interface through which the log uses a state machine.

Responsible for this interface, and for the error when a machine fails. `leto.kv.KeyValueMachine` implements it, and so
do the machines of programs (`leto.server.program`). The log does not know what a machine holds.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Protocol, TypeAlias

from leto.raft.errors import LetoError
from leto.raft.types import Index
from leto.resp import Reply, Request
from leto.steps import Incremental, Steps

Execute: TypeAlias = Callable[[Request, int], Reply | Incremental[Reply]]
"""Executes a request at a stamp; what takes long is left to be done in steps."""


class CannotApply(LetoError):
    """An entry of the log cannot be applied. The node ends, and would end again at each start."""

    def __init__(self, index: Index, error: Exception) -> None:
        super().__init__(
            f"entry {index} of the log cannot be applied ({type(error).__name__}: {error}). If no node"
            f" can apply it, all can pass over it: start each with -pass-over {index} (of a program:"
            f" pass_over=[{index}])"
        )


class Preparation(Protocol):
    """Prepares the requests of one entry before the leader proposes it."""

    def rewrite_requests(self, requests: Iterable[Request], /) -> Steps[list[Request]]:
        """Return what the entry holds in place of these requests."""
        ...


class LoggedMachine(Protocol):
    """A state machine that executes the requests of a log, and knows time only from the log."""

    @property
    def summary(self) -> str:
        """A description of the content in two or three words, for an operator."""
        ...

    @property
    def memory_bytes(self) -> int:
        """An estimate of the memory that the content takes; 0 if the machine does not know."""
        ...

    # --- command levels: see `leto.control_commands` -------------------------------------------------

    @property
    def command_level(self) -> int:
        """The command level that the log has reached."""
        ...

    @property
    def newest_level(self) -> int:
        """The command level at which this release uses all that it has for this machine."""
        ...

    @property
    def supports_levels(self) -> bool:
        """Whether the log may tell this machine that every node follows a command level."""
        ...

    @property
    def upgrades_itself(self) -> bool:
        """Whether the leader raises the level as soon as all members know it, without RAFT UPGRADE."""
        ...

    @property
    def tickets_level(self) -> int:
        """The command level from which on all nodes know tickets: see `leto.server.log.entries`."""
        ...

    # --- time ------------------------------------------------------------------------------

    @property
    def stamp_ms(self) -> int:
        """The log's time: the greatest stamp so far."""
        ...

    @property
    def correction_ms(self) -> int:
        """The difference between Unix time and stamps; see `leto.server.log.log_clock`."""
        ...

    @property
    def keeps_unix_time(self) -> bool:
        """Whether the content depends on Unix time, so that the log has to correct it."""
        ...

    @property
    def next_expiry_ms(self) -> int | None:
        """The Unix time at which the content changes next without a request; None if it does not."""
        ...

    def advance_time(self, stamp_ms: int, /) -> Incremental[None] | None:
        """Set the time to this stamp, perhaps in steps. Stamps never go back."""
        ...

    # --- requests ----------------------------------------------------------------------------

    @property
    def needs_preparation(self) -> bool:
        """Whether the leader calls `prepare` for entries with scripts (`PendingWrite.has_scripts`)."""
        ...

    def prepare(self, stamp_ms: int, bytes_max: int, /) -> Preparation:
        """Prepare an entry of this stamp; the result may have `bytes_max` more bytes than the requests."""
        ...

    def begin_entry(self, index: Index, /) -> None:
        """The following requests belong to this entry."""
        ...

    def begin(self, request: Request, stamp_ms: int, /) -> Reply | Incremental[Reply]:
        """Execute a committed request at the log's time. No request of a client makes this raise."""
        ...

    def begin_read(self, request: Request, unix_ms: int, /) -> Reply | Incremental[Reply]:
        """Answer a read at the reader's time."""
        ...

    def begin_stale_read(self, request: Request, unix_ms: int, /) -> Reply | Incremental[Reply]:
        """Answer a read that accepts old data: keys that have expired by that time are not shown."""
        ...

    def read_must_wait(self, request: Request, unix_ms: int, /) -> bool:
        """Whether the read concerns a key that expires by that time, and is not deleted yet."""
        ...

    # --- snapshots -----------------------------------------------------------------------------

    def snapshot(self, chunk_bytes: int, /) -> Iterator[bytes]:
        """Freeze the content now, and yield it in pieces; later changes are not in them."""
        ...

    def begin_restore(self) -> None:
        """Delete the content; the pieces of a snapshot follow."""
        ...

    def restore_chunk(self, chunk: bytes, /) -> None:
        """Take the next bytes of a snapshot. They may begin and end anywhere.

        Raises:
            SnapshotUnreadable: these are not the bytes of a snapshot.
        """
        ...

    def finish_restore(self) -> None:
        """Complete the restored content.

        Raises:
            SnapshotUnreadable: bytes are missing.
        """
        ...
