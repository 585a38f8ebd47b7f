"""Measure how one slow disk affects the clients of the other nodes, compared with etcd.

Each of three nodes has a client that writes. One node, a follower or the leader, then gets a slow
disk, and a client that reads. After ten seconds, the benchmark counts the writes at the two other
nodes. It then kills the slow node, and counts again.

The clients pause between requests, so that the nodes do not compete for this machine's processors.
It needs `strace`, and usually root.
"""

import asyncio
import contextlib
import re
import sys
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path

import attrs

from benchmarks.support import etcd, report
from benchmarks.support.client import HOST
from benchmarks.support.cluster import Node, has_etcd, scratch_directory, three_nodes
from benchmarks.support.processes import Failure
from benchmarks.support.slow_syncs import slow_syncs

PAUSE_S = 0.005
ELECTION_S = 3.0


@attrs.frozen
class Protocol:
    """A system's two requests, and the function that reads whether one has succeeded."""

    write: bytes
    read: bytes
    receive: Callable[[asyncio.StreamReader], Awaitable[bool]]


async def _receive_resp(reader: asyncio.StreamReader) -> bool:
    line = await reader.readuntil(b"\r\n")
    if line == b"$1\r\n":
        await reader.readuntil(b"\r\n")
    return not line.startswith(b"-")


async def _receive_http(reader: asyncio.StreamReader) -> bool:
    head = await reader.readuntil(b"\r\n\r\n")
    if length := re.search(rb"Content-Length: (\d+)", head):
        await reader.readexactly(int(length[1]))
    return head.startswith(b"HTTP/1.1 200")


RESP = Protocol(b"SET k v\r\n", b"GET k\r\n", _receive_resp)
HTTP = Protocol(etcd.put("k", "v", keep=True), etcd.get("k"), _receive_http)


@attrs.frozen(kw_only=True)
class Plan:
    """The delay of each sync, the time before the first count, and the duration of each count."""

    delay_ms: int
    settle_s: float
    count_s: float


@attrs.frozen(kw_only=True)
class Sample:
    """The writes per second at the healthy nodes, and the median read at the slow one."""

    with_slow_per_s: float
    with_dead_per_s: float
    read_s: float
    slow_node_leads: bool


@attrs.frozen(kw_only=True)
class Outcome:
    """The samples, by system and role of the slow node."""

    plan: Plan
    samples: Mapping[str, Sample]
    violations: tuple[str, ...] = ()

    def lines(self) -> Sequence[str]:
        """Format a row for each sample."""
        header = ("", "writes/s", "with it dead", "ratio", "read there", "it leads")
        rows = [
            (
                name,
                f"{each.with_slow_per_s:.0f}",
                f"{each.with_dead_per_s:.0f}",
                f"{each.with_slow_per_s / each.with_dead_per_s:.2f}",
                report.seconds(each.read_s) if each.read_s else "none",
                "yes" if each.slow_node_leads else "no",
            )
            for name, each in self.samples.items()
        ]
        title = f"Each sync of one node takes {self.plan.delay_ms} ms longer."
        return [title, *report.table(header, rows)]


async def _repeat(port: int, request: bytes, protocol: Protocol, taken_s: list[float]) -> None:
    """Send a request until the node dies, and add the duration of each success to `taken_s`."""
    reader, writer = await asyncio.open_connection(HOST, port)
    with contextlib.closing(writer), contextlib.suppress(ConnectionError, EOFError):
        while True:
            began = time.perf_counter()
            writer.write(request)
            if await protocol.receive(reader):
                taken_s.append(time.perf_counter() - began)
            await asyncio.sleep(PAUSE_S)


async def _sample(
    nodes: Sequence[Node | etcd.EtcdNode], protocol: Protocol, plan: Plan, *, is_leader: bool
) -> Sample:
    slow = next(node for node in nodes if node.leads == is_leader)
    writes, reads = list[float](), list[float]()
    writers = [(node.port, protocol.write, protocol, writes) for node in nodes if node is not slow]
    at_slow = [
        (slow.port, protocol.write, protocol, []),
        (slow.port, protocol.read, protocol, reads),
    ]

    async def count_writes(clients: Sequence[tuple], settle_s: float) -> float:
        tasks = [asyncio.create_task(_repeat(*client)) for client in clients]
        await asyncio.sleep(settle_s)
        writes.clear()
        reads.clear()
        await asyncio.sleep(plan.count_s)
        for task in tasks:
            task.cancel()
        return len(writes) / plan.count_s

    with slow_syncs(slow.program, plan.delay_ms):
        with_slow_per_s = await count_writes(writers + at_slow, plan.settle_s)
        read_s, slow_node_leads = report.middle(reads), slow.leads
    slow.program.kill()
    await asyncio.sleep(ELECTION_S if slow_node_leads else 0)
    with_dead_per_s = await count_writes(writers, plan.settle_s / 20)
    if not with_dead_per_s:
        raise Failure(f"no write succeeds without {slow.name}")
    return Sample(
        with_slow_per_s=with_slow_per_s,
        with_dead_per_s=with_dead_per_s,
        read_s=read_s,
        slow_node_leads=slow_node_leads,
    )


def measure(parent: Path | None, plan: Plan, installations: Mapping[str, Path | None]) -> Outcome:
    """Take each sample on a new cluster."""
    samples: dict[str, Sample] = {}
    for role, is_leader in (("follower", False), ("leader", True)):
        for name, leto in installations.items():
            with (
                scratch_directory(parent) as scratch,
                three_nodes(scratch, "-writes", "forward", leto=leto) as cluster,
            ):
                sampling = _sample(cluster.nodes, RESP, plan, is_leader=is_leader)
                samples[f"{name}, slow {role}"] = asyncio.run(sampling)
        if has_etcd():
            with scratch_directory(parent) as scratch, etcd.three_etcd_nodes(scratch) as nodes:
                sampling = _sample(nodes, HTTP, plan, is_leader=is_leader)
                samples[f"etcd, slow {role}"] = asyncio.run(sampling)
    return Outcome(plan=plan, samples=samples)


def main() -> int:
    """Parse the flags and measure."""
    flags = report.parser(__doc__)
    report.add_installations_flag(flags)
    flags.add_argument("--delay", type=int, default=20, metavar="MS", help="default: 20")
    flags.add_argument("--seconds", type=float, default=5, help="duration of each count")
    arguments = flags.parse_args()
    plan = Plan(delay_ms=arguments.delay, settle_s=10, count_s=arguments.seconds)
    installations = report.installations_by_name(arguments.leto)
    return report.run(
        lambda: measure(arguments.directory, plan, installations),
        as_json=arguments.json,
        within_s=(len(installations) + 1) * (200 + int(4 * plan.count_s)),
    )


if __name__ == "__main__":
    sys.exit(main())
