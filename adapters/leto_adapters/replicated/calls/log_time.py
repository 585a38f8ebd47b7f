"""The cluster's time outside of commands, which also passes while no entry is applied.

The node knows that time from the leader's pings (`leto.server.log.log_clock`). But only its own
thread may ask it, so this module keeps the difference from the host's monotonic clock, which every
thread and every worker process can read.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from leto.server.program.session_machine import SessionMachine
from leto_adapters.runtime.clock import monotonic_us, read_both
lazy from leto.server.server import Server

_UPDATE_INTERVAL_S: Final = 1.0  # as often as the leader pings


class LogTimeEstimator:
    """The clock that a program and Leto's locks read.

    Attributes:
        offset_us: The log's time minus the monotonic time. Until the node has told it, the wall
            clock stands in for the log's time.
        read_count: How often the time was read, which shows whether a condition depends on it.
    """

    def __init__(self, machine: SessionMachine) -> None:
        self._machine = machine
        now_us, wall_ms = read_both()
        self.offset_us = wall_ms * 1000 - now_us
        self.read_count = 0

    @property
    def now_ms(self) -> int:
        """The estimate, which is never below the time of the last applied entry."""
        self.read_count += 1
        return max(self._machine.stamp_ms, (monotonic_us() + self.offset_us) // 1000)

    def set_offset(self, offset_us: int) -> None:
        """Take the time from the node that serves this client."""
        self.offset_us = offset_us

    def update(self, server: "Server") -> None:
        """Take the time from this process's node, if that has a leader. Call this in its thread."""
        status = server.status
        if status.leader_address is not None:
            self.offset_us = status.log_clock.unix_time_us() - status.turn.now

    async def keep_updating(self, current_server: Callable[[], "Server"]) -> None:
        """Call `update` regularly, until this is cancelled."""
        while True:
            await asyncio.sleep(_UPDATE_INTERVAL_S)
            self.update(current_server())
