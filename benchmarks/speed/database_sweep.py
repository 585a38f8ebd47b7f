"""Measure the processor time of bulk work on the replicated database, beside a local SQLite file.

The file is in WAL mode, and syncs every commit. Django runs each case on the file, and then on the
second of three hosts. Each round has new databases, and a ratio is the median of the rounds'
ratios. The nodes' time includes their idle work. The output is Markdown.
"""

import json
import sys
import tempfile
import time
from collections import deque
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

import attrs

from benchmarks.support import report
from benchmarks.support.database_hosts import new_process, node_pid, three_hosts
from benchmarks.support.processes import processor_time_s

APPS = ("auth", "contenttypes", "sessions", "sites", "redirects", "flatpages")
FILE_PRAGMAS = "pragma journal_mode = wal; pragma synchronous = full"
INSERT = "insert into t (body) values (?)"


class Times(NamedTuple):
    """The processor time of one case in one round."""

    file_s: float
    application_s: float
    nodes_s: float


@attrs.frozen
class Outcome:
    """The rounds of each case."""

    times: dict[str, list[Times]]
    violations: Sequence[str] = ()

    def lines(self) -> list[str]:
        """Format the outcome as a table."""
        rows = [
            [
                name,
                f"{report.middle([each.file_s for each in rounds]) * 1000:.1f} ms",
                report.with_range([each.application_s / each.file_s for each in rounds]),
                report.with_range(
                    [(each.application_s + each.nodes_s) / each.file_s for each in rounds]
                ),
            ]
            for name, rounds in self.times.items()
        ]
        return report.markdown_table(["", "File", "Application / file", "With the nodes"], rows)


def cases(alias: str, fixture: Path) -> dict[str, Callable[[], object]]:
    """Return the cases for one of Django's databases. Each uses the data of those before it."""
    from django.contrib.auth.models import Group, User  # noqa: PLC0415 - they need the settings
    from django.core.management import call_command  # noqa: PLC0415
    from django.db import connections, transaction  # noqa: PLC0415

    users, groups = User.objects.using(alias), Group.objects.using(alias)
    atomic = transaction.atomic(alias)

    def db():
        connections[alias].ensure_connection()
        return connections[alias].connection

    def times(count: int, work: Callable[[int], object]) -> Callable[[], object]:
        return lambda: deque(map(work, range(count)), maxlen=0)

    def migrate() -> None:
        call_command("migrate", database=alias, verbosity=0)

    def insert_many(count: int) -> None:
        db().executemany(INSERT, ([f"row number {n} " * 4] for n in range(count)))

    def reconnect(_number: int) -> None:
        connections[alias].close()
        users.filter(pk=1).exists()

    db().execute("create table t (id integer primary key, body text)")
    return {
        "migrate, 6 applications": migrate,
        "migrate, nothing to do": migrate,
        "executemany of 100,000 in a transaction": atomic(lambda: insert_many(100_000)),
        "executemany of 100 in autocommit": lambda: insert_many(100),
        "iteration over 100,000 rows": lambda: deque(db().execute("select * from t"), maxlen=0),
        "fetchone of 100,000 rows": lambda: deque(
            iter(db().execute("select * from t").fetchone, None), maxlen=0
        ),
        "fetchall of 100,000 rows": lambda: db().execute("select * from t").fetchall(),
        "5,000 inserts in a transaction": atomic(times(5000, lambda _: db().execute(INSERT, "x"))),
        "5,000 selects in a transaction": atomic(
            times(5000, lambda n: db().execute("select * from t where id = ?", [n]).fetchall())
        ),
        "update of 100,000 rows": lambda: db().execute("update t set body = upper(body)"),
        "iterdump": lambda: deque(db().iterdump(filter="t"), maxlen=0),
        "bulk_create of 5,000": lambda: users.bulk_create(
            User(username=f"u{n}") for n in range(5000)
        ),
        "bulk_create of 10": times(
            30, lambda k: users.bulk_create(User(username=f"s{k}-{n}") for n in range(10))
        ),
        "loaddata of 300": lambda: call_command("loaddata", fixture, database=alias, verbosity=0),
        "iterator() over 5,000": lambda: deque(users.iterator(), maxlen=0),
        "get_or_create": times(50, lambda n: groups.get_or_create(name=f"g{n}")),
        "unchanged update_or_create": times(50, lambda n: groups.update_or_create(name=f"g{n}")),
        "atomic() that only reads": times(50, atomic(lambda _: users.exists())),
        "a new connection and a query": times(40, reconnect),
    }


def measure_round(root: Path, directories: Sequence[Path]) -> dict[str, Times]:
    """Run all cases once. Django can be configured only once, so this needs a new process."""
    import django  # noqa: PLC0415 - only this process needs it
    from django.conf import settings  # noqa: PLC0415
    from django.core.management import call_command  # noqa: PLC0415

    settings.configure(
        INSTALLED_APPS=[f"django.contrib.{app}" for app in APPS],
        DATABASES={
            "default": {
                "ENGINE": "django.db.backends.sqlite3",
                "NAME": root / "local.db",
                "OPTIONS": {"init_command": FILE_PRAGMAS},
            },
            "replicated": {"ENGINE": "leto_adapters.database.django", "NAME": directories[1]},
        },
    )
    django.setup()
    call_command("migrate", "sites", "zero", verbosity=0)  # imports what the first case needs
    fixture, pids = root / "users.json", [*map(node_pid, directories)]
    users = [
        {"model": "auth.user", "pk": 10**6 + n, "fields": {"username": f"f{n}", "password": "x"}}
        for n in range(300)
    ]
    fixture.write_text(json.dumps(users))

    def measure(case: Callable[[], object]) -> tuple[float, float]:
        nodes_s, own_s = sum(map(processor_time_s, pids)), time.process_time()
        case()
        return time.process_time() - own_s, sum(map(processor_time_s, pids)) - nodes_s

    local, replicated = cases("default", fixture), cases("replicated", fixture)
    return {name: Times(measure(local[name])[0], *measure(replicated[name])) for name in local}


def measure(parent: Path | None, round_count: int) -> Outcome:
    """Run the rounds, each in a new directory below `parent`."""
    rounds = []
    for _ in range(round_count):
        with (
            tempfile.TemporaryDirectory(dir=parent) as root,
            three_hosts(Path(root)) as hosts,
            new_process() as process,
        ):
            directories = [host.directory for host in hosts]
            rounds.append(process.submit(measure_round, Path(root), directories).result())
    return Outcome({name: [each[name] for each in rounds] for name in rounds[0]})


def main() -> int:
    """Run the benchmark, and return the exit code."""
    flags = report.parser(__doc__)
    flags.add_argument("--rounds", type=int, default=3, help="number of rounds")
    arguments = flags.parse_args()
    return report.run(
        lambda: measure(arguments.directory, arguments.rounds),
        as_json=arguments.json,
        within_s=300 * arguments.rounds,
    )


if __name__ == "__main__":
    sys.exit(main())
