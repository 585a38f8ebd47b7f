"""The true time of a run in which most clocks are right, and how far the log may be from it."""

from typing import Final

import attrs

from leto.raft.configuration import Configuration
from leto_sim.systems.servers.key_value_system import KeyValueSystem
from leto_sim.systems.servers.process import MachineClock
from leto_sim.world.time import MS, SECOND

EXPIRES_IN_TIME: Final = "keys expire neither early nor late"
TIME_SLACK_MS: Final = 10  # for rounding, and for the slew of the log's time in a short run
_SLEW_MS_PER_SECOND: Final = 1
_HANDLING_MS: Final = 20  # how long a message may wait at its sender and its receiver


@attrs.frozen
class TrueClock:
    """The bounds of the log's time, by which keys expire."""

    _system: KeyValueSystem

    @property
    def unix_ms(self) -> int:
        return MachineClock().unix_ms(self._system.scheduler.now)

    def is_outvoted_in(self, configuration: Configuration) -> bool:
        """Return whether most of these voters have wrong clocks, which the log must then follow."""
        machines = self._system.cluster.machines
        names = {machine.name for machine in machines if machine.clock.unix_offset_ms}
        wrong_ids = {member.node_id for member in configuration.everyone if member.name in names}
        return configuration.has_quorum(lambda voter: voter in wrong_ids)

    @property
    def lag_max_ms(self) -> int | None:
        """How far the log's time may be behind; None if a new leader's may have been far off.

        A leader that has restarted takes the time from the clocks that it can reach. Unless a
        majority of the voters reports the right time, it cannot rule out a clock that is behind.
        """
        has_late_clock = any(clock.unix_offset_ms < 0 for clock in self._system.scenario.clocks)
        if self._leader_change_count and (self._system.has_delayed_messages or has_late_clock):
            return None
        return self.usual_lag_max_ms

    @property
    def usual_lag_max_ms(self) -> int:
        """How far the log's time may be behind, unless faults have held up messages.

        Each new leader loses the delay of the message that told it its predecessor's time. So does
        the first leader of a new shard. The other nodes' clocks also seem late by such a delay,
        and the leader slews its time towards them.
        """
        delay_ms = self._system.cluster.network.longest_delay_us // MS + _HANDLING_MS
        slew_ms = self._system.scheduler.now // SECOND * _SLEW_MS_PER_SECOND
        return TIME_SLACK_MS + slew_ms + self._leader_change_count * delay_ms

    @property
    def _leader_change_count(self) -> int:
        return max(sum([shard.checker_set.elections for shard in self._system.shards]) - 1, 0)
