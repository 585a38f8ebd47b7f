"""Measure how long a PING waits while its node works on a large value or request.

Three nodes hold values of a million elements and of 32 MB, and some commands name 300,000 keys. One
client sends these commands to the leader, one at a time, and discards the replies. Two other
clients continuously send PING to the leader and to a follower.
"""

import contextlib
import socket
import sys
import threading
import time
from collections.abc import Generator, Iterator, Sequence
from pathlib import Path
from typing import Final

import attrs

from benchmarks.support.client import HOST
from benchmarks.support.cluster import Node, scratch_directory, three_nodes
from benchmarks.support.processes import Failure
from benchmarks.support.report import parser, run, seconds, table
from leto.resp import encode_request, encode_requests

WITHIN_S = 1800
ANSWER_WITHIN_S = 120.0
PER_COMMAND: Final = 1_000
READ_BYTES: Final = 1 << 20
LARGE_BYTES: Final = 32_000_000
TOGETHER: Final = 8
CALM_S: Final = 0.5  # after each command, for followers to apply it and memory to be freed
LAST: Final = b"this is all"
ARGUMENTS: Final = 100_000
KEYS: Final = 300_000

# The order matters: some commands use values that earlier ones create.
COMMANDS: Final = """
LRANGE list 0 -1
LPOS list x
SORT list
SMEMBERS set
SUNION set few
SRANDMEMBER set 900000
HGETALL hash
ZRANGE zset 0 -1 REV WITHSCORES
SUNIONSTORE new set few
SINTERSTORE new set set
ZUNIONSTORE new 2 zset few
COPY zset new REPLACE
DEL new
COPY list new
RENAME new other
LPOP other 400000
LTRIM other 1000 -1
DEL other
"""


@attrs.define
class _Pings:
    """A client that sends PING continuously. Only its own thread records latencies."""

    node: Node
    begun: threading.Event = attrs.Factory(threading.Event)
    stop: threading.Event = attrs.Factory(threading.Event)
    longest_s: float = 0.0

    def work(self) -> None:
        """Send PINGs until `stop` is set, and record the highest latency."""
        with self.node.client() as client:
            while not self.stop.is_set():
                asked_s = time.monotonic()
                client.call("PING")
                self.longest_s = max(self.longest_s, time.monotonic() - asked_s)
                self.begun.set()
                self.stop.wait(0.001)


@attrs.frozen(kw_only=True)
class Wait:
    """An operation's duration, and the highest PING latency on the leader and on a follower."""

    what: str
    took_s: float
    leader_s: float
    follower_s: float


@attrs.frozen(kw_only=True)
class LargeValues:
    """The measurements of all operations."""

    elements: int
    waits: tuple[Wait, ...]
    violations: tuple[str, ...] = ()

    def lines(self) -> Sequence[str]:
        """Format a row for each operation."""
        rows = [
            (wait.what, seconds(wait.took_s), seconds(wait.leader_s), seconds(wait.follower_s))
            for wait in self.waits
        ]
        head = (f"with {self.elements:,} elements", "took", "longest PING", "on a follower")
        return table(head, rows)


def measure(parent: Path | None, *, elements: int, leto: Path | None) -> LargeValues:
    """Create the large values, and then run each operation on the leader."""
    with scratch_directory(parent) as scratch, three_nodes(scratch, leto=leto) as cluster:
        leader = cluster.leader
        follower = next(node for node in cluster.nodes if node is not leader)
        fill(leader, elements)
        cluster.wait_ready()
        waits = tuple(_waits(leader, follower))
        return LargeValues(elements=elements, waits=waits)


def fill(leader: Node, elements: int) -> None:
    """Create a set, a list, a hash and a sorted set with this many elements each."""
    with _connect(leader) as connection:
        for first in range(0, elements, PER_COMMAND):
            numbers = [
                b"%d" % number for number in range(first, min(first + PER_COMMAND, elements))
            ]
            doubled = [word for number in numbers for word in (number, number)]
            members = [b"member:" + number for number in numbers]
            requests = [
                (b"SADD", b"set", *members),
                (b"RPUSH", b"list", *numbers),
                (b"HSET", b"hash", *doubled),
                (b"ZADD", b"zset", *doubled),
            ]
            _ask(connection, encode_requests(requests))
        _ask(connection, encode_request((b"SADD", b"few", b"1", b"x")))


