"""Measure what three nodes and a redis-server achieve when they are offered more than they can do.

The capacity is the rate of clients that keep a fixed number of requests outstanding. It is measured
before each load, and the median counts, because the speed of a shared machine varies. Then 50
clients send 0.5, 1, 2 and 10 times that rate, whether they get replies or not. The report gives the
rate of successes as a share of the capacity, leaving out the first fifth of each load.

The requests are a SET, an LREM that scans 100,000 elements, a mix of 19 SET and one such LREM, and
transactions of as many LREM as take 0.5 s or 1 s. The transactions run for longer, and not on
redis-server, which would need minutes for their backlog.

On Linux with fewer than four cores, the servers share one core. Otherwise the capacity would depend
on which node the scheduler happens to give a core of its own.

At ten times the capacity, Leto must succeed at 0.8 of it in the median of the runs, without an
election and with bounded memory. With `overload-policy wait` there must be no error, and otherwise
fewer than 1 % UNKNOWN. `--load 10 --runs 3 --without-redis` measures only that.
"""

import contextlib
import os
import selectors
import socket
import struct
import sys
import time
from collections.abc import Sequence
from itertools import product
from pathlib import Path
from statistics import median
from typing import Final

import attrs

from benchmarks.support.client import HOST, Client
from benchmarks.support.cluster import (
    NODES,
    READY_WITHIN_S,
    Cluster,
    redis_server,
    scratch_directory,
    three_nodes,
)
from benchmarks.support.picture import curves
from benchmarks.support.processes import Failure, Program, wait_until
from benchmarks.support.report import REDIS, markdown_table, mebibytes, parser, run
from leto.resp import encode_request

LOADS: Final = (0.5, 1, 2, 10)  # as multiples of the capacity
PLACES: Final = ("leader", "followers")
POLICIES: Final = ("reject", "wait")

_CLIENT_COUNT: Final = 50
_LIST_LENGTH: Final = 100_000
_CALIBRATION_SCANS: Final = 20
_CALIBRATION_S: Final = 2.0
_TRANSACTIONS_PER_LOAD_MIN: Final = 40
_WARM_UP_SHARE: Final = 0.2
_CAPACITY_TIME_SHARE: Final = 0.4  # of the time of a run
_TICK_S: Final = 0.005
_QUIET_S: Final = 0.5
_IDLE_PROCESSOR_SHARE_MAX: Final = 0.15
_REQUESTS_PER_SEND_MAX: Final = 500
_SUCCESS_SHARE_MIN: Final = 0.8
_UNKNOWN_SHARE_MAX: Final = 0.01
_GROWTH_BYTES_MAX: Final = 256 << 20


@attrs.frozen(kw_only=True)
class Workload:
    """The commands that the clients repeat, which count as one request.

    Attributes:
        request: The encoded commands. For a transaction, they are added once their cost is known.
        success_prefix: The start of the one line of the replies that shows a success.
        final_prefixes: The starts of the lines of which `command_count` end a request.
        depth: The outstanding requests of each client while the capacity is measured.
        client_count: The number of those clients.
        transaction_s: The time that the request should take, if it is a transaction.
    """

    request: bytes = b""
    success_prefix: bytes = b":"
    final_prefixes: tuple[bytes, ...] = (b"+", b":", b"-")
    command_count: int = 1
    depth: int = 1
    client_count: int = _CLIENT_COUNT
    transaction_s: float = 0.0


_SET: Final = encode_request([b"SET", b"key", b"v" * 100])
_LREM: Final = encode_request([b"LREM", b"list", b"0", b"x" * 36])
_TRANSACTION: Final = Workload(success_prefix=b"*", final_prefixes=(b"*", b"-"), client_count=2)
COMMANDS: Final = {
    "SET": Workload(request=_SET, success_prefix=b"+", depth=1_000),
    "LREM": Workload(request=_LREM),
    "mixed": Workload(request=_SET * 19 + _LREM, command_count=20),
    "0.5s": attrs.evolve(_TRANSACTION, transaction_s=0.5),
    "1s": attrs.evolve(_TRANSACTION, transaction_s=1.0),
}


@attrs.frozen
class Plan:
    """How much to measure of each curve."""

    loads: Sequence[float]
    seconds: float  # of each load
    run_count: int
    with_redis: bool


@attrs.define
class Tally:
    """The replies to one load."""

    reply_count: int = 0
    success_count: int = 0
    error_count: int = 0
    unknown_count: int = 0
    successes_per_s: float = 0.0


