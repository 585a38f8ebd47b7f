"""The public interface of a state machine that keeps its state in its own files."""

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Protocol, runtime_checkable


@runtime_checkable
class DiskMachine(Protocol):
    """A state machine on disk, whose state may be much larger than memory.

    Besides its data, the machine stores Leto's *notes*: a small table from bytes to bytes, which
    holds the applied index and the results of recent calls. Each command takes effect exactly once,
    also across a power loss, if `commit` is atomic and `sync` is durable.

    `sync`, `install` and the function from `freeze` run in a background thread, one at a time. The
    other methods run in the node's event loop, and must be quick. Commands are applied during a
    sync or a copy, but not during `install`.

    An exception from any method stops the node. So return a command's own errors in its result, and
    raise only for a fault of this host, such as a full disk.
    """

    def open(self, directory: Path) -> Mapping[bytes, bytes]:
        """Open the machine's files, or create them if there are none.

        Args:
            directory: An existing directory for the machine alone.

        Returns:
            All notes as of the last commit; none for a new machine.
        """
        ...

    def apply(self, command: bytes, now_ms: int) -> bytes:
        """Execute a command deterministically, in a transaction that the next `commit` ends.

        Args:
            command: The bytes that were proposed.
            now_ms: The log's time in Unix milliseconds, which is the same on all nodes.

        Returns:
            The result for the caller, which must be the same on all nodes.
        """
        ...

    def commit(self, notes: Mapping[bytes, bytes | None]) -> None:
        """Commit the commands since the last commit, if any, and the changed notes, atomically.

        The commit need not be durable. A power loss may undo the latest commits, but only whole
        ones, and none that precedes a surviving one.

        Args:
            notes: The notes to store. A value of None deletes its key.
        """
        ...

    def sync(self) -> None:
        """Make all earlier commits durable. Leto then deletes their entries from the log."""
        ...

    def freeze(self) -> Callable[[Path], None]:
        """Capture the state as of the last commit. This is never called inside a transaction.

        Returns:
            A function that writes that state, with its notes, to one new file. It need not sync.
        """
        ...

    def install(self, file: Path) -> Mapping[bytes, bytes]:
        """Replace the state durably with the one in a file: all or nothing, even in a power loss.

        Args:
            file: A file from `freeze`, on any node, or the `initial` file of `replicate`. It must
                be left as it is.

        Returns:
            All notes in the new state; there may be none in an `initial` file.
        """
        ...

    def close(self) -> None:
        """Discard an open transaction, and close the files. In a repair, `open` follows."""
        ...
