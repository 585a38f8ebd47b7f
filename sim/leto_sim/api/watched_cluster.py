"""The cluster of `ClusterStateMachine`: it lists its calls, and one that hangs fails the test."""

from collections.abc import Callable, Generator
from contextlib import contextmanager
from functools import partial
from typing import Any

from leto.raft.types import Micros
from leto.resp import Reply
from leto_sim.api.hypothesis_settings import adapt_calling_test
from leto_sim.api.machine_check.report import format_object
from leto_sim.api.simulated_cluster import Pending, SimulatedCluster
from leto_sim.api.timeline import Timeline, describe_missing_answer
from leto_sim.reports.notation import shorten
from leto_sim.reports.python_source import format_call, format_value
from leto_sim.runs.answers import Answer
from leto_sim.workloads import Query
from leto_sim.world.result import PropertyViolated, SimulationFailed
from leto_sim.world.time import MS, detect_stalled_time

# ruff: noqa: ANN401 - the options of the inherited methods


class WatchedCluster(SimulatedCluster):
    """A `SimulatedCluster` with the time limit, which holds while virtual time advances.

    Attributes:
        timeline: Gets each call, answer and fault of a call. It is None while Hypothesis searches,
            because formatting them takes time.
    """

    timeline: Timeline | None = None
    _is_awaiting = False  # whether a caller waits in a request, whose row will show the outcome
    _awaited: Pending | None = None

    def run_for(self, for_us: Micros) -> None:
        with self._watching():
            super().run_for(for_us)

    def run_until(self, condition: Callable[[], object], **options: Any) -> None:
        with self._watching():
            super().run_until(condition, **options)

    @contextmanager
    def _watching(self) -> Generator[None]:
        try:
            with detect_stalled_time(self._run.scheduler):
                yield
        except PropertyViolated as error:  # the cluster has converted all other violations
            adapt_calling_test(shrinks=False)
            raise SimulationFailed(self._run.result(error)) from error

    # --- The timeline ---

    def propose(self, command: bytes, to: str | None = None, **options: Any) -> bytes:
        request = partial(super().propose, command, to, **options)
        if self.timeline is None:
            return request()
        self._check_command(command)
        notation = self.timeline.notation
        format_result: Callable[[bytes], str] = partial(notation.result, command)
        return self._list(notation.command(command), request, format_result)

    def query(self, kind: Any, answer: Any = None, at: str | None = None, **options: Any) -> Any:
        request = partial(super().query, kind, answer, at, **options)
        if self.timeline is None:
            return request()
        function = kind.answer if isinstance(kind, Query) else answer
        return self._list(f"query({shorten(format_object(function))})", request, _format_result)

    def command(self, *words: str | bytes | int, **options: Any) -> Reply:
        request = partial(super().command, *words, **options)
        if self.timeline is None:
            return request()
        return self._list(shorten(format_call("command", words, {})), request, _format_result)

    def submit(self, command: bytes, to: str | None = None) -> Pending:
        if self.timeline is not None and not self._is_awaiting:
            self._check_command(command)
            self.add_row(f"{self.timeline.notation.command(command)} is submitted")
        return super().submit(command, to)

    def add_row(self, text: str) -> None:
        """Add an event at the present time to the timeline, if there is one."""
        if self.timeline is not None:
            self.timeline.add(self._clock_us, text)

    @property
    def _clock_us(self) -> Micros:
        """The virtual time with the pauses of scripts, so that it advances as `now_ms` does."""
        return self.now_us + self._script_pauses_ms * MS

    def _list[ResultT](
        self, call: str, request: Callable[[], ResultT], format_result: Callable[[ResultT], str]
    ) -> ResultT:
        """Make a request, and list it with its outcome."""
        assert self.timeline is not None, "the callers have checked that"
        row = self.timeline.add(self._clock_us, call)
        self._is_awaiting = True
        try:
            attempt = self.attempt(request)
        finally:
            self._is_awaiting, self._awaited = False, None
        if attempt.error is None:
            row.end(self._clock_us, format_result(attempt.result()))
        else:
            row.end(self._clock_us, describe_missing_answer(attempt.error))
        return attempt.result()

    def _deliver(self, name: str, pending: Pending) -> None:
        if self.timeline is not None and pending.is_settled:
            arrives = "arrives late at" if self._is_running(name) else "is lost at the stopped node"
            self.add_row(f"{self.timeline.notation.command(pending.command)} {arrives} {name}")
        elif self._is_awaiting:
            self._awaited = pending
        super()._deliver(name, pending)

    def _on_answer(self, pending: Pending, answer: Answer) -> None:
        """List an answer for which no caller waits."""
        if self.timeline is not None and (pending is not self._awaited or pending.is_settled):
            notation, command = self.timeline.notation, pending.command
            call = f"the earlier {notation.command(command)}"
            if isinstance(answer, bytes):
                self.add_row(f"{call} is applied  ->  {notation.result(command, answer)}")
            else:
                self.add_row(f"{call}  ->  {describe_missing_answer(answer)}")
        super()._on_answer(pending, answer)

    def _on_interrupted(self, name: str, *, crashes: bool) -> None:
        self.add_row(f"{name} crashes and restarts" if crashes else f"{name} is cut off")


def _format_result(result: object) -> str:
    return shorten(format_value(result))
