"""Check that three nodes replicate a SQLite database that is much larger than their memory.

The first node imports an existing file, and the second joins it. A tenth more is written through
the log. The third node joins while a writer is busy, and the second is then killed and restarted.
This needs about eight times the size of the database on disk.
"""

import asyncio
import sqlite3
import sys
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path

import attrs

from benchmarks.support import report
from benchmarks.support.client import HOST
from benchmarks.support.processes import free_ports
from benchmarks.support.sqlite_nodes import CountingSqlite, SqliteNode
from leto_adapters.replicated.sqlite import Sqlite
from leto_adapters.runtime.driver import process_use

BLOB_BYTES = 500_000
MEMORY_MAX_BYTES = 200_000_000
INSERT = "insert into files (content) values (?)"


@attrs.frozen
class Outcome:
    """The measurements of one trial."""

    peak_bytes: dict[str, int]
    row_counts: dict[str, int]
    join_s: float
    writes_during_join: int
    slowest_write_s: float
    election_count: int
    restart_s: float
    missed_count: int  # the commands that the killed node has missed
    replayed_count: int  # the commands that it has applied after its restart

    @property
    def violations(self) -> list[str]:
        """The checks that failed."""
        is_broken = {
            "a node needs too much memory": max(self.peak_bytes.values()) > MEMORY_MAX_BYTES,
            "the nodes have different rows": len(set(self.row_counts.values())) > 1,
            "there was an election": self.election_count > 0,
            "a restart has replayed too much": self.replayed_count > self.missed_count,
        }
        return [text for text, broken in is_broken.items() if broken]

    def lines(self) -> list[str]:
        """Format the outcome as text."""
        peaks = [f"{name} {report.mebibytes(peak)}" for name, peak in self.peak_bytes.items()]
        return [
            f"peak memory: {', '.join(peaks)}",
            f"join under load: {self.join_s:.1f} s, {self.election_count} elections",
            f"writes meanwhile: {self.writes_during_join}, the slowest {self.slowest_write_s:.2f} s",
            f"restart: {self.restart_s:.1f} s",
            f"commands missed: {self.missed_count}, applied after the restart: {self.replayed_count}",
        ]


async def write_blobs(db: Sqlite, count: int, size_bytes: int) -> None:
    """Insert blobs one after the other."""
    for _ in range(count):
        await db.execute(INSERT, [bytes(size_bytes)])


async def write_until(db: Sqlite, stop_file: Path) -> list[float]:
    """Insert up to 200 small rows per second until a file exists; return the time of each."""
    durations_s = []
    while not stop_file.exists():  # noqa: ASYNC240
        started_at = time.monotonic()
        await db.execute(INSERT, [bytes(1000)])
        durations_s.append(time.monotonic() - started_at)
        await asyncio.sleep(0.005)
    return durations_s


async def inspect(db: Sqlite) -> dict[str, int]:
    """Catch up, and return the node's counters."""
    [(row_count,)] = await db.query("select max(id) from files")
    return {
        "rows": row_count,
        "term": db.node.status.current_term,
        "peak_bytes": process_use().peak_bytes,
        "commands": CountingSqlite.command_count,
    }


def measure(root: Path, size_bytes: int) -> Outcome:
    """Run the trial with a database of about `size_bytes`."""
    blob_count, missed_count = size_bytes // BLOB_BYTES, 20
    with closing(sqlite3.connect(root / "app.db")) as existing, existing:
        existing.execute("create table files (id integer primary key, content blob)")
        existing.executemany(INSERT, [[bytes(BLOB_BYTES)]] * blob_count)
    addresses = dict(zip("abc", (f"{HOST}:{port}" for port in free_ports(3)), strict=True))
    with ExitStack() as stack:

        def start(name: str, **options: object) -> SqliteNode:
            node = SqliteNode(root, name, address=addresses[name], patience_s=None, **options)
            stack.callback(node.kill)
            return node

        first = start("a", initial=root / "app.db")
        term = first.run(inspect)["term"]
        second = start("b", join=addresses["a"])
        second.run(inspect)
        first.run(write_blobs, blob_count // 10, BLOB_BYTES)

        first.start(write_until, root / "joined")
        started_at, third = time.monotonic(), start("c", join=addresses["a"])
        third.run(inspect)
        join_s = time.monotonic() - started_at
        (root / "joined").touch()
        durations_s = first.result()

        counters = {"b": second.run(inspect)}
        second.kill()
        first.run(write_blobs, missed_count, 1000)
        started_at, second = time.monotonic(), start("b", join=addresses["a"])
        counters["b restarted"] = second.run(inspect)
        restart_s = time.monotonic() - started_at
        counters |= {"a": first.run(inspect), "c": third.run(inspect)}
    return Outcome(
        peak_bytes={name: counters[name]["peak_bytes"] for name in sorted(counters)},
        row_counts={name: counters[name]["rows"] for name in ("a", "b restarted", "c")},
        join_s=join_s,
        writes_during_join=len(durations_s),
        slowest_write_s=max(durations_s),
        election_count=counters["a"]["term"] - term,
        restart_s=restart_s,
        missed_count=missed_count,
        replayed_count=counters["b restarted"]["commands"],
    )


def main() -> int:
    """Run the trial once."""
    parser = report.parser(__doc__)
    parser.add_argument("--megabytes", type=int, default=2000, help="size of the existing file")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=options.directory) as root:
        return report.run(
            lambda: measure(Path(root), options.megabytes * 1_000_000),
            as_json=options.json,
            within_s=1200,
        )


if __name__ == "__main__":
    sys.exit(main())
