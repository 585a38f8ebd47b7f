"""Measure what ordinary Redis clients notice when the leader is killed, frozen or replaced.

Three nodes run with `-writes forward`. Each client has its default settings, and appends a number
every ten milliseconds. The report shows the errors that each client saw, and the longest time
between two acknowledged writes. At the end, the data shows whether a write was lost or applied
twice. The Node.js clients need a folder with `node_modules`: `npm install ioredis redis`.
"""

import contextlib
import json
import shutil
import signal
import sys
import time
from collections import Counter
from collections.abc import Callable, Generator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final

import attrs

from benchmarks.faults.writers import CLIENTS, key_of
from benchmarks.support.client import elements
from benchmarks.support.cluster import READY_WITHIN_S, Cluster, scratch_directory, three_nodes
from benchmarks.support.processes import Failure, Program, wait_until
from benchmarks.support.report import add_leto_flag, parser, run, seconds, table

WITHIN_S = 3600
CALM_S = 1.5  # after each fault
DOWN_S = 1.0
FROZEN_S = 3.0  # longer than an election takes
NODE_CLIENTS: Final = ("ioredis Cluster", "ioredis Sentinel", "node-redis Sentinel")
IN_SESSIONS: Final = "in a session"


@attrs.frozen
class Attempt:
    """One write, as its client recorded it."""

    began_s: float
    ended_s: float
    number: int
    error: str | None


@attrs.frozen(kw_only=True)
class Seen:
    """One client's errors and longest gap for each fault, and its lost and duplicated writes."""

    errors: dict[str, Counter[str]]
    gaps_s: dict[str, float]
    acknowledged: int
    lost: int
    twice: int


@attrs.frozen(kw_only=True)
class Survey:
    """The results of all clients."""

    times: int
    seen: dict[str, Seen]

    @property
    def violations(self) -> Sequence[str]:
        """Lost writes, and writes that were applied twice in a session."""
        lost = [
            f"{name}: {one.lost} writes are lost" for name, one in self.seen.items() if one.lost
        ]
        twice = [
            f"{name}: {one.twice} writes were applied twice"
            for name, one in self.seen.items()
            if one.twice and name.endswith(IN_SESSIONS)
        ]
        return lost + twice

    def lines(self) -> Sequence[str]:
        """Format a table with a row for each client, followed by the errors."""
        rows = [
            (
                name,
                *(f"{one.errors[f].total()}, {seconds(gap)}" for f, gap in one.gaps_s.items()),
                *(f"{one.acknowledged:,}", f"{one.lost}", f"{one.twice}"),
            )
            for name, one in self.seen.items()
        ]
        faults = [f"{fault}, {self.times} times" for fault in FAULTS]
        header = ("errors, longest gap", *faults, "acknowledged", "lost", "twice")
        errors = [
            f"{name}, {fault}: {count} x {text}"
            for name, one in self.seen.items()
            for fault, texts in one.errors.items()
            for text, count in texts.items()
        ]
        return [*table(header, rows), *errors]


def _kill(cluster: Cluster) -> None:
    leader = cluster.leader
    leader.program.kill()
    time.sleep(DOWN_S)
    leader.program.start()


def _freeze(cluster: Cluster) -> None:
    process = cluster.leader.program.process
    assert process is not None, "the leader is not running"
    process.send_signal(signal.SIGSTOP)
    time.sleep(FROZEN_S)
    process.send_signal(signal.SIGCONT)


def _transfer(cluster: Cluster) -> None:
    cluster.leader.execute("RAFT", "TRANSFER")


FAULTS: Final[Mapping[str, Callable[[Cluster], None]]] = {
    "killed": _kill,
    "frozen": _freeze,
    "replaced": _transfer,
}