def _waits(leader: Node, follower: Node) -> Iterator[Wait]:
    with _connect(leader) as connection:
        yield _wait(leader, follower, "nothing", connection, b"")
        for line in COMMANDS.strip().splitlines():
            request = encode_request(line.encode().split())
            yield _wait(leader, follower, line, connection, request)
        many = encode_request((b"LPUSH", b"list", *[b"%d" % n for n in range(ARGUMENTS)]))
        yield _wait(leader, follower, f"LPUSH of {ARGUMENTS:,} elements", connection, many)
        keys = [b"key:%d" % n for n in range(KEYS)]
        pairs = [word for key in keys for word in (key, b"x")]
        for name, arguments in (("MSET", pairs), ("MGET", keys), ("EXISTS", keys), ("DEL", keys)):
            request = encode_request((name.encode(), *arguments))
            yield _wait(leader, follower, f"{name} of {KEYS:,} keys", connection, request)
        large = encode_request((b"SET", b"large", b"x" * LARGE_BYTES))
        yield _wait(leader, follower, "SET of 32 MB", connection, large)
        yield _wait(
            leader, follower, "GET of 32 MB", connection, encode_request((b"GET", b"large"))
        )
        yield _wait(
            leader, follower, "DEL of 32 MB", connection, encode_request((b"DEL", b"large"))
        )
        yield _write_together(leader, follower, large)


def _wait(
    leader: Node, follower: Node, what: str, connection: socket.socket, request: bytes
) -> Wait:
    with _pinging(leader) as at_leader, _pinging(follower) as at_follower:
        began_s = time.monotonic()
        _ask(connection, request)
        took_s = time.monotonic() - began_s
        time.sleep(CALM_S)
    return Wait(
        what=what,
        took_s=took_s,
        leader_s=at_leader.longest_s,
        follower_s=at_follower.longest_s,
    )


def _write_together(leader: Node, follower: Node, request: bytes) -> Wait:
    """Send several large writes except for their last byte, and then complete them all at once."""
    with contextlib.ExitStack() as open_, _pinging(leader) as at_leader:
        at_follower = open_.enter_context(_pinging(follower))
        connections = [open_.enter_context(_connect(leader)) for _ in range(TOGETHER)]
        for connection in connections:
            connection.sendall(request[:-1])
        began_s = time.monotonic()
        for connection in connections:
            connection.sendall(request[-1:])
        for connection in connections:
            _read_to(connection, b"\r\n")
        took_s = time.monotonic() - began_s
        time.sleep(CALM_S)
    return Wait(
        what=f"{TOGETHER} SETs of 32 MB together",
        took_s=took_s,
        leader_s=at_leader.longest_s,
        follower_s=at_follower.longest_s,
    )


def _connect(node: Node) -> socket.socket:
    return socket.create_connection((HOST, node.port), ANSWER_WITHIN_S)


def _ask(connection: socket.socket, requests: bytes) -> None:
    """Send requests, and discard the replies: parsing would take longer than producing them."""
    connection.sendall(requests + encode_request((b"ECHO", LAST)))
    _read_to(connection, LAST + b"\r\n")


def _read_to(connection: socket.socket, last: bytes) -> None:
    end = b""
    while not end.endswith(last):
        data = connection.recv(READ_BYTES)
        if not data:
            raise Failure(f"the leader closed the connection after {end!r}")
        end = (end + data)[-2 * len(last) :]


@contextlib.contextmanager
def _pinging(node: Node) -> Generator[_Pings]:
    """Send PINGs to a node throughout the block, which starts after the first reply."""
    pings = _Pings(node)
    thread = threading.Thread(target=pings.work, daemon=True)
    thread.start()
    try:
        pings.begun.wait(ANSWER_WITHIN_S)
        yield pings
    finally:
        pings.stop.set()
        thread.join(ANSWER_WITHIN_S)


def main() -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    flags.add_argument(
        "--elements", type=int, default=1_000_000, metavar="N", help="default: a million"
    )
    flags.add_argument("--leto", type=Path, metavar="PATH", help="measure this `leto` executable")
    arguments = flags.parse_args()
    return run(
        lambda: measure(arguments.directory, elements=arguments.elements, leto=arguments.leto),
        as_json=arguments.json,
        within_s=WITHIN_S,
    )


if __name__ == "__main__":
    sys.exit(main())
