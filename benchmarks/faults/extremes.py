"""Check that three nodes with little memory survive random commands with extreme arguments.

Clients send generated requests to all nodes: alone, in pipelines, in transactions, in scripts and
in sessions. Afterwards, all nodes are killed and must start again on their data.

The memory limit is one on the address space (`prlimit --as`), which needs no privileges. A node
reads it like a container's limit, and ends if it exceeds it.
"""

import socket
import sys
import time
from collections import Counter, deque
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from typing import Final

import attrs

from benchmarks.support.client import HOST
from benchmarks.support.cluster import READY_WITHIN_S, Cluster, Node, scratch_directory, three_nodes
from benchmarks.support.extreme_requests import RequestGenerator, data_commands, fill_requests
from benchmarks.support.processes import Failure, wait_until
from benchmarks.support.report import mebibytes, parser, run, table
from leto.resp import Request, encode_requests
from leto.steps import iter_chunks

_ELEMENT_COUNT: Final = 20_000
_STRING_BYTES: Final = 20_000_000
_REFILL_EVERY_S: Final = 60.0
_REPLY_TIMEOUT_S: Final = 15.0  # for a whole pipeline; the client then disconnects
_REPEATS_MAX: Final = 300
_SLOWEST_COUNT: Final = 10
_FILL_BATCH: Final = 500  # requests
_END: Final = b"end of the replies"
_ERROR_CODES: Final = ("OOM", "EXECABORT", "TRYAGAIN", "UNKNOWN", "CLUSTERDOWN")
_SCRIPT: Final = b"redis.call('DEL', 'nothing') for _ = 1, 20 do redis.pcall(unpack(ARGV)) end"


@attrs.frozen(kw_only=True)
class Extremes:
    """The result of one run."""

    pipeline_count: int
    slowest: Sequence[tuple[float, str]]  # pipelines, with their seconds
    counts: dict[str, int]  # of some error codes, and of connections that were lost
    peak_bytes: dict[str, int]  # the largest resident size of each node
    restart_s: float
    violations: Sequence[str]

    def lines(self) -> Sequence[str]:
        """Format the result as text."""
        rows = [["pipelines", str(self.pipeline_count)]]
        rows += [[name, str(count)] for name, count in sorted(self.counts.items())]
        rows += [[f"peak of {name}", mebibytes(size)] for name, size in self.peak_bytes.items()]
        rows.append(["restart", f"{self.restart_s:.0f} s"])
        slowest = [f"{seconds:5} s  {pipeline}" for seconds, pipeline in self.slowest]
        return [*table(["", "total"], rows), "The slowest:", *slowest]