@attrs.frozen(kw_only=True)
class Curve:
    """One run of one command on one system, with a tally for each load."""

    command: str
    system: str
    capacity_per_s: float
    tallies: Sequence[Tally]
    growth_bytes: int  # of the largest process, at the end of the highest load
    election_count: int = 0
    recovery_s: float = 0.0  # from the end of the highest load until a write succeeds

    @property
    def shares(self) -> list[float]:
        """The rate of successes at each load, as a share of the capacity."""
        return [tally.successes_per_s / self.capacity_per_s for tally in self.tallies]

    def violations(self) -> list[str]:
        """Return the promises of the module's docstring that Leto has not kept in this run."""
        unknown_share = self.tallies[-1].unknown_count / max(1, self.tallies[-1].reply_count)
        error_count = sum(tally.error_count for tally in self.tallies)
        checks = {
            f"{self.election_count} elections": self.election_count > 0,
            f"{mebibytes(self.growth_bytes)} more memory": self.growth_bytes > _GROWTH_BYTES_MAX,
            f"{unknown_share:.1%} UNKNOWN": unknown_share >= _UNKNOWN_SHARE_MAX,
            f"{error_count} errors": error_count > 0 and self.system.endswith("wait"),
        }
        return [f"{self.command}, {self.system}: {text}" for text, is_so in checks.items() if is_so]

    def row(self) -> list[str]:
        """Format the curve for the table."""
        last = self.tallies[-1]
        return [
            f"{self.command}, {self.system}",
            f"{self.capacity_per_s:,.1f}",
            *[f"{share:.2f}" for share in self.shares],
            f"{last.error_count / max(1, last.reply_count):.1%}",
            f"{last.unknown_count / max(1, last.reply_count):.1%}",
            mebibytes(self.growth_bytes),
            f"{self.recovery_s:.1f} s",
        ]


@attrs.frozen
class Overload:
    """All curves."""

    loads: Sequence[float]
    curves: Sequence[Curve]

    @property
    def median_shares(self) -> dict[tuple[str, str], list[float]]:
        """For each command and system, the median share of its runs at each load."""
        runs: dict[tuple[str, str], list[list[float]]] = {}
        for curve in self.curves:
            runs.setdefault((curve.command, curve.system), []).append(curve.shares)
        return {key: list(map(median, zip(*shares, strict=True))) for key, shares in runs.items()}

    @property
    def violations(self) -> Sequence[str]:
        """The promises that Leto has not kept."""
        return [
            f"{command}, {system}: {shares[-1]:.2f} of the capacity"
            for (command, system), shares in self.median_shares.items()
            if system != REDIS and shares[-1] < _SUCCESS_SHARE_MIN * min(1, self.loads[-1])
        ] + [text for each in self.curves if each.system != REDIS for text in each.violations()]

    def lines(self) -> Sequence[str]:
        """Format a Markdown table. The last four columns are for the highest load."""
        loads = [f"{load}x" for load in self.loads]
        header = ["", "capacity per s", *loads, "errors", "UNKNOWN", "more memory", "recovery"]
        return markdown_table(header, [curve.row() for curve in self.curves])

    def picture(self) -> str:
        """Draw the curves as SVG, with one chart for each command."""
        charts: dict[str, dict[str, Sequence[float]]] = {}
        for (command, system), shares in self.median_shares.items():
            charts.setdefault(command, {})[system] = shares
        title = "Successes as a share of the capacity, by load"
        return curves(title, [f"{load}x" for load in self.loads], charts)


