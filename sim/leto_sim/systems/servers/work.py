"""The simulated processor time of a server's commands, in proportion to the work that it counts."""

import attrs

from leto.kv.storage import meter
from leto.raft.types import Micros
from leto.server.admin.status import ServerStatus


@attrs.frozen(kw_only=True)
class WorkCosts:
    """The time that a server needs for its commands.

    Attributes:
        command_us: The time to apply any command.
        step_us: The further time for one step of long work, after which a server pauses. Commands
            count that work with `leto.kv.storage.meter`.
    """

    command_us: Micros = 0
    step_us: Micros = 0


@attrs.define(eq=False)
class WorkTimer:
    """The conversion of one server's counters into time."""

    _costs: WorkCosts
    _status: ServerStatus
    _command_count: int = 0
    _work_units: int = 0

    def take_elapsed_us(self) -> Micros:
        """Return the time that the work since the last call has taken."""
        store, command_count = self._status.store, self._status.applier.commands_applied
        work_units = 0 if store is None else store.meter.work_done
        # The counters start again after CONFIG RESETSTAT and after a restore.
        commands_us = max(0, command_count - self._command_count) * self._costs.command_us
        new_units = max(0, work_units - self._work_units)
        self._command_count, self._work_units = command_count, work_units
        return commands_us + new_units * self._costs.step_us // meter.WORK_PER_STEP