class _Sender:
    """A client that sends random pipelines to one node."""

    def __init__(self, node: Node, seed: int) -> None:
        self.counts = Counter[str]()
        self.durations: list[tuple[float, str]] = []  # of each pipeline, in seconds
        self.recent = deque[str](maxlen=3)  # the last requests, to report if the node ends
        self._node = node
        self._rng = Random(f"{seed} {node.name}")
        self._generator = RequestGenerator(self._rng, _REPEATS_MAX)
        commands = data_commands()
        # The commands that can need much memory are chosen more often.
        expanding = [command for command in commands if command.needs_memory_check is not None]
        self._commands = [c for c in commands if not c.name.startswith(("flush", "swapdb"))]
        self._commands += 5 * expanding

    def send_until(self, deadline_s: float) -> None:
        """Send pipelines until the deadline. Raise `Failure` if the node ends."""
        while time.monotonic() < deadline_s:
            started_s = time.monotonic()
            self.send(self._next_pipeline())
            self.durations.append((round(time.monotonic() - started_s, 1), self.recent[-1]))

    def send(self, requests: Sequence[Request]) -> None:
        """Send requests on a new connection, and count the errors among the replies."""
        try:
            with socket.create_connection((HOST, self._node.port), _REPLY_TIMEOUT_S) as connection:
                connection.sendall(encode_requests([*requests, (b"ECHO", _END)]))
                self._read_replies(connection)
        except OSError:
            self.counts["connections lost or given up"] += 1
            time.sleep(0.5)
        self._node.program.check_alive()

    def _read_replies(self, connection: socket.socket) -> None:
        """Read up to the reply to the final ECHO, without keeping or parsing the replies."""
        tail, deadline_s = b"", time.monotonic() + _REPLY_TIMEOUT_S
        while _END not in tail:
            data = connection.recv(1 << 20)
            if not data or time.monotonic() > deadline_s:
                raise ConnectionResetError
            for code in _ERROR_CODES:
                self.counts[code] += data.count(f"-{code} ".encode())
            tail = (tail + data[-100:])[-100:]

    def _next_pipeline(self) -> list[Request]:
        rng = self._rng
        request = self._generator.request(rng.choice(self._commands))
        repeats = rng.choice([1, 1, 3, 30]) if len(request) < _REPEATS_MAX else 1
        form = rng.choice(["plain", "plain", "transaction", "script", "session"])
        self.recent.append(f"{form} x{repeats}: {b' '.join(request[:12]).decode()}")
        if form == "transaction":
            write = [(b"SET", b"written", b"1")] * rng.randrange(2)
            return [(b"MULTI",), *write, *[request] * repeats, (b"EXEC",)]
        if form == "script":
            return [(b"EVAL", _SCRIPT, b"0", *request)]
        if form == "session":
            number = b"%d" % (time.monotonic_ns() // 1_000)
            return [(b"SESSION", b"PERFORM", b"1", number, number, *request)]
        return [request] * repeats


def measure(seconds: float, memory_mb: int, seed: int) -> Extremes:
    """Send extreme requests for this time, then kill and restart all nodes."""
    # Each thread would otherwise reserve 64 MB of address space that it never uses.
    launcher = ["env", "MALLOC_ARENA_MAX=1", "prlimit", f"--as={memory_mb << 20}"]
    with (
        scratch_directory(None) as scratch,
        three_nodes(scratch, "-writes", "forward", launcher=launcher) as cluster,
    ):
        senders = [_Sender(node, seed) for node in cluster.nodes]
        violations: list[str] = []
        peak_bytes: dict[str, int] = {}
        restart_s = 0.0
        try:
            _send_for(seconds, senders)
            _wait_until_serving(cluster, seconds)
            peak_bytes = _peak_bytes(cluster)
            cluster.kill()
            for node in cluster.nodes:
                node.program.start()
            restart_s = _wait_until_serving(cluster, seconds)
        except Failure as failure:
            recent = [f"    {line}" for sender in senders for line in sender.recent]
            violations.append("\n".join([str(failure), "The last requests:", *recent]))
    durations = [duration for sender in senders for duration in sender.durations]
    return Extremes(
        pipeline_count=len(durations),
        slowest=sorted(durations, reverse=True)[:_SLOWEST_COUNT],
        counts=dict(sum([sender.counts for sender in senders], Counter[str]())),
        peak_bytes=peak_bytes,
        restart_s=restart_s,
        violations=violations,
    )


def _send_for(seconds: float, senders: Sequence[_Sender]) -> None:
    """Let all senders run, and regularly recreate the large values that they destroy."""
    deadline_s = time.monotonic() + seconds
    senders[0].send([(b"SESSION", b"REGISTER")])
    while time.monotonic() < deadline_s:
        senders[0].send([(b"DEL", b"string:large", b"string:small")])
        for requests in iter_chunks(fill_requests(_ELEMENT_COUNT, _STRING_BYTES), _FILL_BATCH):
            senders[0].send(requests)
        round_end_s = min(deadline_s, time.monotonic() + _REFILL_EVERY_S)
        with ThreadPoolExecutor(len(senders)) as pool:
            for future in [pool.submit(sender.send_until, round_end_s) for sender in senders]:
                future.result()


def _wait_until_serving(cluster: Cluster, run_s: float) -> float:
    """Wait until all nodes serve, and return the seconds. Replaying may take as long as the run."""

    def all_serve() -> bool:
        for node in cluster.nodes:
            node.program.check_alive()
        return all(node.serves for node in cluster.nodes)

    started_s = time.monotonic()
    wait_until("three nodes that serve", all_serve, timeout_s=run_s + READY_WITHIN_S)
    return time.monotonic() - started_s


def _peak_bytes(cluster: Cluster) -> dict[str, int]:
    """Return the largest resident size that each node has had."""
    peaks: dict[str, int] = {}
    for node in cluster.nodes:
        status = Path(f"/proc/{node.program.pid}/status").read_text()
        peaks[node.name] = int(status.partition("VmHWM:")[2].split()[0]) * 1024
    return peaks


def main(arguments: Sequence[str] | None = None) -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    flags.add_argument(
        "--seconds", type=float, default=600.0, help="duration of the load (default: 600)"
    )
    flags.add_argument(
        "--memory-mb", type=int, default=400, help="memory limit per node (default: 400)"
    )
    flags.add_argument("--seed", type=int, default=1, help="random seed (default: 1)")
    given = flags.parse_args(arguments)
    return run(
        lambda: measure(given.seconds, given.memory_mb, given.seed),
        as_json=given.json,
        within_s=3 * int(given.seconds) + 600,
    )


if __name__ == "__main__":
    sys.exit(main())