class _Connection:
    """A non-blocking connection that repeats one request."""

    def __init__(self, port: int, workload: Workload) -> None:
        self.socket = socket.create_connection((HOST, port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # Closing resets the connection, so that the server does not work through the backlog.
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.socket.setblocking(False)  # noqa: FBT003 - the standard library's signature
        self.sent_count = self.reply_count = 0
        self._request, self._workload = workload.request, workload
        self._unsent = self._partial_line = b""

    def send_up_to(self, total_count: int) -> None:
        """Send requests until `total_count` have been sent, as far as the socket takes them."""
        if not self._unsent:
            count = max(0, min(total_count - self.sent_count, _REQUESTS_PER_SEND_MAX))
            self._unsent, self.sent_count = self._request * count, self.sent_count + count
        with contextlib.suppress(BlockingIOError):
            if self._unsent:
                self._unsent = self._unsent[self.socket.send(self._unsent) :]

    def receive(self, tally: Tally) -> None:
        """Count the replies that have arrived."""
        data = self.socket.recv(1 << 18)
        if not data:
            raise Failure("the server has closed a connection")
        lines, _, self._partial_line = (self._partial_line + data).rpartition(b"\n")
        lines = b"\n" + lines
        count = sum(lines.count(b"\n" + prefix) for prefix in self._workload.final_prefixes)
        tally.success_count += lines.count(b"\n" + self._workload.success_prefix)
        self.reply_count += count
        tally.reply_count += count
        tally.error_count += lines.count(b"\n-")
        tally.unknown_count += lines.count(b"\n-UNKNOWN")


def _offer(
    ports: Sequence[int],
    workload: Workload,
    rate_per_s: float | None,
    seconds: float,
    programs: Sequence[Program],
) -> tuple[Tally, int]:
    """Send a command at a rate, or as fast as replies come; also return the largest process."""
    client_count = workload.client_count if rate_per_s is None else _CLIENT_COUNT
    with contextlib.ExitStack() as stack:
        selector, tally = stack.enter_context(selectors.DefaultSelector()), Tally()
        connections = [_Connection(ports[n % len(ports)], workload) for n in range(client_count)]
        for connection in connections:
            selector.register(
                stack.enter_context(connection.socket), selectors.EVENT_READ, connection
            )
        started_s, progress = time.monotonic(), [(0.0, 0)]  # the times at which successes grew
        while (elapsed_s := time.monotonic() - started_s) < seconds:
            if tally.success_count > progress[-1][1]:
                progress.append((elapsed_s, tally.success_count))
            for number, connection in enumerate(connections):
                connection.send_up_to(
                    connection.reply_count // workload.command_count + workload.depth
                    if rate_per_s is None
                    else int((rate_per_s * elapsed_s + number) / _CLIENT_COUNT)
                )
            for key, _ in selector.select(_TICK_S):
                key.data.receive(tally)
            if rate_per_s is not None:
                time.sleep(_TICK_S)  # leave the processor to the server
        # Replies come in bursts. So start at one, and also end at one for the short capacity run.
        warm_s, warm_count = max(each for each in progress if each[0] < _WARM_UP_SHARE * seconds)
        end_s, end_count = progress[-1] if rate_per_s is None else (elapsed_s, tally.success_count)
        if end_s == warm_s:
            raise Failure("no request has succeeded while the capacity was measured")
        tally.successes_per_s = (end_count - warm_count) / (end_s - warm_s)
        return tally, max(program.memory_bytes() for program in programs)


def _wait_until_idle(programs: Sequence[Program]) -> None:
    """Wait until the servers have finished the requests that the last run has left behind."""

    def is_idle() -> bool:
        before_s = sum(program.processor_s() for program in programs)
        time.sleep(_QUIET_S)
        used_s = sum(program.processor_s() for program in programs) - before_s
        return used_s < _IDLE_PROCESSOR_SHARE_MAX * _QUIET_S

    wait_until("idle servers", is_idle, timeout_s=READY_WITHIN_S)


def _share_one_core_if_scarce(programs: Sequence[Program]) -> None:
    """Bind the servers' event loops to one core, unless each node and the clients can have one."""
    if sys.platform == "linux" and len(cores := os.sched_getaffinity(0)) <= NODES:
        for program in programs:
            os.sched_setaffinity(program.pid, {max(cores)})


def _seconds_until_write(ports: Sequence[int]) -> float:
    """Wait until a write succeeds at each port, and return the seconds that this took."""

    def accepts_writes(port: int) -> bool:
        with socket.create_connection((HOST, port), 10 * READY_WITHIN_S) as connection:
            connection.sendall(encode_request([b"SET", b"idle", b"1"]))
            return connection.recv(100) == b"+OK\r\n"

    started_s = time.monotonic()
    wait_until("a write", lambda: all(map(accepts_writes, ports)), timeout_s=READY_WITHIN_S)
    return time.monotonic() - started_s


def _with_scans(workload: Workload, count: int) -> Workload:
    request = encode_request([b"MULTI"]) + _LREM * count + encode_request([b"EXEC"])
    return attrs.evolve(workload, request=request)


def _prepare(command: str, ports: Sequence[int], programs: Sequence[Program]) -> Workload:
    """Create the list, and return the workload, with a transaction of the right length."""
    workload = COMMANDS[command]
    with Client(ports[0]) as client:
        for start in range(0, 0 if command == "SET" else _LIST_LENGTH, 2_000):
            client.call("RPUSH", "list", *[f"{n:036}" for n in range(start, start + 2_000)])
    _share_one_core_if_scarce(programs)
    if not workload.transaction_s:
        return workload
    sample = _with_scans(workload, _CALIBRATION_SCANS)
    tally, _ = _offer(ports, sample, None, _CALIBRATION_S, programs)
    scans_per_s = _CALIBRATION_SCANS * tally.successes_per_s
    return _with_scans(workload, round(scans_per_s * workload.transaction_s))


def _measure_curve(
    command: str, system: str, ports: Sequence[int], programs: Sequence[Program], plan: Plan
) -> Curve:
    workload = _prepare(command, ports, programs)
    seconds = max(plan.seconds, _TRANSACTIONS_PER_LOAD_MIN * workload.transaction_s)
    idle_bytes = max(program.memory_bytes() for program in programs)
    capacities_per_s: list[float] = []
    tallies: list[Tally] = []
    memory_bytes = idle_bytes
    for load in plan.loads:
        _wait_until_idle(programs)
        capacity, _ = _offer(
            ports,
            workload,
            None,
            _CAPACITY_TIME_SHARE * plan.seconds + 2 * workload.transaction_s,
            programs,
        )
        capacities_per_s.append(capacity.successes_per_s)
        _wait_until_idle(programs)
        rate_per_s = load * median(capacities_per_s)
        tally, memory_bytes = _offer(ports, workload, rate_per_s, seconds, programs)
        tallies.append(tally)
    return Curve(
        command=command,
        system=system,
        capacity_per_s=median(capacities_per_s),
        tallies=tallies,
        growth_bytes=memory_bytes - idle_bytes,
        recovery_s=_seconds_until_write(ports),
    )


def _measure_leto(cluster: Cluster, command: str, place: str, policy: str, plan: Plan) -> Curve:
    leader = cluster.leader
    term = leader.term
    ports = [node.port for node in cluster.nodes if (node is leader) == (place == "leader")]
    programs = [node.program for node in cluster.nodes]
    curve = _measure_curve(command, f"{place}, {policy}", ports, programs, plan)
    return attrs.evolve(curve, election_count=max(cluster.terms.values()) - term)


def measure(
    parent: Path | None,
    commands: Sequence[str],
    setups: Sequence[tuple[str, str]],
    plan: Plan,
    leto: Path | None = None,
) -> Overload:
    """Measure each command on a new cluster for each place and policy, and on a redis-server."""
    found: list[Curve] = []
    for _, command in product(range(plan.run_count), commands):
        for place, policy in setups:
            flags = ["-writes", "forward", *["-overload-policy", policy] * (policy != "reject")]
            with (
                scratch_directory(parent) as scratch,
                three_nodes(scratch, *flags, leto=leto) as cluster,
            ):
                found.append(_measure_leto(cluster, command, place, policy, plan))
        if plan.with_redis and not COMMANDS[command].transaction_s:
            with scratch_directory(parent) as scratch, redis_server(scratch) as redis:
                found.append(_measure_curve(command, REDIS, [redis.port], [redis.program], plan))
    return Overload(plan.loads, found)


def main(arguments: Sequence[str] | None = None) -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    flags.add_argument("--seconds", type=float, default=15.0, help="of each load (default: 15)")
    flags.add_argument("--load", type=float, choices=LOADS, help="offer only this load")
    flags.add_argument("--runs", type=int, default=1, help="of each curve (default: 1)")
    flags.add_argument("--without-redis", action="store_true", help="measure only Leto")
    flags.add_argument("--command", nargs="+", choices=COMMANDS, help="measure only these")
    flags.add_argument("--at", choices=PLACES, help="send only to these nodes")
    flags.add_argument("--policy", choices=POLICIES, help="measure only this overload policy")
    flags.add_argument("--leto", type=Path, metavar="PATH", help="measure this `leto` executable")
    flags.add_argument("--svg", type=Path, metavar="PATH", help="draw the curves into this file")
    given = flags.parse_args(arguments)
    commands = given.command or list(COMMANDS)
    loads = [given.load] if given.load else LOADS
    plan = Plan(loads, given.seconds, given.runs, with_redis=not given.without_redis)
    setups = list(
        product([given.at] if given.at else PLACES, [given.policy] if given.policy else POLICIES)
    )

    def measure_and_draw() -> Overload:
        result = measure(given.directory, commands, setups, plan, given.leto)
        if given.svg is not None:
            given.svg.write_text(result.picture())
        return result

    within_s = given.runs * int(3_600 + 200 * given.seconds)
    return run(measure_and_draw, as_json=given.json, within_s=within_s)


if __name__ == "__main__":
    sys.exit(main())
