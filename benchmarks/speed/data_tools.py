"""Measure the processor time of `leto import`, `backup`, `export`, `restore` and `check`.

Each is compared with what Redis does instead: loading an RDB file, saving one, or checking it.
Leto's time is that of the command, with its start, and that of the node. The data is either JSON
sessions with TTLs, or jobs as BullMQ stores them. In each round, the installations take turns.
"""

import json
import resource
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from random import Random
from statistics import median
from typing import Final

import attrs

from benchmarks.speed.sessions import Command, count_keys, send_for_each
from benchmarks.support import report
from benchmarks.support.client import HOST
from benchmarks.support.cluster import (
    RedisServer,
    installed,
    leto_command,
    one_node,
    redis_server,
    scratch_directory,
)
from benchmarks.support.processes import Failure, Program, wait_until

WITHIN_S: Final = 7200
_LOADED_WITHIN_S: Final = 900.0
_WORDS: Final = ("order", "invoice", "customer", "shipping", "payment", "refund", "basket", "mail")


@attrs.frozen
class Ratios:
    """The result: for each row and installation, Leto's figure and Redis's in each round."""

    pairs: Mapping[str, Mapping[str, Sequence[tuple[float, float]]]]
    violations: tuple[str, ...] = ()

    def lines(self) -> Sequence[str]:
        """Return a table with each installation's median, and its ratio to Redis."""
        names = next(iter(self.pairs.values()))
        header = ["", *(cell for name in names for cell in (name, f"{name} / {report.REDIS}"))]
        rows = [
            [label, *(cell for rounds in row.values() for cell in _cells(rounds))]
            for label, row in self.pairs.items()
        ]
        return report.markdown_table(header, rows)


def _cells(rounds: Sequence[tuple[float, float]]) -> tuple[str, str]:
    ratios = [ours / theirs for ours, theirs in rounds]
    return f"{median(ours for ours, _ in rounds):.2f}", report.with_range(ratios)


def _create_session(number: int) -> list[Command]:
    rng = Random(number)
    session = {
        "_auth_user_id": rng.randrange(10**6),
        "_auth_user_backend": "django.contrib.auth.backends.ModelBackend",
        "csrf": rng.randbytes(16).hex(),
        "locale": "en-GB",
        "seen": 1_790_000_000 + number,
        "basket": [
            {"sku": f"SKU-{rng.randrange(9_999)}", "count": rng.randrange(1, 4)}
            for _ in range(rng.randrange(5))
        ],
    }
    return [("SET", f"session:{rng.randbytes(16).hex()}", json.dumps(session), "EX", 86_400)]


def _create_job(number: int) -> list[Command]:
    rng, created_ms = Random(number), 1_790_000_000_000 + 17 * number
    mail = {"to": f"user{rng.randrange(10**6)}@mail.example", "text": rng.choices(_WORDS, k=20)}
    fields = (
        *("name", "send", "data", json.dumps(mail), "returnvalue", "null", "atm", 1, "delay", 0),
        *("opts", '{"attempts":3,"backoff":{"type":"exponential","delay":1000}}', "priority", 0),
        *("timestamp", created_ms, "processedOn", created_ms + 100, "finishedOn", created_ms + 300),
    )
    return [
        ("HSET", f"bull:mail:{number}", *fields),
        ("ZADD", "bull:mail:completed", created_ms + 300, number),
    ]


def _time_command(command: Sequence[object], *servers: Program) -> float:
    """Run a command, and return the processor time that it and the servers have used."""

    def used_s() -> float:
        ended = resource.getrusage(resource.RUSAGE_CHILDREN)
        return ended.ru_utime + ended.ru_stime + sum(server.processor_s() for server in servers)

    before_s = used_s()
    done = subprocess.run([*map(str, command)], capture_output=True, text=True, check=False)  # noqa: S603
    if done.returncode:
        raise Failure(f"{command}: {done.stdout}{done.stderr}")
    return used_s() - before_s


