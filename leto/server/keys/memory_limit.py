"""The limit for the size of all keys and values, if no operator has set `-maxmemory`.

All nodes hold the same data. Without a limit, the operating system would end all of them at about the same time, and none
could start again. So a node derives a limit from the memory that its container or machine allows: the size of the
data now, plus half of the memory that is left. The other half is for the log and for a snapshot.

Responsible for that limit, and for a snapshot when the log takes memory that the data needs.

Invariant: memory of deleted values counts as free. Python and the C library return little of it to the system, but use it
again.
"""

from typing import TYPE_CHECKING, Final

from leto.kv.storage.keyspace import KEY_OVERHEAD_BYTES
from leto.server.admin.health import is_memory_full, memory_remedy
from leto.server.admin.status import ServerStatus
from leto.server.host.turn import Turn

if TYPE_CHECKING:
    from leto.raft.types import Micros

_USABLE_SHARE_MAX: Final = 0.85  # of the process's memory: the rest is for sudden needs
_SNAPSHOT_SHARE: Final = 0.7  # above this share, snapshots free the memory of the log
_SNAPSHOT_INTERVAL_US: Final = 10_000_000

# The most memory that a process takes for the bytes that it counts. Measured with values of 100 bytes to 1 MB, with
# overwrites during snapshots, and after a restart.
_BASELINE_BYTES: Final = 48 << 20
_OVERHEAD_FACTOR: Final = 1.35

_RECOVERED_SHARE: Final = 0.95  # of the limit: below it, the log says that there is room again
_RESIDUAL_LOG_BYTES: Final = 32 << 20  # a snapshot frees little of a shorter log


class MemoryLimit:
    """The latest measurement, and the decisions that follow from it."""

    def __init__(self, turn: Turn, status: ServerStatus) -> None:
        self._turn = turn
        self._status = status
        self._is_full = False  # the last message in the log says so
        self._snapshot_requested_at: Micros = -_SNAPSHOT_INTERVAL_US
        self._used_share = 0.0

    def update(self) -> None:
        """Derive the limit anew, unless an operator has set one. Log when it is reached."""
        status = self._status
        if status.runtime_config.derives_memory_max and status.process_usage is not None:
            use = status.process_usage()
            if use.memory_max_bytes:
                self._derive_limit(use.resident_bytes, use.memory_max_bytes)
        self._log_transitions()

    def wants_snapshot(self, log_bytes: int) -> bool:
        """Whether to take a snapshot now, because that frees the memory of the log."""
        now = self._turn.now
        is_due = now - self._snapshot_requested_at >= _SNAPSHOT_INTERVAL_US
        if not is_due or self._used_share < _SNAPSHOT_SHARE or log_bytes < _RESIDUAL_LOG_BYTES:
            return False
        self._snapshot_requested_at = now
        return True

    def available_bytes(self) -> int | None:
        """The most bytes that the value of a new key can have; None without a limit."""
        most_bytes = self._status.runtime_config.memory_max_bytes
        return (
            most_bytes - self._status.machine.memory_bytes - KEY_OVERHEAD_BYTES
            if most_bytes
            else None
        )

    # --- inside ------------------------------------------------------------------------------

    def _derive_limit(self, resident_bytes: int, process_max_bytes: int) -> None:
        status = self._status
        data_bytes = status.machine.memory_bytes
        log_bytes = status.raft.log_memory_bytes if status.raft is not None else 0
        counted_bytes = data_bytes + log_bytes + status.clients.buffered_bytes
        taken_bytes = min(resident_bytes, _BASELINE_BYTES + int(_OVERHEAD_FACTOR * counted_bytes))
        self._used_share = taken_bytes / process_max_bytes
        left_bytes = int(_USABLE_SHARE_MAX * process_max_bytes) - taken_bytes
        status.runtime_config.memory_max_bytes = max(1, data_bytes + left_bytes // 2)

    def _log_transitions(self) -> None:
        """Log when the limit is reached, and when the data has become smaller again."""
        data_bytes = self._status.machine.memory_bytes
        most_bytes = self._status.runtime_config.memory_max_bytes
        if is_memory_full(self._status) and not self._is_full:
            self._is_full = True
            self._turn.error(
                "memory full: writes that add data are refused",
                data_bytes=data_bytes,
                maxmemory=most_bytes,
                remedy=memory_remedy(derives=self._status.runtime_config.derives_memory_max),
            )
        elif self._is_full and (not most_bytes or data_bytes < _RECOVERED_SHARE * most_bytes):
            self._is_full = False
            self._turn.info("memory has room again: writes are taken", data_bytes=data_bytes)
