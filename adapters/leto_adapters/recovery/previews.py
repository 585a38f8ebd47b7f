"""The staging of a plan's restores, so that the operator sees them before a node is stopped.

For a node on this host, the staged state is kept in its data directory. The run after the stop
plans again, and reuses the file only if it needs the same entry of the same history.
"""

import errno
import os
import shutil
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import attrs

from leto.archive.histories import Medium
from leto.levels import LINEAGE_LEVEL
from leto_adapters.errors import Failed
from leto_adapters.recovery.observations import EVERY_SLOT
from leto_adapters.recovery.plan import Place, Plan, Rebuild, RestoreOrder, Stop
from leto_adapters.restoring.bases import slots_in
from leto_adapters.restoring.flushes import warn_of_recent_flush
from leto_adapters.restoring.point_in_time import State
from leto_adapters.restoring.selection import find_shard
from leto_adapters.restoring.staging import Staged, stage
from leto_adapters.runtime.resources import available_memory_bytes

STAGING_DIRECTORY: Final = "staged-restore"

_MEMORY_PER_STORED_BYTE: Final = 2
_MEMORY_PER_KEY_BYTES: Final = 200
_DISK_RESERVE_BYTES: Final = 32 << 20  # for a node that is running on the same disk
_NO_SPACE_ERRNOS: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EACCES, errno.EROFS})


@attrs.define(kw_only=True)
class Previews:
    """The staged restores of one run. Call `close` at its end.

    Attributes:
        scratch: Where to stage a restore that is not kept for the next run.
        is_dry_run: Whether no data directory may be changed.
        is_enabled: If false, a restore is staged only when it is installed.
        moment_ms: The Unix time to which a rollback returns, or None.
    """

    scratch: Path
    is_dry_run: bool = False
    is_enabled: bool = True
    moment_ms: int | None = None
    _staged: dict[RestoreOrder, Staged] = attrs.field(
        factory=dict[RestoreOrder, Staged], init=False
    )
    _cleanup: ExitStack = attrs.field(factory=ExitStack, init=False)

    def add_to(self, plan: Plan) -> Plan:
        """Return the plan with the contents of its restores, or a refusal if one cannot work."""
        has_running_nodes = any(isinstance(step, Stop) for step in plan.steps)
        for step in plan.steps if self.is_enabled else ():
            if not (isinstance(step, Rebuild) and isinstance(step.order, RestoreOrder)):
                continue
            try:
                staged = self.stage(step.place, step.order, is_beside_nodes=has_running_nodes)
            except Failed as error:
                return Plan(problems=plan.problems, needs=(str(error),))
            plan += Plan(previews=(f"{step.place.name} gets {staged}",), notes=staged.notes)
            if staged.command_level >= LINEAGE_LEVEL:
                plan = _expect_lineage(plan, step.place)
        return plan

    def stage(self, place: Place, order: RestoreOrder, *, is_beside_nodes: bool = False) -> Staged:
        """Stage a restore, unless this run has done so.

        Raises:
            Failed: It cannot work, or needs memory or disk space that this host lacks.
        """
        if order not in self._staged:
            try:
                directory = self._make_directory(place)
                if is_beside_nodes:
                    _check_resources(order.state, directory)
                staged = stage(order.state, directory)
            except (MemoryError, OSError) as error:
                if isinstance(error, OSError) and error.errno not in _NO_SPACE_ERRNOS:
                    raise
                remedy = (
                    ". To stop the nodes first, without seeing the data, add --no-preview"
                    if self.is_enabled
                    else ""
                )
                reason = error if isinstance(error, OSError) else "there is too little free memory"
                raise Failed(
                    f"the restore cannot be built on this host now: {reason}{remedy}"
                ) from error
            find_shard(
                order.state.source.location,
                [slots_in(staged.base.description)],
                None,
                order.slots or EVERY_SLOT,
            )
            if order.slots is not None and self.moment_ms is not None:
                warnings = warn_of_recent_flush(order.state, self.moment_ms)
                staged = attrs.evolve(staged, notes=(*staged.notes, *warnings))
            self._staged[order] = staged
        return self._staged[order]

    def _make_directory(self, place: Place) -> Path:
        if place.is_local and not self.is_dry_run and Path(place.directory).is_dir():
            directory = Path(place.directory, STAGING_DIRECTORY)
            directory.mkdir(mode=0o700, exist_ok=True)
            return directory
        parent = self.scratch if os.access(self.scratch, os.W_OK) else None
        return Path(
            self._cleanup.enter_context(
                tempfile.TemporaryDirectory(prefix=f"{STAGING_DIRECTORY}-", dir=parent)
            )
        )

    def close(self) -> None:
        """Delete the staged files that are not kept for the next run."""
        self._cleanup.close()


def _expect_lineage(plan: Plan, place: Place) -> Plan:
    """Return the plan in which only a cluster with a lineage counts as the rebuilt one."""
    shards = [
        attrs.evolve(shard, rebuild=attrs.evolve(shard.rebuild, has_lineage=True))
        if shard.rebuild and place.name in shard.names
        else shard
        for shard in plan.shards
    ]
    return attrs.evolve(plan, shards=tuple(shards))


def delete_staged(data_directory: str) -> None:
    """Delete the staged restore in a data directory, if it has one."""
    shutil.rmtree(Path(data_directory, STAGING_DIRECTORY), ignore_errors=True)


def _check_resources(state: State, directory: Path) -> None:
    """Raise the error of a full memory or disk, before a node on this host would suffer it."""
    base = state.base
    if state.source.medium is Medium.BACKUP:
        return  # it is only read
    # The entries may add as much data as they have bytes.
    size_bytes = base.measure_bytes() + sum(entry.size_bytes for entry in state.read_entries())
    key_count = int(base.description.get("keys", 0))
    needed_bytes = _MEMORY_PER_STORED_BYTE * size_bytes + _MEMORY_PER_KEY_BYTES * key_count
    if base.is_store() and needed_bytes > available_memory_bytes():
        raise MemoryError
    copy_count = 2 if base.is_disk_machine else 1  # a database is replayed on disk
    if shutil.disk_usage(directory).free < copy_count * size_bytes + _DISK_RESERVE_BYTES:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(directory))
