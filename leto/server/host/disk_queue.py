"""The ordered queue of a node's disk jobs.

A job is a sequence of file operations, its steps.

The queue numbers the jobs, and passes the result of each job to its callback. After a failure the
contents of the disk are unknown, so no further job is submitted (fail-stop).
"""

from collections import deque
from collections.abc import Callable, Generator, Sequence
from functools import partial

from leto.raft.errors import EventOutOfOrder
from leto.server.host.tasks import Task, drive
from leto.server.host.turn import Turn
from leto.server.world import DiskJob
from leto.wal import DiskOperation, ReadAt

type JobCallback = Callable[[tuple[bytes, ...]], None]
"""A callback that receives the results of a job's read steps."""


type DiskJobs[Result] = Generator[Sequence[DiskOperation], tuple[bytes, ...], Result]
"""A generator that yields the steps of one job at a time, and is sent each job's read results."""


class DiskQueue:
    """The disk jobs that have been submitted to the I/O layer and have not finished yet."""

    def __init__(self, turn: Turn) -> None:
        self._turn = turn
        self._last_job_id = 0
        self._outstanding: deque[tuple[int, JobCallback]] = deque()
        self.has_failed = False

    @property
    def submitted_job_count(self) -> int:
        """The number of jobs that have been submitted since the node started."""
        return self._last_job_id

    @property
    def finished_job_count(self) -> int:
        """The number of submitted jobs that are no longer outstanding."""
        return self._last_job_id - len(self._outstanding)

    def submit(self, steps: Sequence[DiskOperation], on_done: JobCallback) -> None:
        """Submit the steps as one job, and call `on_done` when all of them have finished."""
        if self.has_failed:
            return
        self._last_job_id += 1
        self._outstanding.append((self._last_job_id, on_done))
        # Emitted last, because the disk thread would otherwise compete with the event loop while
        # that still has bytes to send.
        self._turn.emit_last(DiskJob(self._last_job_id, tuple(steps)))

    def submit_all[Result](self, jobs: DiskJobs[Result], on_done: Callable[[Result], None]) -> None:
        """Run the jobs of a generator one by one, then call `on_done` with its return value."""
        drive(jobs, self.submit, on_done)

    def read(self, operation: ReadAt) -> Task[bytes]:
        """Submit one read as a job, and return its data."""
        results: tuple[bytes, ...] = yield partial(self.submit, (operation,))
        return results[0]

    def on_job_done(self, job_id: int, read_results: tuple[bytes, ...]) -> None:
        """Remove the oldest job, and call its callback with the results of its reads.

        Raises:
            EventOutOfOrder: `job_id` is not the oldest outstanding job.
        """
        if not self._outstanding or self._outstanding[0][0] != job_id:
            raise EventOutOfOrder(f"job {job_id} is not the oldest outstanding one")
        _, on_done = self._outstanding.popleft()
        on_done(read_results)

    def on_job_failed(self) -> None:
        """Enter the failed state. The callbacks of outstanding jobs will never be called."""
        self.has_failed = True
        self._outstanding.clear()
