"""Measure the writes and reads per second of a replicated SQLite, beside a local one.

Three nodes run in three processes, and the callers are tasks in the leader's process. The local
database has `synchronous=FULL` and commits each write, with SQLite's default rollback journal and
in WAL mode. Each write inserts a row of 100 bytes, and each read fetches one by its primary key.
"""

import asyncio
import sqlite3
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path

import attrs

from benchmarks.support import report
from benchmarks.support.client import HOST
from benchmarks.support.processes import free_ports
from benchmarks.support.sqlite_nodes import SqliteNode
from leto_adapters.replicated import ReadPolicy
from leto_adapters.replicated.sqlite import Sqlite

CREATE = "create table items (id integer primary key, body text)"
INSERT = "insert into items (body) values (?)", ("x" * 100,)
SELECT = "select body from items where id = ?", (1,)
DURATION_S = 3.0
LOCAL_WAL = "local, WAL"
REPLICATED = "replicated, 50 callers"


@attrs.frozen
class Rates:
    """The operations per second of each kind of database."""

    writes: dict[str, float]
    reads: dict[str, float]
    local_reads: dict[str, float]  # with `ReadPolicy.STALE`

    @property
    def violations(self) -> list[str]:
        """A violation if 50 writers reach less than half the rate of the local WAL database."""
        ratio = self.writes[REPLICATED] / self.writes[LOCAL_WAL]
        return [f"50 writers reach {ratio:.2f} of the local rate"] * (ratio < 1 / 2)

    def lines(self) -> list[str]:
        """Format the rates as a table."""
        columns = self.writes, self.reads, self.local_reads
        return report.table(
            ["per second", "writes", "reads", "stale reads"],
            [
                [kind, *(f"{rates[kind]:,.0f}" if kind in rates else "" for rates in columns)]
                for kind in self.writes
            ],
        )


def local_rate(operation: Callable[[], object]) -> float:
    """Return how often per second an operation completes."""
    count, started_at = 0, time.monotonic()
    while (elapsed_s := time.monotonic() - started_at) < DURATION_S:
        operation()
        count += 1
    return count / elapsed_s


async def replicated_rate(db: Sqlite, caller_count: int, policy: ReadPolicy | None) -> float:
    """Return the reads per second of concurrent callers, or their writes if `policy` is None."""
    started_at = time.monotonic()

    async def call_repeatedly() -> int:
        count = 0
        while time.monotonic() - started_at < DURATION_S:
            await (db.execute(*INSERT) if policy is None else db.query(*SELECT, policy=policy))
            count += 1
        return count

    counts = await asyncio.gather(*(call_repeatedly() for _ in range(caller_count)))
    return sum(counts) / (time.monotonic() - started_at)


def measure(root: Path) -> Rates:
    """Measure the local databases, and then the replicated one."""
    rates = Rates({}, {}, {})
    for kind, journal_mode in (("local, rollback journal", "delete"), (LOCAL_WAL, "wal")):
        with closing(sqlite3.connect(root / f"{journal_mode}.db", isolation_level=None)) as local:
            local.executescript(
                f"pragma journal_mode = {journal_mode}; pragma synchronous = full; {CREATE}"
            )
            rates.writes[kind] = local_rate(lambda: local.execute(*INSERT))
            rates.reads[kind] = local_rate(lambda: local.execute(*SELECT).fetchall())
    addresses = [f"{HOST}:{port}" for port in free_ports(3)]
    with ExitStack() as stack:
        nodes = []
        for name, address in zip("abc", addresses, strict=True):
            nodes.append(SqliteNode(root, name, address=address, join=addresses))
            stack.callback(nodes[-1].kill)
        leader = nodes[0]  # the first in `join` bootstraps the cluster
        leader.run(Sqlite.execute, CREATE)
        for node in nodes:
            node.run(Sqlite.query, *SELECT)
        for kind, caller_count in (("replicated, 1 caller", 1), (REPLICATED, 50)):
            rates.writes[kind] = leader.run(replicated_rate, caller_count, None)
            rates.reads[kind] = leader.run(replicated_rate, caller_count, ReadPolicy.INDEX)
            rates.local_reads[kind] = leader.run(replicated_rate, caller_count, ReadPolicy.STALE)
    return rates


def main() -> int:
    """Measure once."""
    options = report.parser(__doc__).parse_args()
    with tempfile.TemporaryDirectory(dir=options.directory) as root:
        return report.run(lambda: measure(Path(root)), as_json=options.json, within_s=300)


if __name__ == "__main__":
    sys.exit(main())
