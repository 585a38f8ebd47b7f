"""Measure the processor time of loading and saving data, beside a redis-server with a log.

The data is either the sessions of `benchmarks.speed.sessions`, or jobs: hashes of 20 fields, whose
ids are in large lists and sorted sets. Each server writes its files once: after a snapshot, and
again after a change to half of the items and `kill -9`. In each round, one server after the other
starts from a copy of its files. The time of a start ends with the first read.
"""

import os
import shutil
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from random import Random
from statistics import median
from typing import Final

import attrs

from benchmarks.speed.sessions import (
    Command,
    count_keys,
    create_session,
    renew_session,
    rewrite_log,
    send_for_each,
)
from benchmarks.speed.snapshot_under_load import take_snapshot, wait_until_idle
from benchmarks.support.client import HOST
from benchmarks.support.cluster import (
    Cluster,
    Node,
    RedisServer,
    another_node,
    one_node,
    redis_server,
    scratch_directory,
)
from benchmarks.support.processes import Failure, wait_until
from benchmarks.support.report import (
    REDIS,
    add_installations_flag,
    installations_by_name,
    markdown_table,
    parser,
    run,
    seconds,
    with_range,
)

WITHIN_S: Final = 7200
_LOADED_WITHIN_S: Final = 900.0
_QUEUE_COUNT: Final = 4
_TEXT: Final = Random(1).randbytes(1_000).hex()


@attrs.frozen(kw_only=True)
class Restarts:
    """The result of the benchmark."""

    times_s: Mapping[str, Mapping[str, Sequence[float]]]  # by operation, server and round
    load: float  # the machine's load average in the last five minutes
    violations: tuple[str, ...] = ()

    def lines(self) -> Sequence[str]:
        """Return a table with a row for each operation."""
        names = [name for name in next(iter(self.times_s.values())) if name != REDIS]
        header = ["Processor time"]
        for name in names:
            header += name, f"{name} / {REDIS}"
        rows = [
            [operation, *(cell for name in names for cell in _cells(rounds[name], rounds[REDIS]))]
            for operation, rounds in self.times_s.items()
        ]
        return markdown_table(header, rows)


def _cells(leto_s: Sequence[float], redis_s: Sequence[float]) -> tuple[str, str]:
    ratios = [ours / theirs for ours, theirs in zip(leto_s, redis_s, strict=True)]
    return seconds(median(leto_s)), with_range(ratios)


@attrs.frozen
class _Data:
    """A number of similar items, with the commands that create one and those that change it."""

    name: str
    count: int
    create: Callable[[int], list[Command]]
    change: Callable[[int], list[Command]]


def _text(number: int, length: int) -> str:
    start = number % (len(_TEXT) - length)
    return _TEXT[start : start + length]


def _create_job(number: int) -> list[Command]:
    key, queue = f"job:{number}", f"queue:{number % _QUEUE_COUNT}"
    data = _text(number, 50 + number % 150 if number % 10 else 1_500)
    hset: list[str | int] = ["HSET", key, "name", "send-mail", "data", data]
    for field in range(18):
        hset += f"field{field}", _text(number + field, 1 + (number + 7 * field) % 20)
    if number % 3:
        return [hset, ("ZADD", f"{queue}:done", 1_700_000_000_000 + number, key)]
    return [hset, ("RPUSH", f"{queue}:wait", key)]


def _retry_job(number: int) -> list[Command]:
    key, queue = f"job:{number}", f"queue:{number % _QUEUE_COUNT}"
    return [
        ("HSET", key, "field1", _text(number, 13), "field2", "active"),
        ("ZADD", f"{queue}:done", 1_800_000_000_000 + number, key),
    ]


@attrs.frozen
class _Files:
    """A copy of a stopped server's directory, and the number of keys in it."""

    directory: Path
    key_count: object


