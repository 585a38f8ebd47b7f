"""Measure the long operations of a session store, beside a redis-server that syncs every write.

Four fifths of the sessions are strings of 100 bytes, and the others are hashes of three fields. All
have a TTL. During each operation, another client sends one SET after the other, and the report
shows its longest wait.
"""

import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from random import Random
from typing import Final

import attrs

from benchmarks.speed.snapshot_under_load import Probe, take_snapshot, wait_until_idle
from benchmarks.support.client import TIMEOUT_S, Client, NotSent, Refused, Unknown
from benchmarks.support.cluster import (
    NODES,
    Cluster,
    Node,
    RedisServer,
    another_node,
    redis_server,
    scratch_directory,
    three_nodes,
)
from benchmarks.support.processes import Failure, wait_until
from benchmarks.support.report import REDIS, add_leto_flag, markdown_table, parser, run, seconds

WITHIN_S: Final = 3600
RENEWAL: Final = "A client renews every TTL"
SNAPSHOT: Final = "The leader takes a snapshot"
COMPARISON: Final = "The nodes compare their data"
RESTART: Final = "All nodes restart, until the first read"
JOIN: Final = "A new node joins, until it votes"
FLUSH: Final = "`FLUSHALL ASYNC`, until the memory is free"

_OPERATION_WITHIN_S: Final = 600.0
_TTL_S: Final = 86_400
_ITEMS_PER_PIPELINE: Final = 500

Command = Sequence[str | int]


@attrs.frozen(kw_only=True)
class Timing:
    """An operation's duration, and the longest wait for a SET (None if the server is down)."""

    took_s: float
    longest_wait_s: float | None


@attrs.frozen(kw_only=True)
class Sessions:
    """The result of the benchmark."""

    count: int
    leto: Mapping[str, Timing]  # by operation
    redis: Mapping[str, Timing]  # only for the operations that a single server has
    violations: tuple[str, ...] = ()

    def lines(self) -> Sequence[str]:
        """Return a table with a row for each operation."""
        header = f"With {self.count:,} sessions", "Leto", "Longest wait", REDIS, "Longest wait"
        rows = [
            [operation, *_cells(timing), *_cells(self.redis.get(operation))]
            for operation, timing in self.leto.items()
        ]
        return markdown_table(header, rows)


def _cells(timing: Timing | None) -> list[str]:
    values_s = (timing.took_s, timing.longest_wait_s) if timing is not None else (None, None)
    return ["" if value_s is None else seconds(value_s) for value_s in values_s]


def measure(parent: Path | None, *, count: int, leto: Path | None) -> Sessions:
    """Measure three nodes of Leto, and then redis-server.

    Raises:
        Failure: A write has failed, or a session was lost.
    """
    with scratch_directory(parent) as scratch, three_nodes(scratch, leto=leto) as cluster:
        leto_timings = _measure_leto(cluster, scratch, count, leto)
    with scratch_directory(parent) as scratch, redis_server(scratch) as redis:
        redis_timings = _measure_redis(redis, count)
    return Sessions(count=count, leto=leto_timings, redis=redis_timings)


def _measure_leto(
    cluster: Cluster, scratch: Path, count: int, leto: Path | None
) -> dict[str, Timing]:
    leader = cluster.leader
    send_for_each(leader, range(count), create_session)
    timings = {RENEWAL: _time(leader, partial(_renew_all, leader, count))}
    with leader.client() as client:
        wait_until_idle(client)  # the writes have started snapshots
    timings[SNAPSHOT] = _time(leader, partial(take_snapshot, leader))
    timings[COMPARISON] = _time(leader, partial(_compare, leader))
    timings[RESTART] = _time_restart(cluster.nodes, count)
    leader = cluster.leader
    with another_node(cluster, scratch, leto=leto) as new:
        timings[JOIN] = _time(leader, partial(_join, cluster, new))
        _wait("a read from the new node", lambda: new.serves)
        timings[FLUSH] = _time(leader, partial(_flush, leader))
    return timings


def _measure_redis(redis: RedisServer, count: int) -> dict[str, Timing]:
    send_for_each(redis, range(count), create_session)
    timings = {RENEWAL: _time(redis, partial(_renew_all, redis, count))}
    _wait_for_zero(redis, "persistence", "aof_rewrite_in_progress")
    timings[SNAPSHOT] = _time(redis, partial(rewrite_log, redis))
    timings[RESTART] = _time_restart([redis], count)
    timings[FLUSH] = _time(redis, partial(_flush, redis))
    return timings


