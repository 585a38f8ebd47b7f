"""Compare the replicated database on three hosts with a local SQLite file, in the same run.

The local file is in WAL mode, and syncs every commit. Reads are `get()` calls of Django's ORM, each
with its read barrier; their figure is the application's processor time, without that of the nodes.
Each write is a transaction that reads a row and updates it.
"""

import sqlite3
import sys
import tempfile
import time
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from statistics import median

import attrs

from benchmarks.support import report
from benchmarks.support.database_hosts import new_process, open_database, query, three_hosts

ROW_COUNT = 10_000
READS_PER_ROUND = 500
READS_PER_NEW_CONNECTION = 10
ROUNDS = 31
CREATE = f"""
    create table items (id integer primary key, name text, count integer);
    with recursive n (i) as (select 1 union all select i + 1 from n limit {ROW_COUNT})
    insert into items select i, hex(randomblob(20)), 0 from n"""  # noqa: S608 - a constant


@attrs.frozen
class Outcome:
    """The measurements of one run."""

    local_read_us: float
    read_us: float
    new_connection_ratio: float  # the cost of a short request, to that on a local file
    barrier_us: float
    local_commits_per_s: float
    commits_per_s: float  # of one writer, as the median of the hosts
    contended_commits_per_s: float
    busy_worker_ratio: float  # one writer's rate beside a worker that computes, to that without
    lost_updates: int

    @property
    def violations(self) -> list[str]:
        """The checks that failed."""
        return [f"{self.lost_updates} updates were lost"] if self.lost_updates else []

    def lines(self) -> list[str]:
        """Format the outcome as text."""
        return [
            f"read: {self.read_us:.0f} µs, {self.read_us / self.local_read_us:.2f} of a local file",
            f"request with a new connection: {self.new_connection_ratio:.2f} of a local file",
            f"read barrier at a follower or the leader: {self.barrier_us:.0f} µs",
            (
                f"one writer: {self.commits_per_s:.0f} commits/s,"
                f" {self.commits_per_s / self.local_commits_per_s:.2f} of a local file"
            ),
            (
                f"six writers: {self.contended_commits_per_s:.0f} commits/s,"
                f" {self.contended_commits_per_s / self.commits_per_s:.2f} of one writer"
            ),
            f"one writer beside a worker that computes: {self.busy_worker_ratio:.2f} of its rate",
        ]


def measure_reads(directory: Path, local_file: Path) -> tuple[float, float, float]:
    """Return the processor time of a read from the file and from the cluster, in microseconds.

    Both are from the round with the median ratio, because a machine's speed drifts. The third
    result is the ratio for a short request that opens its connection, as Django's do by default.
    """
    import django  # noqa: PLC0415 - only this process needs it
    from django.conf import settings  # noqa: PLC0415
    from django.db import connections, models  # noqa: PLC0415

    settings.configure(
        DATABASES={
            "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": local_file},
            "replicated": {"ENGINE": "leto_adapters.database.django", "NAME": directory},
        }
    )
    django.setup()

    class Item(models.Model):  # noqa: DJ008
        name, count = models.TextField(), models.IntegerField()

        class Meta:
            app_label, db_table = "shop", "items"

    def measure(alias: str) -> float:
        Item.objects.using(alias).get(id=1)
        started_at = time.thread_time()
        for number in range(READS_PER_ROUND):
            Item.objects.using(alias).get(id=1 + number * 7919 % ROW_COUNT)
        return (time.thread_time() - started_at) / READS_PER_ROUND * 1e6

    def measure_request(alias: str) -> float:
        started_at = time.thread_time()
        connections[alias].close()
        for number in range(READS_PER_NEW_CONNECTION):
            Item.objects.using(alias).get(id=1 + number * 7919 % ROW_COUNT)
        return time.thread_time() - started_at

    pairs = [(measure("default"), measure("replicated")) for _ in range(ROUNDS)]
    ratios = [measure_request("replicated") / measure_request("default") for _ in range(ROUNDS)]
    return *sorted(pairs, key=lambda pair: pair[1] / pair[0])[ROUNDS // 2], median(ratios)


def measure_barrier(directory: Path) -> float:
    """Return the median time of a read that passes its own barrier, in microseconds."""
    durations = []
    with closing(open_database(directory)) as db:
        for _ in range(200):
            started_at = time.perf_counter()
            db.execute("select name from items where id = 1").fetchall()
            durations.append(time.perf_counter() - started_at)
    return median(durations) * 1e6


def open_local(file: Path) -> sqlite3.Connection:
    """Open a local file that syncs every commit."""
    db = sqlite3.connect(file, isolation_level=None)
    db.executescript("pragma journal_mode = wal; pragma synchronous = full")
    return db


def write_until(open_connection, end_at: float) -> int:
    """Increment a counter until a time, and return the number of commits."""
    commit_count = 0
    with closing(open_connection()) as db:
        while time.time() < end_at:
            db.execute("begin immediate")
            [(count,)] = db.execute("select count from items where id = 1")
            db.execute("update items set count = ? where id = 1", [count + 1])
            db.execute("commit")
            commit_count += 1
    return commit_count


def compute_until(end_at: float) -> None:
    """Keep the interpreter busy until a time."""
    while time.time() < end_at:
        sum(number * number for number in range(1000))


def measure(root: Path, seconds: float) -> Outcome:
    """Run all measurements in a directory."""
    local_file = root / "local.db"
    with closing(open_local(local_file)) as db:
        db.executescript(CREATE)
    with three_hosts(root, local_file) as hosts, ExitStack() as processes:
        writers = [(host, host.process) for host in hosts]
        writers += [(host, processes.enter_context(new_process())) for host in hosts]
        for host, process in writers:
            process.submit(query, host.directory, "select 1 from items limit 1").result()

        def count_commits(chosen) -> int:
            end_at = time.time() + seconds
            running = [
                process.submit(write_until, partial(open_database, host.directory), end_at)
                for host, process in chosen
            ]
            return sum(writer.result() for writer in running)

        alone, beside_busy = [], []
        for host, process in writers[3:]:
            alone.append(count_commits([(host, process)]))
            computing = host.process.submit(compute_until, time.time() + seconds)
            beside_busy.append(count_commits([(host, process)]))
            computing.result()
        together = count_commits(writers)
        host, worker = writers[-1]
        [(count,)] = worker.submit(query, host.directory, "select max(count) from items").result()
        barrier_us = worker.submit(measure_barrier, host.directory).result()
        local_read_us, read_us, new_connection_ratio = worker.submit(
            measure_reads, host.directory, local_file
        ).result()
    local_count = write_until(partial(open_local, local_file), time.time() + seconds)
    return Outcome(
        local_read_us=local_read_us,
        read_us=read_us,
        new_connection_ratio=new_connection_ratio,
        barrier_us=barrier_us,
        local_commits_per_s=local_count / seconds,
        commits_per_s=median(alone) / seconds,
        contended_commits_per_s=together / seconds,
        busy_worker_ratio=sum(beside_busy) / sum(alone),
        lost_updates=sum(alone) + sum(beside_busy) + together - count,
    )


def main() -> int:
    """Run the benchmark, and return the exit code."""
    flags = report.parser(__doc__)
    flags.add_argument("--seconds", type=float, default=5, help="duration of each test of writes")
    arguments = flags.parse_args()

    def run() -> Outcome:
        with tempfile.TemporaryDirectory(dir=arguments.directory) as root:
            return measure(Path(root), arguments.seconds)

    return report.run(run, as_json=arguments.json, within_s=300 + int(10 * arguments.seconds))


if __name__ == "__main__":
    sys.exit(main())