class _Subject:
    """A server that is measured, with its two sets of files. It runs only during its own turn."""

    def __init__(self, server: Node | RedisServer, leto: Path | None, data: _Data) -> None:
        """Write the data to a running server, copy its files, and leave it killed."""
        self._server, self._leto, self._scratch = server, leto, server.directory.parent
        if isinstance(server, RedisServer):
            with server.client() as client:
                client.call("CONFIG", "SET", "auto-aof-rewrite-percentage", 0)
        send_for_each(server, range(data.count), data.create)
        self._take_snapshot()
        self._saved = self._copy_files("saved", server.program.stop)
        self._start_from(self._saved)
        send_for_each(server, Random(1).sample(range(data.count), data.count // 2), data.change)
        self._killed = self._copy_files("killed", server.program.kill)

    def measure_round(self) -> Iterator[tuple[str, float]]:
        """Yield each operation with its processor time."""
        yield "a restart after a snapshot", self._start_from(self._saved)
        yield "a snapshot", self._take_snapshot()
        yield "a new node", self._add_node()
        self._server.program.kill()
        yield "a restart after changes to half of them", self._start_from(self._killed)
        self._server.program.kill()

    def _copy_files(self, name: str, end_process: Callable[[], None]) -> _Files:
        files = _Files(self._scratch / name, count_keys(self._server))
        end_process()
        shutil.copytree(self._server.directory, files.directory)
        return files

    def _start_from(self, files: _Files) -> float:
        server = self._server
        shutil.rmtree(server.directory)
        shutil.copytree(files.directory, server.directory)
        server.program.start()
        return _time_until_loaded(server, files.key_count)

    def _take_snapshot(self) -> float:
        server, program = self._server, self._server.program
        with server.client() as client:
            wait_until_idle(client)
            client.call("DEL", "missing")  # without a new log entry, Leto would take no snapshot
        before_s = program.processor_s() + program.children_s()
        if isinstance(server, RedisServer):
            rewrite_log(server)
        else:
            take_snapshot(server)
        return program.processor_s() + program.children_s() - before_s

    def _add_node(self) -> float:
        """Return the time that an empty server needs to receive and load this one's data."""
        server, key_count = self._server, self._saved.key_count
        with scratch_directory(self._scratch) as scratch:
            if isinstance(server, Node):
                with another_node(Cluster([server]), scratch, leto=self._leto) as node:
                    node.program.start()
                    return _time_until_loaded(node, key_count)
            with server.client() as client:
                client.call("CONFIG", "SET", "repl-diskless-sync-delay", 0)
            with redis_server(scratch, syncs=False) as replica, replica.client() as client:
                client.call("REPLICAOF", HOST, server.port)
                return _time_until_loaded(replica, key_count)


def _time_until_loaded(server: Node | RedisServer, key_count: object) -> float:
    """Wait until a server reads all keys, and return its processor time since its start."""

    def has_all_keys() -> bool:
        server.program.check_alive()
        return count_keys(server) == key_count

    wait_until(f"{key_count} keys", has_all_keys, timeout_s=_LOADED_WITHIN_S)
    return server.program.processor_s()


def measure(
    parent: Path | None,
    *,
    sessions: int,
    jobs: int,
    rounds: int,
    installations: Mapping[str, Path | None],
) -> Restarts:
    """Measure one node of each installation, and redis-server.

    Raises:
        Failure: A write has failed, or a server has not loaded all keys.
    """
    if rounds < 1 or max(sessions, jobs) < 1:
        raise Failure("there must be at least one round, and one session or job")
    times_s: dict[str, dict[str, list[float]]] = {}
    for data in (
        _Data("sessions", sessions, create_session, renew_session),
        _Data("jobs", jobs, _create_job, _retry_job),
    ):
        if data.count > 0:
            for operation, name, time_s in _measure_data(parent, data, rounds, installations):
                label = f"{data.count:,} {data.name}: {operation}"
                times_s.setdefault(label, {}).setdefault(name, []).append(time_s)
    return Restarts(times_s=times_s, load=os.getloadavg()[1])


def _measure_data(
    parent: Path | None, data: _Data, rounds: int, installations: Mapping[str, Path | None]
) -> list[tuple[str, str, float]]:
    """Return the operation, the server's name and the time of each measurement."""
    with ExitStack() as running:
        subjects: dict[str, _Subject] = {}
        for name, leto in {**installations, REDIS: None}.items():
            scratch = running.enter_context(scratch_directory(parent))
            server = redis_server(scratch) if name == REDIS else one_node(scratch, leto)
            subjects[name] = _Subject(running.enter_context(server), leto, data)
        return [
            (operation, name, time_s)
            for _ in range(rounds)
            for name, subject in subjects.items()
            for operation, time_s in subject.measure_round()
        ]


def main() -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    flags.add_argument(
        "--sessions", type=int, default=1_000_000, metavar="N", help="default: a million"
    )
    flags.add_argument("--jobs", type=int, default=200_000, metavar="N", help="default: 200,000")
    flags.add_argument("--rounds", type=int, default=3, metavar="N", help="default: 3")
    add_installations_flag(flags)
    arguments = flags.parse_args()
    return run(
        lambda: measure(
            arguments.directory,
            sessions=arguments.sessions,
            jobs=arguments.jobs,
            rounds=arguments.rounds,
            installations=installations_by_name(arguments.leto),
        ),
        as_json=arguments.json,
        within_s=WITHIN_S,
    )


if __name__ == "__main__":
    sys.exit(main())
