"""Compare the replicated database with a local file, an earlier release and PostgreSQL.

All systems run at the same time, and take turns. The file is in WAL mode and syncs every commit.
PostgreSQL has two standbys, one of which confirms each commit. Writers are processes, spread over
the three hosts; a single writer runs on each host in turn. A read is cold: another connection has
just written. The queries at a follower repeat one lookup on a host that does not lead, without and
with a lease. The row about GET is for the server, whose reads are the database's read barriers.

`make bench-database` installs the other systems, and runs this.
"""

import json
import re
import shutil
import sqlite3
import subprocess
import sys
import time
from argparse import Namespace
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from statistics import mean, median

import attrs

from benchmarks.speed import database_peers_worker as worker
from benchmarks.support import postgres, report
from benchmarks.support.client import HOST, Client
from benchmarks.support.cluster import Cluster, scratch_directory, three_nodes
from benchmarks.support.processes import Failure, Program, free_ports, wait_until
from benchmarks.support.relay import delayed_ports
from leto_adapters.database.node.protocol import SOCKET_NAME

LETO, EARLIER, FILE, POSTGRES = "Leto", "earlier release", "file", "PostgreSQL"
WRITERS_PER_HOST = 8
FOLLOWER_GET = "GET at a follower"
SCHEMA = f"""
    create table events (id {{serial}} primary key, body text);
    create table items (id integer primary key, name text, count integer);
    with recursive n (i) as (select 1 union all select i + 1 from n where i < {worker.ROW_COUNT})
    insert into items select i, {{random_text}}, 0 from n"""  # noqa: S608 - a constant


def worker_command(python: str, function: str, *arguments: object) -> list[str]:
    """Return the command that calls a function of the worker, with that Python's own Leto."""
    return [python, "-P", worker.__file__, function, json.dumps(arguments)]


def _is_leader(port: int) -> bool:
    with Client(port) as client:
        return client.call("INFO", "replication")["role"] == "master"


@attrs.define
class System:
    """A running database, with the target of each host and the commits that it has acknowledged."""

    targets: Sequence[str]
    python: str = sys.executable
    ports: Sequence[int] = ()  # those of Leto's nodes, in the order of the targets
    commit_count: int = 0

    def call(self, function: str, *arguments: object):
        """Return the result of a function of the worker."""
        command = worker_command(self.python, function, *arguments)
        done = subprocess.run(command, capture_output=True, text=True, check=False)  # noqa: S603
        if done.returncode:
            raise Failure(done.stderr)
        return json.loads(done.stdout)

    def _rate(self, function: str, *arguments: object) -> float:
        rate, commit_count = self.call(function, *arguments)
        self.commit_count += commit_count
        return rate

    def read(self, sql: str, *, has_busy_thread: bool) -> float:
        """Return the queries per second."""
        return self._rate("reads", self.targets[0], sql, has_busy_thread)

    def query_at_follower(self, seconds: float, *, lease_ms: int = 0) -> float:
        """Return the queries per second on a host that does not lead. Only Leto has a lease."""
        if not self.ports:
            return self.call("queries", self.targets[-1], seconds)
        self.call("total", self.targets[0])  # waits for an election
        leader = next(filter(_is_leader, self.ports))
        follower = self.targets[self.ports.index(leader) - 1]
        with Client(leader) as client:
            client.call("RAFT", "LEASE", lease_ms)
            rate = self.call("queries", follower, seconds)
            client.call("RAFT", "LEASE", 0)
        return rate

    def write_alone(self, workload: str, seconds: float) -> float:
        """Return the commits per second of one writer, as the mean of the hosts."""
        return mean(self._rate("writes", [one], workload, seconds / 3) for one in self.targets)

    def write_together(self, workload: str, seconds: float) -> float:
        """Return the commits per second of all writers."""
        return self._rate("writes", [*self.targets] * WRITERS_PER_HOST, workload, seconds)


@attrs.define
class Outcome:
    """For each case and each of its runs, the operations per second of each system."""

    rates: dict[str, list[dict[str, float]]] = attrs.Factory(dict)
    violations: list[str] = attrs.Factory(list)

    def add(self, case: str, systems: dict, measure_one: Callable[..., float]) -> None:
        """Run a case once on each system."""
        run = {name: measure_one(system) for name, system in systems.items()}
        self.rates.setdefault(case, []).append(run)

    def lines(self) -> list[str]:
        """Format Leto's rate, and its ratio to each other system's with the range of the runs."""
        others, rows = (EARLIER, FILE, POSTGRES), []
        for case, runs in self.rates.items():
            ratios = [[run[LETO] / run[name] for run in runs if name in run] for name in others]
            cells = [report.with_range(rounds) if rounds else "" for rounds in ratios]
            rows.append([case, f"{median(run[LETO] for run in runs):.0f}", *cells])
        return report.table(["", "per second", *(f"/ {name}" for name in others)], rows)


