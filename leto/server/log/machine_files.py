"""The interface between the replicated log and a state machine that keeps its own files.

Such a machine commits the id of the last applied entry together with its data. So a start replays
only the entries that it lacks, and the log can be compacted after a sync, without a copy of the
data. The slow operations run in the background, one after the other, and call back during a turn of
the node. If one of them fails, the node stops.

Invariants:
    1. The machine commits after every `Apply` action, even one without commands. It would otherwise
       be behind its next checkpoint.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Final

import attrs

from leto.lineage import decode_lineage, related_cluster_ids
from leto.raft.boot import check_restored
from leto.raft.entries import SnapshotMark
from leto.raft.errors import InvalidRestored, LetoError
from leto.raft.types import EntryId
from leto.wal import Corrupt, Opened
from leto.wire import NO_CLUSTER, ClusterId

MACHINE_DIRECTORY: Final = "machine"
"""The subdirectory of the data directory that holds the machine's files."""


class CopyFailed(LetoError):
    """An error from the chunks of a backup: the state machine could not write a copy."""


class MachineFiles(ABC):
    """The base class of state machines on disk. File names refer to the node's data directory."""

    @property
    @abstractmethod
    def applied(self) -> EntryId:
        """The last entry whose changes have been committed."""

    @property
    @abstractmethod
    def cluster_id(self) -> ClusterId:
        """The cluster whose entries these are, or `NO_CLUSTER` before the first commit."""

    @property
    @abstractmethod
    def damage(self) -> str | None:
        """Why an earlier run has found the files to be wrong, or None if it has not."""

    @abstractmethod
    def prepare_to_apply(self, on_ready: Callable[[], None], /) -> bool:
        """Return whether an entry can be applied now. If not, call `on_ready` in a later turn."""

    @abstractmethod
    def measure_size(self) -> int:
        """Return the bytes that the machine's files occupy, as an estimate of a copy's size."""

    @abstractmethod
    def commit(self, applied: EntryId, cluster_id: ClusterId, /) -> None:
        """Commit the changes of the entries up to `applied` atomically, without a sync."""

    @abstractmethod
    def sync(self, on_synced: Callable[[], None], /) -> None:
        """Make all commits durable in the background, and then call `on_synced`."""

    @abstractmethod
    def write_copy(
        self,
        file: str,
        on_written: Callable[[int, int], None],
        on_failed: Callable[[str], None],
        /,
    ) -> None:
        """Freeze the state now, and write it to `file` durably.

        `on_written` receives the file's size and CRC-32. A failure, such as a full disk, leaves no
        file and does not stop the node; `on_failed` receives its reason.
        """

    @abstractmethod
    def install(
        self,
        file: str,
        snapshot: SnapshotMark,
        on_installed: Callable[[], None],
        on_damaged: Callable[[], None],
        /,
    ) -> None:
        """Verify `file` against the metadata of its snapshot, and replace the state by it."""

    @abstractmethod
    def set_aside(self, on_emptied: Callable[[], None], /) -> None:
        """Rename the files for a repair, create empty ones, and call `on_emptied`."""

    @abstractmethod
    def delete_set_aside(self) -> None:
        """Delete the files that `set_aside` has kept, if there are any."""


def as_machine_files(machine: object) -> MachineFiles | None:
    """Return a state machine as `MachineFiles`, or None if its state is in memory."""
    return machine if isinstance(machine, MachineFiles) else None


def resume_after_applied(files: MachineFiles, opened: Opened) -> Opened | Corrupt | str:
    """Return `opened`, adjusted to replay only the entries that the state machine on disk lacks.

    Return `Corrupt` if the machine's data is known to be wrong, or if its last applied entry does
    not fit the log. Return an error message if its files belong to another cluster.
    """
    # A restored snapshot names the cluster that has taken it, until the next commit.
    snapshot = opened.restored.snapshot
    is_just_installed = (
        snapshot is not None
        and snapshot.size_bytes > 0
        and files.applied == snapshot.last_included
        and files.cluster_id in related_cluster_ids(decode_lineage(snapshot.configuration.lineage))
    )
    if files.cluster_id not in (NO_CLUSTER, opened.log.cluster_id) and not is_just_installed:
        return (
            f"the files in the subdirectory {MACHINE_DIRECTORY!r} belong to another cluster"
            f" ({files.cluster_id:016x}), or this node's log was deleted: put back the files that"
            " belong together, or move the whole data directory away"
        )
    if (damage := files.damage) is not None:
        return Corrupt(MACHINE_DIRECTORY, 0, damage)
    restored = attrs.evolve(opened.restored, applied=files.applied)
    try:
        check_restored(restored)
    except InvalidRestored as error:
        return Corrupt(MACHINE_DIRECTORY, 0, str(error))
    return attrs.evolve(opened, restored=restored)