def _key(number: int) -> str:
    return f"key:{number:08}"


def create_session(number: int) -> list[Command]:
    """Return the commands that create a session."""
    if number % 5:
        return [("SET", _key(number), "v" * 100, "EX", _TTL_S)]
    fields = "user", number, "seen", 1_700_000_000, "role", "member"
    return [("HSET", _key(number), *fields), *renew_session(number)]


def renew_session(number: int) -> list[Command]:
    """Return the command that renews a session's TTL."""
    return [("EXPIRE", _key(number), _TTL_S)]


def send_for_each(
    server: Node | RedisServer, numbers: Sequence[int], commands: Callable[[int], list[Command]]
) -> None:
    """Send the commands for each number, in pipelines."""
    with server.client() as client:
        for start in range(0, len(numbers), _ITEMS_PER_PIPELINE):
            batch = numbers[start : start + _ITEMS_PER_PIPELINE]
            try:
                client.call_many([command for number in batch for command in commands(number)])
            except (Refused, Unknown) as error:
                raise Failure(f"after {start} items: {error}") from error


def _renew_all(server: Node | RedisServer, count: int) -> None:
    send_for_each(server, Random(1).sample(range(count), count), renew_session)


def rewrite_log(redis: RedisServer) -> None:
    """Make redis-server replace its log with a snapshot, and wait for the end."""
    with redis.client() as client:
        client.call("BGREWRITEAOF")
    _wait_for_zero(redis, "persistence", "aof_rewrite_in_progress")


def _compare(leader: Node) -> None:
    with leader.client() as client:
        while not str(client.call("RAFT", "COMPARE")).startswith("Equal"):
            pass  # each call joins the running comparison, and waits for some seconds


def _join(cluster: Cluster, new: Node) -> None:
    new.program.start()
    _wait("a new voter", partial(cluster.has_voters, NODES + 1))


def _flush(server: Node | RedisServer) -> None:
    with server.client() as client:
        client.call("FLUSHALL", "ASYNC")
    _wait_for_zero(server, "memory", "lazyfree_pending_objects")


def _time(server: Node | RedisServer, operation: Callable[[], object]) -> Timing:
    """Run an operation while another client writes to the server."""
    probe = Probe(server)
    thread = threading.Thread(target=probe.work, daemon=True)
    thread.start()
    try:
        _wait("the first write", lambda: bool(probe.acknowledged_s or probe.errors))
        began_s = time.monotonic()
        operation()
        ended_s = time.monotonic()
        _wait("the last write", lambda: bool(probe.errors) or probe.acknowledged_s[-1] > ended_s)
    finally:
        probe.stop.set()
        thread.join(TIMEOUT_S + 1)
    if probe.errors:
        raise Failure(f"a write was not acknowledged: {probe.errors[0]}")
    return Timing(took_s=ended_s - began_s, longest_wait_s=max(probe.gaps(began_s, ended_s)))


def _time_restart(servers: Sequence[Node | RedisServer], count: int) -> Timing:
    """Kill and start all servers, measure until one serves a read, and wait for the others."""
    for server in servers:
        server.program.kill()
    began_s = time.monotonic()
    for server in servers:
        server.program.start()
    _wait("a read", lambda: any(count_keys(server) is not None for server in servers))
    took_s = time.monotonic() - began_s
    key_count = count + 1  # with that of the probe
    _wait("all sessions", lambda: all(count_keys(server) == key_count for server in servers))
    return Timing(took_s=took_s, longest_wait_s=None)


def count_keys(server: Node | RedisServer) -> object:
    """Return the number of keys, or None if the server does not serve yet."""
    try:
        with Client(server.port) as client:
            return client.call("DBSIZE")
    except NotSent, Refused, Unknown:
        return None


def _wait_for_zero(server: Node | RedisServer, section: str, field: str) -> None:
    with server.client() as client:
        _wait(f"{field}:0", lambda: client.information(section)[field] == 0)


def _wait(what: str, holds: Callable[[], bool]) -> None:
    wait_until(what, holds, timeout_s=_OPERATION_WITHIN_S)


def main() -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    flags.add_argument(
        "--sessions", type=int, default=1_000_000, metavar="N", help="default: a million"
    )
    add_leto_flag(flags)
    arguments = flags.parse_args()
    return run(
        lambda: measure(arguments.directory, count=arguments.sessions, leto=arguments.leto),
        as_json=arguments.json,
        within_s=WITHIN_S,
    )


if __name__ == "__main__":
    sys.exit(main())
