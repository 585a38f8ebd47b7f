"""An estimate of the log's current time, which itself advances only when an entry is applied."""

from leto.resp import Request
from leto.server.program.session_machine import SessionMachine
from leto_adapters.runtime.clock import monotonic_us


class LogTimeEstimator:
    """The time of a machine's last request, plus the time since this process applied it."""

    def __init__(self, machine: SessionMachine) -> None:
        self._machine = machine
        self._applied_at_us = monotonic_us()
        machine.observers.append(self)

    @property
    def now_ms(self) -> int:
        """The estimate. It lags by the time that the request took to arrive here."""
        return self._machine.stamp_ms + (monotonic_us() - self._applied_at_us) // 1000

    def on_applied(self, request: Request, stamp_ms: int) -> None:  # noqa: ARG002 - as an observer
        """Note that the log's time has just advanced."""
        self._applied_at_us = monotonic_us()

    def on_restored(self) -> None:
        """Note that the log's time has just been restored from a snapshot."""
        self._applied_at_us = monotonic_us()
