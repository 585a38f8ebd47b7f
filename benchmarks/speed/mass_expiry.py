"""Measure how long clients wait while 400,000 keys expire together, with keyspace notifications.

A subscriber must get every event, and three nodes must keep their leader. Other clients meanwhile
send PING, a read and a write. redis-server gets the same load.
"""

import socket
import sys
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event

import attrs

from benchmarks.support.client import HOST, Client, Refused, Unknown
from benchmarks.support.cluster import redis_server, scratch_directory, three_nodes
from benchmarks.support.processes import Failure
from benchmarks.support.report import parser, run, table
from leto.steps import iter_small_chunks

WITHIN_S = 900
SILENCE_S = 30.0  # after this, the subscriber stops waiting for events
PROBES = {"PING": ("PING",), "read": ("GET", "other"), "write": ("SET", "other", 1)}
MARK = b"#"  # occurs once in each key, and nowhere else in an event
SET_KEYS = "for _, key in ipairs(KEYS) do redis.call('SET', key, 1, 'PXAT', ARGV[1]) end"


@attrs.frozen(kw_only=True)
class Outcome:
    """The observations of one server's clients."""

    event_count: int
    last_event_s: float  # after the expiry time
    longest_wait_s: Mapping[str, float]  # by probe
    error_count: int


@attrs.frozen(kw_only=True)
class MassExpiry:
    """The outcome on each server."""

    outcomes: Mapping[str, Outcome]
    violations: tuple[str, ...]

    def lines(self) -> Sequence[str]:
        """Format a row for each server."""
        rows = [
            (
                name,
                f"{outcome.event_count:,}",
                f"{outcome.last_event_s:.1f} s",
                *[f"{wait_s:.3f} s" for wait_s in outcome.longest_wait_s.values()],
                str(outcome.error_count),
            )
            for name, outcome in self.outcomes.items()
        ]
        waits = [f"longest {name}" for name in PROBES]
        return table(("", "events", "last after", *waits, "errors"), rows)


def load_keys(client: Client, key_count: int, expires_at_s: float) -> None:
    """Store keys that all expire at the same time. Redis 7 has no MSETEX."""
    is_leto = "leto_version" in client.information("server")
    expires_at_ms = int(1000 * expires_at_s)
    for keys in iter_small_chunks(b"quota%b%036d" % (MARK, number) for number in range(key_count)):
        if is_leto:
            pairs = [part for key in keys for part in (key, 1)]
            client.call("MSETEX", len(keys), *pairs, "PXAT", expires_at_ms)
        else:
            client.call("EVAL", SET_KEYS, len(keys), *keys, expires_at_ms)
    if time.time() > expires_at_s - 2:
        raise Failure("the keys were not loaded in time; raise --load-seconds")


def probe(port: int, command: Sequence[str | int], is_done: Event) -> tuple[float, int]:
    """Repeat a command until `is_done`; return the longest wait and the number of errors."""
    longest_s, error_count = 0.0, 0
    with Client(port, timeout_s=WITHIN_S) as client:
        while not is_done.wait(0.02):
            started_s = time.monotonic()
            try:
                client.call(*command)
            except Refused, Unknown:
                error_count += 1
            longest_s = max(longest_s, time.monotonic() - started_s)
    return longest_s, error_count


def count_events(subscriber: socket.socket, key_count: int) -> int:
    """Read events until all have come, or the server closes the connection or stays silent."""
    count = 0
    try:
        while count < key_count and (data := subscriber.recv(1 << 20)):
            count += data.count(MARK)
    except OSError:
        pass  # the missing events are reported
    return count


def observe(port: int, key_count: int, load_s: float) -> Outcome:
    """Let the keys expire on the server at `port`, and return what its clients see."""
    expires_at_s, is_done = time.time() + load_s, Event()
    with Client(port, timeout_s=WITHIN_S) as client:
        load_keys(client, key_count, expires_at_s)
        client.call("CONFIG", "SET", "notify-keyspace-events", "Ex")
    with (
        socket.create_connection((HOST, port), SILENCE_S) as subscriber,
        ThreadPoolExecutor(len(PROBES)) as threads,
    ):
        subscriber.sendall(b"SUBSCRIBE __keyevent@0__:expired\r\n")
        time.sleep(max(expires_at_s - 1 - time.time(), 0))
        probes = {name: threads.submit(probe, port, each, is_done) for name, each in PROBES.items()}
        try:
            event_count = count_events(subscriber, key_count)
            last_event_s = time.time() - expires_at_s
            time.sleep(1)
        finally:
            is_done.set()
    return Outcome(
        event_count=event_count,
        last_event_s=last_event_s,
        longest_wait_s={name: future.result()[0] for name, future in probes.items()},
        error_count=sum(future.result()[1] for future in probes.values()),
    )


def measure(parent: Path | None, *, key_count: int, load_s: float, leto: Path | None) -> MassExpiry:
    """Measure the leader of three nodes, and then redis-server."""
    with scratch_directory(parent) as scratch:
        with three_nodes(scratch, leto=leto) as cluster:
            old_terms = cluster.terms
            outcome = observe(cluster.leader.port, key_count, load_s)
            violations = ["the cluster has held an election"] * (cluster.terms != old_terms)
        with redis_server(scratch) as server:
            outcomes = {"Leto": outcome, "Redis": observe(server.port, key_count, load_s)}
    if outcome.event_count != key_count:
        violations.append(f"the subscriber got {outcome.event_count:,} of {key_count:,} events")
    return MassExpiry(outcomes=outcomes, violations=tuple(violations))


def main() -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    flags.add_argument("--keys", type=int, default=400_000, metavar="N", help="default: 400,000")
    flags.add_argument(
        "--load-seconds",
        type=float,
        default=60,
        metavar="S",
        help="the time until they expire (default: 60)",
    )
    flags.add_argument("--leto", type=Path, metavar="PATH", help="measure this `leto` executable")
    arguments = flags.parse_args()
    return run(
        lambda: measure(
            arguments.directory,
            key_count=arguments.keys,
            load_s=arguments.load_seconds,
            leto=arguments.leto,
        ),
        as_json=arguments.json,
        within_s=WITHIN_S,
    )


if __name__ == "__main__":
    sys.exit(main())