@contextmanager
def replicated(python: str, initial: Path, round_trip_ms: float) -> Iterator[System]:
    """Run three hosts with that Python's Leto, which start from a copy of `initial`."""
    ports = free_ports(3)
    directories = [initial.with_name(f"host-{port}") for port in ports]
    with delayed_ports(ports, round_trip_ms) as far_ports, ExitStack() as stack:
        peers = [f"{HOST}:{port}" for port in far_ports]
        for port, peer, directory in zip(ports, peers, directories, strict=True):
            arguments = {"address": f"{HOST}:{port}", "advertise": peer, "peers": peers}
            arguments["initial"] = str(initial) if port == ports[0] else None
            command = worker_command(python, "host", str(directory), arguments)
            program = Program(name=peer, command=command, log=directory.with_suffix(".log"))
            program.start()
            stack.callback(program.stop)
        for directory in directories:
            wait_until(f"a node in {directory}", (directory / SOCKET_NAME).exists, timeout_s=120)
        yield System([str(directory) for directory in directories], python, ports)


@contextmanager
def databases(
    flags: Namespace, pythons: dict[str, str], round_trip_ms: float
) -> Iterator[dict[str, System]]:
    """Run all systems, with the same rows."""
    with scratch_directory(flags.directory) as root, ExitStack() as stack:
        initial = root / "initial.db"
        with closing(sqlite3.connect(initial)) as db:
            db.executescript(SCHEMA.format(serial="integer", random_text="hex(randomblob(16))"))
            db.execute("pragma journal_mode = wal")
        systems = {FILE: System([str(shutil.copy(initial, root / "local.db"))] * 3)}
        for name, python in pythons.items():
            systems[name] = stack.enter_context(replicated(python, initial, round_trip_ms))
        if flags.postgres:
            sql = SCHEMA.format(serial="serial", random_text="md5(i::text)") + "; analyze"
            servers = postgres.three_servers(flags.postgres, flags.directory, round_trip_ms, sql)
            systems[POSTGRES] = System(stack.enter_context(servers))
        yield systems


def cases(seconds: float, round_trip_ms: float) -> dict[str, Callable[[System], float]]:
    """Return the measurements by their names. Cold reads do not depend on the network."""
    alone = partial(System.write_alone, seconds=seconds)
    together = partial(System.write_together, seconds=seconds)
    query = partial(System.query_at_follower, seconds=seconds)
    on_network = {
        "query at a follower": query,
        "query at a follower, lease": partial(query, lease_ms=500),
        "1 writer, statements": partial(alone, workload="inserts"),
        "1 writer, transactions": partial(alone, workload="own rows"),
        "24 writers, statements": partial(together, workload="inserts"),
        "24 transactions, different pages": partial(together, workload="own rows"),
        "24 transactions, one row": partial(together, workload="one row"),
    }
    if round_trip_ms:
        return {f"{name}, {round_trip_ms:g} ms": case for name, case in on_network.items()}
    return {
        "cold scan": partial(System.read, sql=worker.SCAN, has_busy_thread=False),
        "200 cold rows, busy thread": partial(
            System.read, sql=worker.LOOKUPS, has_busy_thread=True
        ),
        **on_network,
    }


def follower_gets_per_s(cluster: Cluster, seconds: float) -> float:
    """Return the rate of one client's GET at a follower of a server."""
    with next(node for node in cluster.nodes if not node.leads).client() as client:
        count, end_at = 0, time.perf_counter() + seconds
        while time.perf_counter() < end_at:
            client.call("GET", "key")
            count += 1
    return count / seconds


def measure(flags: Namespace) -> Outcome:
    """Run the cases that the flags select."""
    outcome, pythons = Outcome(), {LETO: sys.executable}
    if flags.earlier:
        pythons[EARLIER] = str(flags.earlier.absolute())
    for round_trip_ms in flags.round_trip_ms:
        with databases(flags, pythons, round_trip_ms) as systems:
            for name, case in [*cases(flags.seconds, round_trip_ms).items()] * flags.runs:
                if flags.only.search(name):
                    outcome.add(name, systems, case)
            for name, system in systems.items():
                if (total := system.call("total", system.targets[-1])) != system.commit_count:
                    outcome.violations.append(
                        f"{name} has {total} of {system.commit_count} commits"
                    )
    if not flags.only.search(FOLLOWER_GET):
        return outcome
    with ExitStack() as stack:
        clusters = {}
        for name, python in pythons.items():
            root = stack.enter_context(scratch_directory(flags.directory))
            clusters[name] = stack.enter_context(
                three_nodes(root, leto=Path(python).with_name("leto"))
            )
        for _ in range(flags.runs):
            outcome.add(FOLLOWER_GET, clusters, partial(follower_gets_per_s, seconds=flags.seconds))
    return outcome


def main() -> int:
    """Run the benchmark, and return the exit code."""
    parser = report.parser(__doc__)
    parser.add_argument("--earlier", type=Path, help="a Python that has an earlier release of Leto")
    parser.add_argument("--postgres", type=Path, help="the folder of its programs; needs psycopg")
    parser.add_argument(
        "--round-trip-ms", type=float, nargs="*", default=[0, 2], help="between the hosts"
    )
    parser.add_argument("--seconds", type=float, default=1, help="duration of each test of writes")
    parser.add_argument("--runs", type=int, default=3, help="how often each case runs")
    parser.add_argument(
        "--only", type=re.compile, default="", metavar="REGEX", help="run only the cases that match"
    )
    flags = parser.parse_args()
    within_s = int(flags.runs * (600 + 100 * flags.seconds))
    return report.run(partial(measure, flags), as_json=flags.json, within_s=within_s)


if __name__ == "__main__":
    sys.exit(main())
