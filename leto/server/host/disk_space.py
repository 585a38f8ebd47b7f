"""Whether the node's disk has room for more commands.

Responsible for the decision alone: the world measures, and the core refuses proposals while there is no room. A
reserve stays free for what Raft itself must write, and for the next snapshot: only a snapshot makes the log
shorter, so a disk that is full of log must still have room for one. Commands that delete data may use three
quarters of the reserve. Deleted data leaves the disk with the next snapshot, so while the disk is full, the node
takes a snapshot as soon as that helps.

Invariants:
    1. Between "full" and "has room again" lies a quarter of the reserve, so the answer does not change with
       every write.
    2. The node wants no snapshot for which the disk has no room, or which would free next to nothing.
"""

from typing import Final

from leto.raft.types import Micros
from leto.server.host.disk_forecast import DiskForecast
from leto.server.host.turn import Turn

SNAPSHOT_REQUEST_INTERVAL_US: Final = 2_000_000  # while snapshots do not help
_RESIDUAL_LOG_BYTES: Final = 64 << 10  # of the log, which remain after a snapshot


class DiskSpace:
    """The latest measurement, and the decisions that follow from it."""

    def __init__(self, turn: Turn, reserve_bytes: int) -> None:
        self.has_space = True
        self.has_reserve = True  # for commands that delete data
        self.free_bytes: int | None = None  # not measured yet
        self._turn = turn
        self._reserve_bytes = reserve_bytes
        self._snapshot_bytes = 0  # the size of the next one
        self._forecast = DiskForecast()
        self._snapshot_requested_at: Micros = (
            -SNAPSHOT_REQUEST_INTERVAL_US
        )  # when `wants_snapshot` last said yes

    def update(self, free_bytes: int, snapshot_bytes: int, log_bytes: int = 0) -> bool:
        """Take in a measurement; return whether a decision has changed.

        `snapshot_bytes`: what the next snapshot has yet to write. `log_bytes`: what it will delete of the log.
        """
        self._forecast.add_measurement(self._turn.now, free_bytes + log_bytes)
        self.free_bytes = free_bytes
        before = self.has_space, self.has_reserve
        self._snapshot_bytes = snapshot_bytes
        self.has_reserve = free_bytes >= max(1, self._reserve_bytes // 4 + snapshot_bytes)
        needed_bytes = max(1, self._reserve_bytes + snapshot_bytes)
        if self.has_space and free_bytes < needed_bytes:
            self.has_space = False
            self._turn.error(
                "disk full: writes are refused", free_bytes=free_bytes, needed_bytes=needed_bytes
            )
        elif not self.has_space and free_bytes >= needed_bytes + self._reserve_bytes // 4:
            self.has_space = True
            self._turn.info("disk has room again: writes are taken", free_bytes=free_bytes)
        return before != (self.has_space, self.has_reserve)

    @property
    def time_until_full_us(self) -> Micros | None:
        """The time until writes are refused, if the disk continues to fill as in the last hours."""
        if self.free_bytes is None or not self.has_space:
            return None
        return self._forecast.time_until_full_us(
            self.free_bytes - self._reserve_bytes - self._snapshot_bytes
        )

    def wants_snapshot(self, freed_bytes: int) -> bool:
        """Whether to take a snapshot now because the disk is full, and the snapshot would free so many bytes."""
        now, reserve_bytes = self._turn.now, self._reserve_bytes
        if (
            self.has_space
            or self.free_bytes is None
            or now - self._snapshot_requested_at < SNAPSHOT_REQUEST_INTERVAL_US
        ):
            return False
        missing_bytes = reserve_bytes + reserve_bytes // 4 + self._snapshot_bytes - self.free_bytes
        # A part of it helps, too: commands that delete data need some of the reserve.
        worth_bytes = max(
            min(missing_bytes, reserve_bytes // 8), reserve_bytes // 64, _RESIDUAL_LOG_BYTES
        )
        if freed_bytes < worth_bytes or self.free_bytes <= self._snapshot_bytes:
            return False
        self._snapshot_requested_at = now
        return True
