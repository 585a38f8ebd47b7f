"""Measure the clients of a replicated object, beside its hosts' own programs and beside etcd.

Three hosts and a client are processes without a secret, and all callers use the leader. Processor
times are the sum over all of them. etcd's caller is h2load, whose time is not counted. The rounds
take turns, and the tables have medians.
"""

import contextlib
import sys
import time
from collections import defaultdict
from collections.abc import Generator, Iterator, Sequence
from operator import truediv
from pathlib import Path
from statistics import median

import attrs

from benchmarks.support import etcd_grpc, report
from benchmarks.support.client import HOST
from benchmarks.support.cluster import scratch_directory
from benchmarks.support.etcd import EtcdNode, three_etcd_nodes
from benchmarks.support.processes import free_ports
from benchmarks.support.workers import Worker

PARTS = ("calls", "lookup", "idle")
_COUNTS = {1: 500, 50: 5_000}  # operations in a round, by the number of callers
_IDLE_CLIENTS, _IDLE_S = 200, 10
_WORKER = "benchmarks.speed.object_clients_worker"


@attrs.frozen
class Figures:
    """The lines of all parts."""

    text: list[str]
    violations: tuple[str, ...] = ()

    def lines(self) -> list[str]:
        """Return the lines."""
        return self.text


@contextlib.contextmanager
def _hosts(scratch: Path, count: int) -> Generator[dict[str, Worker]]:
    """Yield hosts by their addresses, the leader first."""
    addresses = [f"{HOST}:{port}" for port in free_ports(count)]
    with contextlib.ExitStack() as stack:
        folder = stack.enter_context(scratch_directory(scratch))
        hosts = {
            each: Worker(_WORKER, ",".join(addresses), each, str(folder / each))
            for each in addresses
        }
        for host in hosts.values():
            stack.callback(host.close)
        yield dict(sorted(hosts.items(), key=lambda item: -item[1].ask("leads")))


def _time_of(workers: Sequence[Worker]) -> float:
    return sum(worker.ask("time") for worker in workers)


def _run_etcd(
    nodes: Sequence[EtcdNode], scratch: Path, operation: str, callers: int
) -> tuple[float, float]:
    leader, count = next(node for node in nodes if node.leads), _COUNTS[callers]
    client = etcd_grpc.Client(leader, scratch, callers, count, timeout_s=120)
    before = sum(node.program.processor_s() for node in nodes)
    timing = (client.put if operation == "call" else client.get)(b"key0", b"x" * 100)
    return timing.requests_per_s, (
        sum(node.program.processor_s() for node in nodes) - before
    ) / count


def _compare_calls(scratch: Path, rounds: int) -> Iterator[str]:
    runs = defaultdict(list)  # rates and processor times, by operation, callers and program
    with contextlib.ExitStack() as stack:
        missing = etcd_grpc.describe_missing()
        nodes = [] if missing else stack.enter_context(three_etcd_nodes(scratch))
        hosts = stack.enter_context(_hosts(scratch, 3))
        address, member = next(iter(hosts.items()))
        client = stack.enter_context(contextlib.closing(Worker(_WORKER, address)))
        workers = [*hosts.values(), client]
        client.ask("call", 50, 500)
        cases = [(operation, callers) for operation in ("call", "read") for callers in _COUNTS]
        for operation, callers in cases * rounds:
            for name, worker in ("member", member), ("client", client):
                before = _time_of(workers)
                rate = worker.ask(operation, callers, _COUNTS[callers])
                time_s = (_time_of(workers) - before) / _COUNTS[callers]
                runs[operation, callers, name].append((rate, time_s))
            if nodes:
                runs[operation, callers, "etcd"].append(
                    _run_etcd(nodes, scratch, operation, callers)
                )

    def compare(case: tuple[str, int], other: str, column: int) -> str:
        own, others = ([run[column] for run in runs[*case, name]] for name in ("client", other))
        return report.with_range([*map(truediv, own, others)]) if others else "-"

    header = ["operation", "callers", "per second", "/ etcd", "processor", "/ member", "/ etcd"]
    rows = [
        [
            *map(str, case),
            f"{median(rate for rate, _ in runs[*case, 'client']):.0f}",
            compare(case, "etcd", 0),
            f"{median(time_s for _, time_s in runs[*case, 'client']) * 1e6:.0f} µs",
            compare(case, "member", 1),
            compare(case, "etcd", 1),
        ]
        for case in cases
    ]
    yield from (*report.table(header, rows), *filter(None, [missing]))


def _compare_lookups(scratch: Path, rounds: int) -> Iterator[str]:
    """Compare a new client's first lookup in a dict of a million and of a thousand entries."""
    with _hosts(scratch, 1) as large, _hosts(scratch, 1) as small:
        hosts = large | small
        for host, count in zip(hosts.values(), (1_000_000, 1_000), strict=True):
            host.ask("fill", count)
        time.sleep(_IDLE_S)  # for snapshots
        times_s, memory = defaultdict(list), defaultdict(list)
        for address, host in list(hosts.items()) * rounds:
            with contextlib.closing(Worker(_WORKER, address)) as client:
                client.ask("time")  # it has connected
                before = _time_of([host, client])
                client.ask("read", 1, 1)
                times_s[address].append(_time_of([host, client]) - before)
                memory[address].append(client.ask("memory"))
    ratios = [report.with_range([*map(truediv, *each.values())]) for each in (times_s, memory)]
    yield "first lookup, a million / a thousand: processor {}, client's memory {}".format(*ratios)


def _measure_idle(scratch: Path, _rounds: int) -> Iterator[str]:
    with (
        _hosts(scratch, 3) as hosts,
        contextlib.closing(Worker(_WORKER, ",".join(hosts))) as client,
    ):
        client.ask("connect", _IDLE_CLIENTS - 1, ",".join(hosts))
        before, began = _time_of(list(hosts.values())), time.perf_counter()
        time.sleep(_IDLE_S)
        share = (_time_of(list(hosts.values())) - before) / (time.perf_counter() - began)
    yield f"{_IDLE_CLIENTS} idle clients: all hosts use {share:.1%} of one core"


def measure(directory: Path | None, parts: Sequence[str], rounds: int) -> Figures:
    """Run these of `PARTS`."""
    functions = dict(zip(PARTS, (_compare_calls, _compare_lookups, _measure_idle), strict=True))
    with scratch_directory(directory) as scratch:
        return Figures([line for part in parts for line in functions[part](scratch, rounds)])


def main() -> int:
    """Measure as the flags say."""
    flags = report.parser(__doc__)
    flags.add_argument("--parts", nargs="+", choices=PARTS, default=PARTS, help="default: all")
    flags.add_argument("--rounds", type=int, default=5, help="runs of each case (default 5)")
    chosen = flags.parse_args()
    return report.run(
        lambda: measure(chosen.directory, chosen.parts, chosen.rounds),
        as_json=chosen.json,
        within_s=900,
    )


if __name__ == "__main__":
    sys.exit(main())
