"""The automatic `maxmemory` limit, which applies unless the operator has set one.

All nodes hold the same data. Without a limit, the operating system would kill them all at about the
same time, and none could restart. So each node derives a limit from the memory of its container or
machine: the current size of the data, plus half of the remaining memory. The other half is left for
the Raft log and for snapshots. This module also requests a snapshot when the log occupies memory
that the data needs, and limits scripts and clients to the memory that remains.

Python and the C library return little memory to the operating system, but they reuse it. So the
memory of deleted values counts as free, until the process shows otherwise: the gaps between small
values cannot hold large ones, and then the resident size grows although the data does not. The
nearer such growth brings the process to its limit, the more the automatic limit shrinks. The node
then evicts keys or rejects writes, until the data fits into the memory that can really be reused.

Invariants:
    1. The automatic limit reaches zero before the resident size reaches the limit of the process.
    2. The limit only decides what is proposed. Applying an entry never depends on it.
"""

from collections.abc import Iterator
from typing import Final

from leto.kv.lua import Sandbox
from leto.kv.storage.keyspace import KEY_OVERHEAD_BYTES
from leto.kv.storage.meter import Headroom
from leto.raft.types import Micros
from leto.server.admin.condition import Condition, Severity
from leto.server.admin.health import is_memory_full, memory_remedy
from leto.server.admin.status import ServerStatus
from leto.server.host.turn import Turn

_USABLE_SHARE_MAX: Final = 0.85  # of the process's memory limit; the rest is headroom
# Clients may use some of the headroom, so that a node that is full of data still serves them.
_CLIENTS_SHARE_MAX: Final = 0.92
_CLIENTS_SHARE_MIN: Final = 0.04  # the budget of the clients, however little memory is free
# Growth of the process that the data does not explain shrinks the automatic limit, to zero here.
_EXHAUSTED_SHARE: Final = 0.96
_FRAGMENTED_SHARE: Final = 0.5  # of the automatic limit; if less remains, the operator is warned
_SNAPSHOT_SHARE: Final = 0.7  # above this share, take snapshots to free the log's memory
_SNAPSHOT_INTERVAL_US: Final = 10_000_000

# An upper bound on real memory use is the baseline plus the factor times the counted bytes. It was
# measured with values of 100 bytes to 1 MB, with overwrites during snapshots, and after a restart.
_BASELINE_BYTES: Final = 48 << 20
_BASELINE_BYTES_MIN: Final = 24 << 20  # a lower bound is this plus the data
_OVERHEAD_FACTOR: Final = 1.35

# Beyond `maxmemory`, commands and scripts that have been admitted may add this much data.
_OVERDRAFT_BYTES_MIN: Final = 8 << 20
_OVERDRAFT_SHARE: Final = 1 / 16  # of `maxmemory`
# A reply or a temporary value may use half of what is left up to this share of the process's limit.
_TEMPORARY_SHARE_MAX: Final = 0.95
_TEMPORARY_BYTES_MIN: Final = 16 << 20

_WATCHED_SHARE: Final = 0.6  # above this share, a node that applies writes measures more often
_WATCH_INTERVAL_US: Final = 20_000
_PEER_LIMIT_TTL_US: Final = 2_000_000  # a peer repeats its report several times per second

_RECOVERED_SHARE: Final = 0.95  # of `maxmemory`; below this, the recovery is logged
_RESIDUAL_LOG_BYTES: Final = 32 << 20  # a snapshot would free little of a smaller log


