"""The periodic part of the health checks: sampling progress, and logging lasting conditions.

The monitor has its own timer, so it keeps running while the disk hangs.
"""

from typing import Final

from leto.raft.types import Micros
from leto.server.admin.health import find_conditions
from leto.server.admin.open_ports import check_open_ports
from leto.server.admin.status import ServerStatus
from leto.server.host.timers import Timer, Timers

SAMPLE_INTERVAL_US: Final = 1_000_000
CHECK_INTERVAL_US: Final = 10_000_000
REPEAT_INTERVAL_US: Final = 3_600_000_000


class HealthMonitor:
    """A timer that samples progress, and logs each lasting condition, hourly, and its end.

    An open port may be intended, so it is logged only once. That happens right after the start,
    because a program that embeds a node may end within seconds.
    """

    def __init__(self, server: ServerStatus, timers: Timers) -> None:
        self._server = server
        self._turn = server.turn
        self._timer = Timer(timers, self._on_timer)
        self._next_check_at: Micros = 0
        # When to log each active condition next, by its name and subject.
        self._next_log_at: dict[tuple[str, str], Micros] = {}
        self._has_logged_open_ports = False

    def start(self) -> None:
        """Start sampling. Call this when the node has booted."""
        self._timer.set_in(SAMPLE_INTERVAL_US)
        if self._server.store is None:  # only users in the log could close a port later
            self._log_open_ports()

    def _on_timer(self) -> None:
        """Sample the log and the disk queue, and check the conditions if that is due."""
        server, now = self._server, self._turn.now
        self._timer.set_in(SAMPLE_INTERVAL_US)
        raft = server.raft
        assert raft is not None, "the monitor starts when the node has booted"
        server.commit_history.record(now, raft.last_applied + raft.lag)
        server.log_history.record(now, raft.last_log.index)
        server.disk_job_history.record(now, server.disk_queue.submitted_job_count)
        if not self._has_logged_open_ports and self._has_current_users():
            self._log_open_ports()
        if now >= self._next_check_at:
            self._next_check_at = now + CHECK_INTERVAL_US
            self._log_conditions(now)

    def _has_current_users(self) -> bool:
        view = self._server.cluster_view
        if view is None or view.raft.leader is None:
            return False
        return view.has_replayed_log and view.raft.lag == 0

    def _log_open_ports(self) -> None:
        self._has_logged_open_ports = True
        for condition in check_open_ports(self._server):
            self._turn.log_warning(condition.text)

    def _log_conditions(self, now: Micros) -> None:
        """Log the health conditions that persist, once an hour, and those that have ended.

        A condition is first logged when two consecutive checks find it. Its end is logged only if
        the condition itself was: its next log time is then in the future.
        """
        text_by_condition = {
            (condition.name, condition.subject): condition.text
            for condition in find_conditions(self._server)
            if not condition.may_be_intended
        }
        for condition_key in [
            condition_key
            for condition_key in self._next_log_at
            if condition_key not in text_by_condition
        ]:
            if self._next_log_at.pop(condition_key) > now:
                condition_name, subject = condition_key
                subject_field = {"subject": subject} if subject else {}
                self._turn.log_info(
                    "health condition ended", condition=condition_name, **subject_field
                )
        for condition_key, text in text_by_condition.items():
            if condition_key not in self._next_log_at:
                self._next_log_at[condition_key] = now  # log it at the next check, if it persists
            elif now >= self._next_log_at[condition_key]:
                self._next_log_at[condition_key] = now + REPEAT_INTERVAL_US
                self._turn.log_warning(text)
