"""Compare BullMQ's jobs per second on Leto and on a redis-server that syncs every write.

BullMQ adds 20 jobs at a time at the leader of three nodes, and then one worker runs 20 at a time.
Each step of a job is a script. The systems are measured alternately. This needs `npm ci --prefix
tests/applications`.
"""

import json
import shutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

import attrs

from benchmarks.faults.queues import NODE_MODULES
from benchmarks.support.cluster import redis_server, scratch_directory, three_nodes
from benchmarks.support.processes import Failure
from benchmarks.support.report import middle, parser, run, table

WITHIN_S = 1800
ONE_RUN_WITHIN_S = 120
LETO, REDIS = "Leto", "redis-server"


@attrs.frozen(kw_only=True)
class Jobs:
    """Jobs a second: medians of all rounds."""

    added: float
    done: float


@attrs.frozen(kw_only=True)
class Report:
    """The jobs of each system."""

    systems: Mapping[str, Jobs]
    violations: tuple[str, ...] = ()

    def lines(self) -> Sequence[str]:
        """A row for each system, with its share of redis-server's jobs."""
        redis = self.systems[REDIS]
        rows = [
            (
                name,
                f"{jobs.added:,.0f}",
                f"{jobs.added / redis.added:.2f}",
                f"{jobs.done:,.0f}",
                f"{jobs.done / redis.done:.2f}",
            )
            for name, jobs in self.systems.items()
        ]
        return table(("jobs a second", "added", "of redis", "done", "of redis"), rows)


def measure(parent: Path | None, *, jobs: int, rounds: int, leto: Path | None) -> Report:
    """Run BullMQ with each system in turns."""
    with (
        scratch_directory(parent) as scratch,
        three_nodes(scratch, leto=leto) as cluster,
        redis_server(scratch) as redis,
    ):
        ports = {LETO: cluster.leader.port, REDIS: redis.port}
        in_turns = [
            {name: _run_bullmq(port, jobs) for name, port in ports.items()} for _ in range(rounds)
        ]
    return Report(
        systems={
            name: Jobs(
                added=middle([systems[name].added for systems in in_turns]),
                done=middle([systems[name].done for systems in in_turns]),
            )
            for name in ports
        }
    )


def _run_bullmq(port: int, jobs: int) -> Jobs:
    node = shutil.which("node")
    if node is None or not (NODE_MODULES / "bullmq").is_dir():
        raise Failure("BullMQ needs node, and `npm ci --prefix tests/applications`")
    command = [
        node,
        str(Path(__file__).with_name("bullmq.js")),
        str(NODE_MODULES),
        str(port),
        str(jobs),
    ]
    try:
        ended = subprocess.run(
            command, check=True, capture_output=True, text=True, timeout=ONE_RUN_WITHIN_S
        )
    except subprocess.SubprocessError as error:
        raise Failure(f"{error}\n{error.stderr}") from error
    return Jobs(**json.loads(ended.stdout))


def main() -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    flags.add_argument("--jobs", type=int, default=2_000, metavar="N", help="default: 2000")
    flags.add_argument("--rounds", type=int, default=3, metavar="N", help="default: 3")
    flags.add_argument("--leto", type=Path, metavar="PATH", help="measure this program instead")
    arguments = flags.parse_args()
    return run(
        lambda: measure(
            arguments.directory,
            jobs=arguments.jobs,
            rounds=arguments.rounds,
            leto=arguments.leto,
        ),
        as_json=arguments.json,
        within_s=WITHIN_S,
    )


if __name__ == "__main__":
    sys.exit(main())
