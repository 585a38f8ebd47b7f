"""The policy that decides whether the disk has enough space for more writes.

The I/O layer measures the free space, and the Raft core rejects proposals while there is too
little. A *reserve* is kept free for Raft's own writes, along with space for the next snapshot: only
a snapshot can shorten the log, so one must always fit. Commands that delete data may use three
quarters of the reserve. Deleted data leaves the disk only with the next snapshot, so a node with a
full disk takes one as soon as that would help. A follower may instead get its leader's.

Invariants:
    1. The thresholds for becoming full and for recovering are a quarter of the reserve apart
       (hysteresis), so the state does not flip with every write.
    2. No snapshot is requested that would not fit, or that would free almost nothing.
    3. No snapshot takes the last eighth of the reserve, which is left for terms and votes.
"""

from typing import Final

from leto.raft.types import Micros
from leto.server.host.disk_forecast import DiskForecast
from leto.server.host.turn import Turn

SNAPSHOT_REQUEST_INTERVAL_US: Final = 2_000_000  # limits retries while snapshots do not help
_RESIDUAL_LOG_BYTES: Final = 64 << 10  # the part of the log that remains after a snapshot


class DiskSpace:
    """The latest measurement of free disk space, and the write policy derived from it."""

    def __init__(self, turn: Turn, reserve_bytes: int) -> None:
        """Assume that there is space until the first measurement arrives.

        `has_space` says whether all writes are accepted, which leaves `reserve_bytes` free.
        """
        self.has_space = True
        self.has_reserve = True  # true if there is space for commands that delete data
        self.free_bytes: int | None = None  # None before the first measurement
        self._turn = turn
        self._reserve_bytes = reserve_bytes
        self._snapshot_bytes = 0  # the expected size of the next snapshot
        self._forecast = DiskForecast()
        # The last time that `wants_snapshot` returned True.
        self._snapshot_requested_at: Micros = -SNAPSHOT_REQUEST_INTERVAL_US

    def update(self, free_bytes: int, snapshot_bytes: int, log_bytes: int = 0) -> bool:
        """Record a measurement; return whether `has_space` or `has_reserve` has changed.

        `has_space` allows all writes. It needs the whole reserve and space for the snapshot; once
        lost, it returns only with a quarter of the reserve more (hysteresis). `has_reserve` allows
        commands that delete data, and needs only a quarter of the reserve besides the snapshot.

        Args:
            free_bytes: The free space on the disk.
            snapshot_bytes: The bytes that the next snapshot still has to write.
            log_bytes: The bytes of the log that this snapshot will delete.
        """
        self._forecast.add_measurement(self._turn.now, free_bytes + log_bytes)
        self.free_bytes = free_bytes
        previous_flags = self.has_space, self.has_reserve
        self._snapshot_bytes = snapshot_bytes
        self.has_reserve = free_bytes >= max(1, self._reserve_bytes // 4 + snapshot_bytes)
        needed_bytes = max(1, self.reserved_bytes)
        if self.has_space and free_bytes < needed_bytes:
            self.has_space = False
            self._turn.log_error(
                "disk full: writes are refused", free_bytes=free_bytes, needed_bytes=needed_bytes
            )
        elif not self.has_space and free_bytes >= needed_bytes + self._reserve_bytes // 4:
            self.has_space = True
            self._turn.log_info(
                "enough disk space is free again: writes are accepted", free_bytes=free_bytes
            )
        return previous_flags != (self.has_space, self.has_reserve)

    @property
    def reserved_bytes(self) -> int:
        """The free space below which writes that add data are rejected."""
        return self._reserve_bytes + self._snapshot_bytes

    @property
    def usable_bytes(self) -> int:
        """The free space that commands which delete data may still use."""
        return max((self.free_bytes or 0) - self._reserve_bytes // 4 - self._snapshot_bytes, 0)

    def has_space_for_snapshot(self, size_bytes: int) -> bool:
        """Return whether a snapshot fits, without making a disk full that has space now."""
        kept_bytes = self._reserve_bytes if self.has_space else self._reserve_bytes // 8
        return size_bytes < (self.free_bytes or 0) - kept_bytes

    def acceptable_snapshot_bytes(self, replaced_bytes: int, received_bytes: int) -> int:
        """Return the size of the largest snapshot that a full follower should take from its leader.

        It must fit beside the `replaced_bytes` of the present snapshot and log. Afterwards, the
        node needs as much again for its next snapshot. It must then still be able to delete data,
        or at least be no further from that than now. `received_bytes` have arrived already.
        """
        free_bytes, reserve_bytes = (self.free_bytes or 0) + received_bytes, self._reserve_bytes
        later_bytes = replaced_bytes + max(free_bytes - reserve_bytes // 4, self._snapshot_bytes)
        return max(min(free_bytes - reserve_bytes // 8, later_bytes // 2), 0)

    @property
    def time_until_full_us(self) -> Micros | None:
        """The estimated time until writes are rejected, or None if there is no forecast."""
        if self.free_bytes is None or not self.has_space:
            return None
        return self._forecast.time_until_full_us(
            self.free_bytes - self._reserve_bytes - self._snapshot_bytes
        )

    def wants_snapshot(self, freed_bytes: int) -> bool:
        """Return whether to take a snapshot now in order to free `freed_bytes` on a full disk.

        A True result is recorded, and suppresses further requests for a while.

        The snapshot must fit on the disk, and must free a useful amount. `missing_bytes` is the
        space that has to be freed before all writes are accepted again.
        """
        now, reserve_bytes = self._turn.now, self._reserve_bytes
        if (
            self.has_space
            or self.free_bytes is None
            or now - self._snapshot_requested_at < SNAPSHOT_REQUEST_INTERVAL_US
        ):
            return False
        missing_bytes = reserve_bytes + reserve_bytes // 4 + self._snapshot_bytes - self.free_bytes
        # Freeing only part of the missing space also helps, because commands that delete data need
        # only part of the reserve.
        min_useful_bytes = max(
            min(missing_bytes, reserve_bytes // 8), reserve_bytes // 64, _RESIDUAL_LOG_BYTES
        )
        if freed_bytes < min_useful_bytes or not self.has_space_for_snapshot(self._snapshot_bytes):
            return False
        self._snapshot_requested_at = now
        return True
