"""Measure whether BullMQ and RQ run jobs as fast from a long backlog as from a short one.

Two servers get a backlog of 20,000 and of 200,000 jobs. A worker then runs the first 5,000 jobs of
each, in rounds that alternate between the servers. The servers are single nodes of Leto, and then
redis-servers. BullMQ needs `npm ci --prefix tests/applications`.
"""

import shutil
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import attrs
import redis
import rq

from benchmarks.faults.queues import NODE_MODULES
from benchmarks.support.client import HOST
from benchmarks.support.cluster import one_node, redis_server, scratch_directory
from benchmarks.support.processes import Failure
from benchmarks.support.report import middle, parser, run, table
from leto.steps import iter_small_chunks

WITHIN_S = 3600
BACKLOGS = (20_000, 200_000)
ROUNDS, JOBS_PER_ROUND = 10, 500


class BullMq:
    """A queue of BullMQ, and its worker."""

    def __init__(self, port: int) -> None:
        if shutil.which("node") is None or not (NODE_MODULES / "bullmq").is_dir():
            raise Failure("BullMQ needs node, and `npm ci --prefix tests/applications`")
        program = Path(__file__).with_suffix(".js")
        self._command = ["node", str(program), str(NODE_MODULES), str(port)]

    def add(self, job_count: int) -> None:
        """Add jobs that do nothing."""
        self._call("add", job_count)

    def run(self, job_count: int) -> float:
        """Run jobs, and return the seconds that this took."""
        return float(self._call("run", job_count))

    def _call(self, action: str, job_count: int) -> bytes:
        try:
            return subprocess.check_output([*self._command, action, str(job_count)])  # noqa: S603 - our own arguments
        except subprocess.SubprocessError as error:
            raise Failure(str(error)) from error


class Rq:
    """A queue of RQ, and a worker that does not fork."""

    def __init__(self, port: int) -> None:
        self._redis = redis.Redis(HOST, port, socket_timeout=None)
        self._queue = rq.Queue(connection=self._redis)

    def add(self, job_count: int) -> None:
        """Enqueue a job that does nothing, and copy it, which is several times as fast."""
        first = self._queue.enqueue("time.time")
        for job_ids in iter_small_chunks(f"{number:036}" for number in range(1, job_count)):
            pipeline = self._redis.pipeline(transaction=False)
            for job_id in job_ids:
                pipeline.copy(first.key, rq.job.Job.key_for(job_id))
            pipeline.rpush(self._queue.key, *job_ids).execute()

    def run(self, job_count: int) -> float:
        """Run jobs, and return the seconds that this took."""
        worker = rq.SimpleWorker([self._queue], connection=self._redis)
        started_s = time.perf_counter()
        worker.work(max_jobs=job_count, logging_level="WARNING")
        elapsed_s = time.perf_counter() - started_s
        worker.refresh()
        if worker.successful_job_count != job_count:
            raise Failure(f"RQ has run {worker.successful_job_count} of {job_count} jobs")
        return elapsed_s


QUEUES = {"BullMQ": BullMq, "RQ": Rq}


@attrs.frozen
class Speed:
    """The medians of all rounds with one backlog."""

    jobs_per_s: float
    processor_us: float  # of the server, per job


@attrs.frozen(kw_only=True)
class Backlogs:
    """The speeds with the short and the long backlog, by queue and server."""

    speeds: Mapping[str, Sequence[Speed]]
    violations: tuple[str, ...] = ()

    def lines(self) -> Sequence[str]:
        """Format a row for each queue and server."""
        rows = [
            (
                name,
                f"{short.jobs_per_s:,.0f}",
                f"{long.jobs_per_s:,.0f}",
                f"{long.jobs_per_s / short.jobs_per_s:.2f}",
                f"{short.processor_us:,.0f}",
                f"{long.processor_us:,.0f}",
            )
            for name, (short, long) in self.speeds.items()
        ]
        rates = [f"jobs/s with {size:,}" for size in BACKLOGS]
        return table(
            ("", *rates, "ratio", *[f"server us with {size:,}" for size in BACKLOGS]), rows
        )


def measure_speeds(parent: Path | None, start_server, queue_type) -> list[Speed]:
    """Return the speed of one queue on one kind of server, for each backlog."""
    with ExitStack() as stack:
        servers = [
            stack.enter_context(start_server(stack.enter_context(scratch_directory(parent))))
            for _ in BACKLOGS
        ]
        queues = [queue_type(server.port) for server in servers]
        for queue, size in zip(queues, BACKLOGS, strict=True):
            queue.add(size)
        rounds = [list(map(_run_round, servers, queues)) for _ in range(ROUNDS)]
    return [
        Speed(
            middle([each.jobs_per_s for each in speeds]),
            middle([each.processor_us for each in speeds]),
        )
        for speeds in zip(*rounds, strict=True)
    ]


def _run_round(server, queue) -> Speed:
    old_processor_s = server.program.processor_s()
    elapsed_s = queue.run(JOBS_PER_ROUND)
    processor_s = server.program.processor_s() - old_processor_s
    return Speed(JOBS_PER_ROUND / elapsed_s, 1e6 * processor_s / JOBS_PER_ROUND)


def measure(parent: Path | None, *, leto: Path | None) -> Backlogs:
    """Measure each queue on Leto and on redis-server."""
    starters = {"Leto": partial(one_node, leto=leto), "Redis": redis_server}
    return Backlogs(
        speeds={
            f"{queue} on {server}": measure_speeds(parent, start_server, queue_type)
            for queue, queue_type in QUEUES.items()
            for server, start_server in starters.items()
        }
    )


def main() -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    flags.add_argument("--leto", type=Path, metavar="PATH", help="measure this `leto` executable")
    arguments = flags.parse_args()
    return run(
        lambda: measure(arguments.directory, leto=arguments.leto),
        as_json=arguments.json,
        within_s=WITHIN_S,
    )


if __name__ == "__main__":
    sys.exit(main())
