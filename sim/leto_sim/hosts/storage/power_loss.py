"""The effect of a power loss on a directory tree, given its current and its durable state.

The rules are those that POSIX guarantees, and no more. Each sector, file length and name that was
not synced is kept or lost independently, except that a rename within a directory is atomic. A file
or directory can also return to any state that it has had since its last sync.
"""

from collections.abc import Collection, Mapping
from random import Random
from typing import Final

import attrs

from leto_sim.hosts.storage.inodes import Inode
from leto_sim.systems.servers.disk import SECTOR_BYTES
from leto_sim.world.randomness import stream

_NAMES_SHOWN_MAX: Final = 4
_EARLIER_STATE_PROBABILITY: Final = 0.4


@attrs.frozen(kw_only=True)
class Loss:
    """Something that a power loss took from one file or directory.

    Attributes:
        path: The path within the host's directory; `.` for that directory itself.
        description: What was lost.
        remedy: The sync that would have saved it.
    """

    path: str
    description: str
    remedy: str


class PowerLoss:
    """One simulated power loss, which decides which unsynced changes to each path are lost.

    Its choices for a path depend only on `seed`, so sparing one path does not affect another.
    Nothing is lost at the `spared` paths, which is how shrinking finds the losses that matter.
    """

    def __init__(self, seed: int, spared: Collection[str]) -> None:
        """Draw the probability with which each unsynced change is lost, favouring 0 and 1."""
        self.losses: list[Loss] = []
        self._seed, self._spared = seed, spared
        rng = stream(seed)
        self.loss_probability = rng.choice((0.0, 0.5, rng.random(), 1.0, 1.0))

    def surviving_content(self, path: str, file: Inode, current: bytes) -> bytes:
        """Return the content of a file after the power loss, and record any loss in `losses`."""
        durable = bytes(file.durable_content)
        if (current == durable and not file.content_undo) or path in self._spared:
            return current
        rng = stream(self._seed, path)
        undo_count = self._draw_undo_count(len(file.content_undo), rng)
        content = file.content_before(current, undo_count)
        if not undo_count or file.dropped_sectors or rng.choice((False, True)):
            content = self._tear_write(durable, content, rng)
        if content != current:
            opened = f", opened {file.opener}" if file.opener else ""
            self._record(path, _describe_damage(current, content), file, f"the file{opened}")
        return content

    def surviving_entries(
        self, path: str, directory: Inode, current: Mapping[str, Inode]
    ) -> Mapping[str, Inode]:
        """Return a directory's entries after the power loss, and record any loss in `losses`."""
        durable = directory.durable_names
        if (current == durable and not directory.names_undo) or path in self._spared:
            return current
        rng = stream(self._seed, path)
        if undo_count := self._draw_undo_count(len(directory.names_undo), rng):
            surviving = directory.names_before(current, undo_count)
        else:
            surviving = self._revert_names(durable, current, rng)
        changes = [
            _describe_name(name, surviving, current)
            for name in sorted({*surviving, *current})
            if surviving.get(name) is not current.get(name)
        ]
        if changes:
            ellipsis = ["…"] * (len(changes) > _NAMES_SHOWN_MAX)
            description = ", ".join(changes[:_NAMES_SHOWN_MAX] + ellipsis)
            self._record(path, description, directory, "the directory")
        return surviving

    def _draw_undo_count(self, change_count: int, rng: Random) -> int:
        """Return how many of the latest changes to undo for an intermediate state; often 0."""
        if change_count and self.loss_probability and rng.random() < _EARLIER_STATE_PROBABILITY:
            return rng.randint(1, max(1, change_count - 1))
        return 0

    def _record(self, path: str, description: str, inode: Inode, subject: str) -> None:
        """Add a `Loss` for the failure report, which names the missing sync of `subject`."""
        remedy = (
            f"the sync of {subject} had not returned yet"
            if inode.syncs_in_progress
            else f"a sync of {subject} had failed, and a later one does not write that data again"
            if inode.dropped_sectors
            else f"missing: a sync of {subject}"
        )
        self.losses.append(Loss(path=path, description=description, remedy=remedy))

    def _tear_write(self, durable: bytes, current: bytes, rng: Random) -> bytes:
        """Simulate a torn write: return `current` with random sectors reverted to `durable`.

        The length is that of either version, or lies in between.
        """
        if self.loss_probability in {0.0, 1.0}:
            return durable if self.loss_probability else current
        shortest, longest = sorted((len(durable), len(current)))
        size = rng.choice((shortest, longest, rng.randint(shortest, longest)))
        old = durable.ljust(longest, b"\0")
        image = bytearray(current + old[len(current) :])
        for start in range(0, size, SECTOR_BYTES):
            sector = slice(start, start + SECTOR_BYTES)
            if image[sector] != old[sector] and rng.random() < self.loss_probability:
                image[sector] = old[sector]
        return bytes(image[:size])

    def _revert_names(
        self, durable: Mapping[str, Inode], current: Mapping[str, Inode], rng: Random
    ) -> dict[str, Inode]:
        """Return a directory's entries with some of the unsynced changes undone at random.

        The choice is made once for each file, so that a rename is atomic.
        """
        is_reverted: dict[Inode, bool] = {}
        surviving = {}
        for name in sorted({*durable, *current}):
            deciding_inode = current.get(name) or durable[name]
            reverts = is_reverted.setdefault(deciding_inode, rng.random() < self.loss_probability)
            if inode := (durable if reverts else current).get(name):
                surviving[name] = inode
        # A file was renamed, and another one took its old name: that implies the first rename.
        old_files, kept_files = set(durable.values()), set(surviving.values())
        dropped = old_files - kept_files
        return surviving | {name: inode for name, inode in current.items() if inode in dropped}


def _describe_damage(before: bytes, after: bytes) -> str:
    """Describe how a power loss changed a file's content from `before` to `after`."""
    if before.startswith(after):
        extent = "all" if not after else f"the last {len(before) - len(after):,} of its"
        return f"lost {extent} {len(before):,} bytes"
    if after.startswith(before):
        return (
            f"had been truncated to {len(before):,} bytes, but is {len(after):,} bytes long again"
        )
    byte_pairs = enumerate(zip(before, after, strict=False))
    first_difference = next(offset for offset, (old, new) in byte_pairs if old != new)
    return f"lost writes, the first at offset {first_difference:,} of {len(before):,} bytes"


def _describe_name(name: str, after: Mapping[str, Inode], before: Mapping[str, Inode]) -> str:
    """Describe how a power loss changed the directory entry `name`."""
    if name not in after:
        return f"{name} has disappeared"
    return f"{name} has reverted to the old file" if name in before else f"{name} has reappeared"
