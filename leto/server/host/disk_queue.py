"""The jobs for the node's disk, in order.

Responsible for numbering the jobs, and for giving the results of each job to the part that has ordered it. After a
failed job the contents of the disk are unknown, so this node orders no other job (design: fail-stop).
"""

from collections import deque
from collections.abc import Callable, Generator, Sequence
from typing import TypeAlias, TypeVar

from leto.raft.errors import EventOutOfOrder
from leto.server.host.turn import Turn
from leto.server.world import DiskJob
from leto.wal import Step

JobCallback: TypeAlias = Callable[[tuple[bytes, ...]], None]
"""Called with the results of a job's reads."""

Result = TypeVar("Result")

DiskJobs: TypeAlias = Generator[Sequence[Step], tuple[bytes, ...], Result]
"""One job after another: yields the steps of each, and is sent the results of its reads."""


class DiskQueue:
    """Jobs that the world performs, in order."""

    def __init__(self, turn: Turn) -> None:
        self._turn = turn
        self._last_job_id = 0
        self._outstanding: deque[tuple[int, JobCallback]] = deque()
        self.has_failed = False

    def submit(self, steps: Sequence[Step], on_done: JobCallback) -> None:
        """Order these steps; `then` is called when all of them are done."""
        if self.has_failed:
            return
        self._last_job_id += 1
        self._outstanding.append((self._last_job_id, on_done))
        # Last: the disk's thread would compete with the event loop, which has bytes to transmit.
        self._turn.emit_last(DiskJob(self._last_job_id, tuple(steps)))

    def submit_all(
        self,
        jobs: DiskJobs[Result],
        on_done: Callable[[Result], None],
        data: tuple[bytes, ...] | None = None,
    ) -> None:
        """Order one job after the other; `then` is called with the generator's result."""
        try:
            steps = next(jobs) if data is None else jobs.send(data)
        except StopIteration as end:
            on_done(end.value)
        else:
            self.submit(steps, lambda data: self.submit_all(jobs, on_done, data))

    def on_job_done(self, job: int, data: tuple[bytes, ...]) -> None:
        """The world has done a job.

        Raises:
            EventOutOfOrder: an earlier job is not done yet.
        """
        if not self._outstanding or self._outstanding[0][0] != job:
            raise EventOutOfOrder(f"job {job} is not the oldest outstanding one")
        _, then = self._outstanding.popleft()
        then(data)

    def on_job_failed(self) -> None:
        """A job has failed: the parts that wait for results will not get any."""
        self.has_failed = True
        self._outstanding.clear()