def measure(
    parent: Path | None, *, times: int, node_modules: Path | None, leto: Path | None
) -> Survey:
    """Run all clients concurrently, and inject each fault `times` times."""
    with (
        scratch_directory(parent) as scratch,
        three_nodes(scratch, "-writes", "forward", leto=leto) as cluster,
    ):
        began_s: list[tuple[float, str]] = []
        with _writers(cluster, scratch, node_modules) as writers:
            for fault, do in FAULTS.items():
                for _ in range(times):
                    time.sleep(CALM_S)
                    began_s.append((time.time(), fault))
                    do(cluster)
                    cluster.wait_ready()
                time.sleep(CALM_S)
        return Survey(
            times=times,
            seen={writer.name: _judged(writer, cluster, began_s) for writer in writers},
        )


@contextlib.contextmanager
def _writers(
    cluster: Cluster, scratch: Path, node_modules: Path | None
) -> Generator[Sequence[Program]]:
    ports = [str(node.port) for node in cluster.nodes]
    commands = {
        name: [sys.executable, "-m", "benchmarks.faults.writers", name, *ports] for name in CLIENTS
    }
    if node_modules is not None:
        node = shutil.which("node")
        if node is None or not (node_modules / "node_modules" / "ioredis").exists():
            raise Failure(
                f"{node_modules} has no node_modules with ioredis and redis, or Node.js is missing"
            )
        script = str(Path(__file__).with_name("writers.js"))
        for name in NODE_CLIENTS:
            commands[name] = [node, script, str(node_modules), name, *ports]
    writers = [
        Program(name=name, command=command, log=scratch / f"{name}.jsonl")
        for name, command in commands.items()
    ]
    try:
        for writer in writers:
            writer.start()
        for writer in writers:
            has_begun = partial(_has_written, writer)
            wait_until(f"{writer.name} writes", has_begun, timeout_s=READY_WITHIN_S)
        yield writers
        for writer in writers:
            writer.check_alive()
    finally:
        for writer in writers:
            writer.kill()


def _has_written(writer: Program) -> bool:
    writer.check_alive()
    return writer.log.stat().st_size > 0


def _judged(writer: Program, cluster: Cluster, faults: Sequence[tuple[float, str]]) -> Seen:
    """Summarize a writer's log, attributing each error and gap to the latest preceding fault."""
    errors = {fault: Counter[str]() for fault in FAULTS}
    gaps_s = dict.fromkeys(FAULTS, 0.0)
    attempts = [Attempt(*json.loads(line)) for line in writer.log.read_text().splitlines()]
    last_s = faults[0][0]
    for attempt in attempts:
        fault = next((name for at_s, name in reversed(faults) if at_s < attempt.ended_s), None)
        if fault is None:
            continue
        if attempt.error is not None:
            errors[fault][attempt.error] += 1
        else:
            gaps_s[fault] = max(gaps_s[fault], attempt.ended_s - last_s)
            last_s = attempt.ended_s
    acknowledged = {attempt.number for attempt in attempts if attempt.error is None}
    keys = list(dict.fromkeys(key_of(writer.name, attempt.number) for attempt in attempts))
    with cluster.leader.client() as client:
        values = elements(client.call("MGET", *keys))
    done = Counter(int(word) for value in values for word in str(value or "").split())
    return Seen(
        errors=errors,
        gaps_s=gaps_s,
        acknowledged=len(acknowledged),
        lost=len(acknowledged - done.keys()),
        twice=sum(count - 1 for count in done.values()),
    )


def main() -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    flags.add_argument("--times", type=int, default=10, metavar="N", help="default: 10")
    flags.add_argument(
        "--node-modules",
        type=Path,
        metavar="PATH",
        help="a folder with node_modules, to also test the Node.js clients",
    )
    add_leto_flag(flags)
    arguments = flags.parse_args()
    return run(
        lambda: measure(
            arguments.directory,
            times=arguments.times,
            node_modules=arguments.node_modules,
            leto=arguments.leto,
        ),
        as_json=arguments.json,
        within_s=WITHIN_S,
    )


if __name__ == "__main__":
    sys.exit(main())