def _save_and_load(redis: RedisServer) -> tuple[float, float]:
    """Return the processor time of SAVE, and that of a restart from its file."""
    key_count, before_s = count_keys(redis), redis.program.processor_s()
    with redis.client() as client:
        client.call("SAVE")
    save_s = redis.program.processor_s() - before_s
    redis.program.kill()
    redis.program.start()
    wait_until("the keys", lambda: count_keys(redis) == key_count, timeout_s=_LOADED_WITHIN_S)
    return save_s, redis.program.processor_s()


def _measure_round(
    scratch: Path, redis: RedisServer, leto: Path | None
) -> Iterator[tuple[str, float, float]]:
    """Yield each operation with Leto's figure and Redis's."""
    save_s, load_s = _save_and_load(redis)
    rdb, backup, command = redis.directory / "dump.rdb", scratch / "backup", leto_command(leto)
    with one_node(scratch, leto) as node:

        def at_node(*words: object) -> float:
            line = [*command, *words, f"--address={HOST}:{node.port}"]
            return _time_command(line, node.program, redis.program)

        yield "`import` of a file, s; loading it", at_node("import", rdb), load_s
        if count_keys(node) != count_keys(redis):
            raise Failure("the import has not copied all keys")
        yield "`backup`, s; saving", at_node("backup", backup), save_s
        yield "`export`, s; saving", at_node("export", scratch / "export.rdb"), save_s
        copy_s = at_node("import", "--replace", f"redis://{HOST}:{redis.port}")
        yield "`import` from a URL, s; saving and loading", copy_s, save_s + load_s
    restore_s = _time_command([*command, "restore", backup, "-raftdir", scratch / "new", "-id=a"])
    yield "`restore`, s; loading", restore_s, load_s
    check_s = _time_command([installed("redis-check-rdb"), rdb])
    yield "`check`, s; redis-check-rdb", _time_command([*command, "check", backup]), check_s
    yield "the backup, MB; the RDB file", backup.stat().st_size / 1e6, rdb.stat().st_size / 1e6


def measure(
    parent: Path | None,
    *,
    sessions: int,
    jobs: int,
    rounds: int,
    installations: Mapping[str, Path | None],
) -> Ratios:
    """Measure one node of each installation, or raise `Failure`."""
    if rounds < 1 or max(sessions, jobs) < 1:
        raise Failure("there must be at least one round, and one session or job")
    pairs: dict[str, dict[str, list[tuple[float, float]]]] = {}

    def measure_data(title: str, count: int, create: Callable[[int], list[Command]]) -> None:
        with scratch_directory(parent) as root, redis_server(root, syncs=False) as redis:
            send_for_each(redis, range(count), create)
            for name in [*installations] * rounds:
                with scratch_directory(root) as scratch:
                    for label, ours, theirs in _measure_round(scratch, redis, installations[name]):
                        row = pairs.setdefault(f"{count:,} {title}: {label}", {})
                        row.setdefault(name, []).append((ours, theirs))

    if sessions > 0:
        measure_data("sessions", sessions, _create_session)
    if jobs > 0:
        measure_data("jobs", jobs, _create_job)
    return Ratios(pairs)


def main() -> int:
    """Parse the flags and measure."""
    flags = report.parser(__doc__)
    flags.add_argument("--sessions", type=int, default=30_000, metavar="N", help="default: 30,000")
    flags.add_argument("--jobs", type=int, default=12_000, metavar="N", help="default: 12,000")
    flags.add_argument("--rounds", type=int, default=3, metavar="N", help="default: 3")
    report.add_installations_flag(flags)
    chosen = flags.parse_args()
    return report.run(
        lambda: measure(
            chosen.directory,
            sessions=chosen.sessions,
            jobs=chosen.jobs,
            rounds=chosen.rounds,
            installations=report.installations_by_name(chosen.leto),
        ),
        as_json=chosen.json,
        within_s=WITHIN_S,
    )


if __name__ == "__main__":
    sys.exit(main())
