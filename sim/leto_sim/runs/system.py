"""The interface between the runner and the system that it simulates."""

from collections.abc import Iterator, Mapping, Sequence

from leto_sim.reports.text import ClientOperation
from leto_sim.reports.trace import Journal
from leto_sim.reports.view.recording import Recording
from leto_sim.world.result import PropertyViolated, RunResult, Violation
from leto_sim.world.time import Scheduler


class System:
    """What a run simulates. This base class suits one layer of Leto, which has no nodes.

    Attributes:
        seed: The seed of every random choice in the run.
        scheduler: The source of virtual time.
        journal: The record of events, from which the digest and the trace are made.
    """

    level = ""  # for results; a run replaces it with the name of its own level

    def __init__(self, seed: int, scheduler: Scheduler, journal: Journal) -> None:
        self.seed = seed
        self.scheduler = scheduler
        self.journal = journal

    @staticmethod
    def without_nodes(seed: int, *, traced: bool) -> System:
        """Return a system that has only a clock and a journal."""
        scheduler = Scheduler()
        return System(seed, scheduler, Journal(scheduler, tuple, traced=traced))

    def check_history(self) -> None:
        """Check the clients' history. This may take long, and advances no virtual time."""

    def result(self, error: PropertyViolated | None = None) -> RunResult:
        """Return the result of the run so far, with `error` as its violation if given."""
        journal, now = self.journal, self.scheduler.now
        return RunResult(
            seed=self.seed,
            level=self.level,
            events=journal.events,
            virtual_time_us=now,
            elections=0,
            commits=0,
            digest=journal.digest,
            violation=None if error is None else self._to_violation(error),
            last_events=journal.last_events,
            exemptions=dict(journal.exemption_counts),
        )

    def _to_violation(self, error: PropertyViolated) -> Violation:
        return Violation.found(error, event=self.journal.events, time_us=self.scheduler.now)

    def history_lines(self) -> Iterator[str]:
        """Yield the clients' history in the format of `leto_sim.lincheck.history`, if any."""
        return iter(())

    def operations(self) -> Iterator[ClientOperation]:
        """Yield all client operations, answered or not, for display."""
        return iter(self.journal.operations)

    def describe_nodes(self) -> Mapping[str, Sequence[str]]:
        """Return a multi-line description of each node, by name."""
        return {}

    def describe_machines(self) -> Iterator[str]:
        """Yield each running state machine's content."""
        return iter(())

    def record(self) -> Recording:
        """Start recording for the HTML view. The run must be traced, and not yet started."""
        recording = Recording(tuple)
        self.journal.listener = recording.on_trace_line
        return recording
