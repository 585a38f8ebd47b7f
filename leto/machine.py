"""The interface of a replicated state machine.

The Raft core (`leto.raft`) never calls a state machine: it only returns committed entries to its
driver. Drivers, client sessions and the simulator use the protocols defined here.
"""

from typing import Protocol, runtime_checkable


class SnapshotUnreadable(ValueError):
    """An error from `restore`: the snapshot is invalid, incomplete or of another version."""


class StateMachine(Protocol):
    """The application state that Raft replicates.

    Every node applies the same commands in the same order, and must reach the same state. An
    implementation must therefore be deterministic: no clocks, no random numbers, no iteration over
    sets.
    """

    def apply(self, command: bytes) -> bytes:
        """Execute a committed command.

        Report an invalid command in the result. Do not raise an exception for bytes that a client
        can send.

        Args:
            command: The bytes that were proposed.

        Returns:
            The result for the client that proposed the command.
        """
        ...

    def snapshot(self) -> bytes:
        """Serialize the current state.

        Returns:
            Bytes that `restore` accepts. Equal states should produce equal bytes, because the
            simulator compares them. If they cannot, define `state_digest() -> bytes`, which the
            simulator then compares instead.
        """
        ...

    def restore(self, content: bytes) -> None:
        """Replace the current state with the state in a snapshot.

        Args:
            content: Bytes that `snapshot` returned, on this node or on another.

        Raises:
            SnapshotUnreadable: `content` is not a complete snapshot of a supported version.
        """
        ...


@runtime_checkable
class UndoingMachine(StateMachine, Protocol):
    """A state machine that can roll back a command that raised an exception.

    A machine without `undo` is restored from a copy instead, which takes time proportional to the
    size of its state.
    """

    def undo(self) -> None:
        """Roll back the changes of the last call to `apply`, which raised an exception."""
        ...
