"""The background job that frees large deleted values and expired keys.

Applying a log entry deletes only a few expired keys. The others still count towards `maxmemory`,
and rejected writes produce no entries. Without this job, a full node could therefore stay full for
ever, although all its keys have expired.
"""

from leto.kv import KeyValueMachine
from leto.server.host.host import Host
from leto.server.log.log import ReplicatedLog
from leto.server.log.member import LocalMember
from leto.steps import Steps


class LazyFree:
    """The owner of the job, which runs at most once at a time."""

    def __init__(
        self, host: Host, log: ReplicatedLog, machine: KeyValueMachine, member: LocalMember
    ) -> None:
        self._background = host.background
        self._applier = log.applier
        self._machine = machine
        self._member = member
        self._is_running = False

    def start(self) -> None:
        """Start the job, unless it is running."""
        if not self._is_running:
            self._is_running = True
            self._background.add(self._free_in_steps())

    def _free_in_steps(self) -> Steps[None]:
        """Free memory until nothing is left to free, or the applier waits for another node."""
        for _ in self._machine.free_in_steps(self._is_machine_in_use):
            if self._applier.is_paused:
                break  # the pause can be long, and the job is started again after the entry
            yield
        self._is_running = False

    def _is_machine_in_use(self) -> bool:
        """Return whether an entry is partly applied, or may be running on a fork of the machine."""
        return self._applier.is_mid_entry or self._member.is_building_entry