class MemoryLimit:
    """The monitor of memory use, which derives `maxmemory` and decides on early snapshots."""

    def __init__(self, turn: Turn, status: ServerStatus, sandbox: Sandbox) -> None:
        self._sandbox = sandbox
        self._turn = turn
        self._status = status
        self._is_full = False  # "memory full" has been logged, and no recovery since
        self._is_fragmented = False  # that has been logged, and the limit has not recovered since
        self._snapshot_requested_at: Micros = -_SNAPSHOT_INTERVAL_US
        self._used_share = 0.0
        self._resident_share = 0.0
        # The largest resident size that the counted memory has explained; 0 until it is measured.
        self._explained_bytes = 0
        self._measured_at_command = 0  # the applier's count of commands at the last measurement
        # The automatic limit, while unexplained growth of the process has lowered it; otherwise 0.
        self.lowered_limit_bytes = 0
        self._peer_limit_bytes = 0  # the lowest `lowered_limit_bytes` that a peer has reported
        self._peer_limit_expires_at: Micros = 0
        self.temporary_bytes_max = Headroom().temporary_bytes  # for one reply or temporary value
        # While the data is above `maxmemory`, its smallest size since it got there.
        self._lowest_full_bytes: int | None = None

    def update(self) -> None:
        """Recompute the automatic limits, and log when memory becomes full or free."""
        status = self._status
        if status.process_usage is not None:
            usage = status.process_usage()
            if usage.memory_max_bytes:
                self._derive_limits(usage.resident_bytes, usage.memory_max_bytes)
        self._log_transitions()

    def conditions(self) -> Iterator[Condition]:
        """Yield a condition while the limit is low for a reason that only a restart removes."""
        if self._is_fragmented and self.lowered_limit_bytes:
            yield Condition(
                "memory_fragmented",
                Severity.WARNING,
                f"the memory of {self._status.settings.name} is fragmented, which has lowered the"
                f" automatic maxmemory of all nodes to {self.lowered_limit_bytes >> 20} MiB: restart"
                " the nodes that report this, one by one",
            )

    def next_update_in_us(self) -> Micros | None:
        """Return when to update again, or None if a few updates per second are enough.

        They are not enough while writes arrive and the process is near its limit.
        """
        command_count = self._status.applier.commands_applied
        has_applied = command_count != self._measured_at_command
        self._measured_at_command = command_count
        return _WATCH_INTERVAL_US if has_applied and self._resident_share > _WATCHED_SHARE else None

    def on_peer_limit(self, limit_bytes: int) -> None:
        """Adopt the lowered limit of a peer for a while, since that peer applies all writes too."""
        now = self._turn.now
        if now >= self._peer_limit_expires_at or limit_bytes <= self._peer_limit_bytes:
            self._peer_limit_bytes = limit_bytes
            self._peer_limit_expires_at = now + _PEER_LIMIT_TTL_US

    def wants_snapshot(self, log_bytes: int) -> bool:
        """Decide whether to take a snapshot to free the log's memory, and record the time if so.

        The result is True if the process uses most of its memory limit (`_used_share`) and the log
        is large enough to matter, but at most once in ten seconds.
        """
        now = self._turn.now
        is_due = now - self._snapshot_requested_at >= _SNAPSHOT_INTERVAL_US
        if not is_due or self._used_share < _SNAPSHOT_SHARE or log_bytes < _RESIDUAL_LOG_BYTES:
            return False
        self._snapshot_requested_at = now
        return True

    def available_bytes(self) -> int | None:
        """Return the largest size that a new key's value can have, or None if there is no limit."""
        limit_bytes = self._status.runtime_config.memory_max_bytes
        return (
            limit_bytes - self._status.machine.memory_bytes - KEY_OVERHEAD_BYTES
            if limit_bytes
            else None
        )

    def available_bytes_with_eviction(self) -> int | None:
        """Return what `available_bytes` does, but up to the hard limit while keys can be evicted.

        Eviction takes a round trip through the log. Writes that arrive faster, or that are larger
        than the space that eviction keeps free, should not fail in the meantime. So the result is
        then never negative, and the leader holds writes back until there is space.
        """
        if self._status.runtime_config.memory_max_bytes and self._status.can_evict():
            return max(0, self.headroom().growth_bytes - KEY_OVERHEAD_BYTES)
        return self.available_bytes()

    def headroom(self) -> Headroom:
        """Return the memory that the next log entry may use, and update `_lowest_full_bytes`.

        As in Redis, an admitted command or a script that deletes first may take the data past
        `maxmemory`. The hard limit is a margin (the overdraft) above that. If the limit was lowered
        below the data, the margin counts from the smallest size that the data has had since.
        """
        limit_bytes = self._status.runtime_config.memory_max_bytes
        data_bytes = self._status.machine.memory_bytes
        if not limit_bytes or data_bytes <= limit_bytes:
            self._lowest_full_bytes = None
        elif self._lowest_full_bytes is None or data_bytes < self._lowest_full_bytes:
            self._lowest_full_bytes = data_bytes
        if not limit_bytes:
            return Headroom(temporary_bytes=self.temporary_bytes_max)
        overdraft_bytes = max(_OVERDRAFT_BYTES_MIN, int(_OVERDRAFT_SHARE * limit_bytes))
        hard_limit_bytes = (self._lowest_full_bytes or limit_bytes) + overdraft_bytes
        return Headroom(max(0, hard_limit_bytes - data_bytes), self.temporary_bytes_max)

    # --- internals ---

    def _derive_limits(self, resident_bytes: int, process_max_bytes: int) -> None:
        """Derive the limits for scripts, replies and clients, and an automatic `maxmemory`.

        That `maxmemory` is the size of the data plus half of the usable memory that remains. The
        memory in use is the resident size, capped by an estimate that excludes freed values as long
        as those are reused. Each `_SHARE` constant is a fraction of `process_max_bytes`, the memory
        limit of the process.
        """
        status = self._status
        data_bytes = status.machine.memory_bytes
        log_bytes = status.raft.log_memory_bytes if status.raft is not None else 0
        clients = status.clients.memory
        counted_bytes = data_bytes + log_bytes + clients.total_bytes + self._sandbox.memory_bytes
        counted_bytes += status.store.usage_statistics_bytes if status.store is not None else 0
        estimated_bytes = _BASELINE_BYTES + int(_OVERHEAD_FACTOR * counted_bytes)
        remaining_share = self._remaining_share(resident_bytes, estimated_bytes, process_max_bytes)
        used_bytes = min(resident_bytes, estimated_bytes)
        # Copied values share memory with their originals, but only until the next restart.
        used_bytes = max(used_bytes, _BASELINE_BYTES_MIN + data_bytes)
        limit_bytes = data_bytes + (int(_USABLE_SHARE_MAX * process_max_bytes) - used_bytes) // 2
        if remaining_share < 1:
            limit_bytes, used_bytes = int(remaining_share * limit_bytes), resident_bytes
        temporary_bytes = (int(_TEMPORARY_SHARE_MAX * process_max_bytes) - used_bytes) // 2
        self.temporary_bytes_max = max(temporary_bytes, _TEMPORARY_BYTES_MIN)
        free_bytes = int(_USABLE_SHARE_MAX * process_max_bytes) - used_bytes
        self._sandbox.set_free_memory(free_bytes)
        # Clients get half of what is free, because the data may grow at the same time.
        growth_bytes = (int(_CLIENTS_SHARE_MAX * process_max_bytes) - used_bytes) // 2
        clients.set_budget(
            max(clients.total_bytes + growth_bytes, int(_CLIENTS_SHARE_MIN * process_max_bytes))
        )
        if status.runtime_config.derives_memory_max:
            self._used_share = used_bytes / process_max_bytes
            self._resident_share = resident_bytes / process_max_bytes
            self.lowered_limit_bytes = max(1, limit_bytes) if remaining_share < 1 else 0
            self._warn_if_fragmented(remaining_share, resident_bytes)
            if self._turn.now < self._peer_limit_expires_at:
                limit_bytes = min(limit_bytes, self._peer_limit_bytes)
            status.runtime_config.memory_max_bytes = max(1, limit_bytes)
        else:
            self._resident_share, self.lowered_limit_bytes = 0.0, 0

    def _remaining_share(
        self, resident_bytes: int, estimated_bytes: int, process_max_bytes: int
    ) -> float:
        """Return the share of the automatic limit that fragmentation leaves, from 1 down to 0.

        It is 1 while the process is within the usable memory, or no larger than at a time when the
        estimate explained its size. From there it falls in proportion to the growth of the process.
        It does not recover by itself, because each attempt to store more could grow the process.
        """
        if not self._explained_bytes or resident_bytes <= max(
            self._explained_bytes, estimated_bytes
        ):
            self._explained_bytes = resident_bytes
        start_bytes = max(self._explained_bytes, _USABLE_SHARE_MAX * process_max_bytes)
        if resident_bytes <= start_bytes:
            return 1.0
        end_bytes = max(_EXHAUSTED_SHARE * process_max_bytes, (start_bytes + process_max_bytes) / 2)
        return (
            (end_bytes - resident_bytes) / (end_bytes - start_bytes)
            if resident_bytes < end_bytes
            else 0.0
        )

    def _warn_if_fragmented(self, remaining_share: float, resident_bytes: int) -> None:
        """Log once that fragmentation has taken most of the limit, which eviction would hide."""
        if remaining_share < _FRAGMENTED_SHARE and not self._is_fragmented:
            self._is_fragmented = True
            self._turn.log_warning(
                "memory is fragmented: the automatic maxmemory is lowered",
                resident_bytes=resident_bytes,
                maxmemory=self.lowered_limit_bytes,
                remedy="restart the nodes one by one",
            )
        elif remaining_share >= 1:
            self._is_fragmented = False

    def _log_transitions(self) -> None:
        """Log when the data reaches `maxmemory`, and when it has fallen below the limit again."""
        data_bytes = self._status.machine.memory_bytes
        limit_bytes = self._status.runtime_config.memory_max_bytes
        if is_memory_full(self._status) and not self._is_full:
            self._is_full = True
            self._turn.log_error(
                "memory full: writes that add data are refused",
                data_bytes=data_bytes,
                maxmemory=limit_bytes,
                remedy=memory_remedy(
                    is_limit_derived=self._status.runtime_config.derives_memory_max
                ),
            )
        elif self._is_full and (not limit_bytes or data_bytes < _RECOVERED_SHARE * limit_bytes):
            self._is_full = False
            self._turn.log_info(
                "memory use is below the limit again: writes are accepted", data_bytes=data_bytes
            )
