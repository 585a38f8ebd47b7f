"""Check that a migration rewrites a large table of the replicated database in bounded memory.

The table is rebuilt as Django and Alembic do it, in one transaction, by the process that runs the
leader's node. Its rows do not compress. This needs about twenty times its size on disk.
"""

import sqlite3
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path

import attrs

from benchmarks.support import report
from benchmarks.support.client import Client
from benchmarks.support.database_hosts import node_pid, open_database, query, three_hosts
from leto_adapters.runtime.resources import process_use

ROW_BYTES = 1000
MEMORY_MAX_BYTES = 300_000_000
MIGRATION = """
    begin immediate;
    create table new_files (id integer primary key, content blob not null, size integer not null);
    insert into new_files select id, content, length(content) from files;
    drop table files;
    alter table new_files rename to files;
    commit"""


@attrs.frozen
class Outcome:
    """The measurements of one migration."""

    local_s: float
    replicated_s: float
    peak_bytes: list[int]
    election_count: int
    is_complete: bool  # on every host

    @property
    def violations(self) -> list[str]:
        """The checks that failed."""
        is_broken = {
            "a process needs too much memory": max(self.peak_bytes) > MEMORY_MAX_BYTES,
            "there was an election": self.election_count > 0,
            "a host lacks rows": not self.is_complete,
        }
        return [text for text, broken in is_broken.items() if broken]

    def lines(self) -> list[str]:
        """Format the outcome as text."""
        return [
            f"migration: {self.replicated_s:.1f} s, and {self.local_s:.1f} s on a local file",
            f"peak memory: {', '.join(map(report.mebibytes, self.peak_bytes))}",
            f"elections: {self.election_count}",
        ]


def migrate(db: sqlite3.Connection) -> float:
    """Run the migration, close the connection, and return how many seconds it has taken."""
    with closing(db):
        started_at = time.monotonic()
        db.executescript(MIGRATION)
        return time.monotonic() - started_at


def migrate_replicated(directory: Path) -> float:
    """Run the migration on the replicated database."""
    return migrate(open_database(directory))


def current_term(address: str) -> int:
    """Ask a node for its term."""
    with Client(int(address.rpartition(":")[2])) as client:
        return int(client.information("raft")["term"])


def node_peak_bytes(directory: Path) -> int:
    """Return the peak memory of a node's process, on Linux."""
    status = Path(f"/proc/{node_pid(directory)}/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) << 10


def measure(root: Path, size_bytes: int) -> Outcome:
    """Migrate a table of this size on a cluster, and then in a local file."""
    file, row_count = root / "local.db", size_bytes // ROW_BYTES
    with closing(sqlite3.connect(file)) as db, db:
        db.execute("create table files (id integer primary key, content blob)")
        db.executemany(
            "insert into files values (?, randomblob(?))",
            ((n, ROW_BYTES) for n in range(row_count)),
        )
    with three_hosts(root, file) as hosts:
        first_term = current_term(hosts[0].address)
        replicated_s = hosts[0].process.submit(migrate_replicated, hosts[0].directory).result()
        sizes = [
            host.process.submit(query, host.directory, "select sum(size) from files")
            for host in hosts
        ]
        is_complete = all(size.result() == [(row_count * ROW_BYTES,)] for size in sizes)
        peak_bytes = [host.process.submit(process_use).result().peak_bytes for host in hosts]
        peak_bytes += [node_peak_bytes(host.directory) for host in hosts]
        election_count = current_term(hosts[0].address) - first_term
    local_s = migrate(sqlite3.connect(file, isolation_level=None))
    return Outcome(local_s, replicated_s, peak_bytes, election_count, is_complete)


def main() -> int:
    """Run the benchmark, and return the exit code."""
    flags = report.parser(__doc__)
    flags.add_argument("--megabytes", type=int, default=1000, help="size of the table")
    arguments = flags.parse_args()

    def run() -> Outcome:
        with tempfile.TemporaryDirectory(dir=arguments.directory) as root:
            return measure(Path(root), arguments.megabytes * 1_000_000)

    return report.run(run, as_json=arguments.json, within_s=300 + 2 * arguments.megabytes)


if __name__ == "__main__":
    sys.exit(main())
