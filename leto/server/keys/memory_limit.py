"""The automatic `maxmemory` limit, which applies unless the operator has set one.
`Turn` (the current iteration of the event loop) provides the clock and the logger.

All nodes hold the same data. Without a limit, the operating system would kill them all at about the
same time, and none could restart. So each node derives a limit from the memory of its container or
machine: the current size of the data, plus half of the remaining memory. The other half is left for
the Raft log and for snapshots. This module also requests a snapshot when the log occupies memory
that the data needs, and limits scripts and clients to the memory that remains.

Invariant: the memory of deleted values counts as free. Python and the C library return little of it
to the operating system, but they reuse it.
"""

from typing import TYPE_CHECKING, Final

from leto.kv.lua import Sandbox
from leto.kv.storage.keyspace import KEY_OVERHEAD_BYTES
from leto.kv.storage.meter import Headroom
from leto.server.admin.health import is_memory_full, memory_remedy
from leto.server.admin.status import ServerStatus
from leto.server.host.turn import Turn

if TYPE_CHECKING:
    from leto.raft.types import Micros

_USABLE_SHARE_MAX: Final = 0.85  # of the process's memory limit; the rest is headroom
# Clients may use some of the headroom, so that a node that is full of data still serves them.
_CLIENTS_SHARE_MAX: Final = 0.92
_CLIENTS_SHARE_MIN: Final = 0.04  # the budget of the clients, however little memory is free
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

_RECOVERED_SHARE: Final = 0.95  # of `maxmemory`; below this, the recovery is logged
_RESIDUAL_LOG_BYTES: Final = 32 << 20  # a snapshot would free little of a smaller log


class MemoryLimit:
    """The monitor of memory use, which derives `maxmemory` and decides on early snapshots."""

    def __init__(self, turn: Turn, status: ServerStatus, sandbox: Sandbox) -> None:
        self._sandbox = sandbox
        self._turn = turn
        self._status = status
        self._is_full = False  # "memory full" has been logged, and no recovery since
        self._snapshot_requested_at: Micros = -_SNAPSHOT_INTERVAL_US
        self._used_share = 0.0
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
        than the space that eviction keeps free, should not fail in the meantime.
        """
        if self._status.runtime_config.memory_max_bytes and self._status.can_evict():
            return self.headroom().growth_bytes - KEY_OVERHEAD_BYTES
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
        memory in use is the resident size, capped by an estimate that excludes freed values. Each
        `_SHARE` constant is a fraction of `process_max_bytes`, the memory limit of the process.
        `temporary_bytes_max` limits a single reply or temporary value, and `_sandbox` runs the Lua
        scripts.
        """
        status = self._status
        data_bytes = status.machine.memory_bytes
        log_bytes = status.raft.log_memory_bytes if status.raft is not None else 0
        clients = status.clients.memory
        counted_bytes = data_bytes + log_bytes + clients.total_bytes + self._sandbox.memory_bytes
        counted_bytes += status.store.usage_statistics_bytes if status.store is not None else 0
        used_bytes = min(resident_bytes, _BASELINE_BYTES + int(_OVERHEAD_FACTOR * counted_bytes))
        # Copied values share memory with their originals, but only until the next restart.
        used_bytes = max(used_bytes, _BASELINE_BYTES_MIN + data_bytes)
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
            status.runtime_config.memory_max_bytes = max(1, data_bytes + free_bytes // 2)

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
