"""Measure a client's write latency during a snapshot of a million keys.

One client sends sequential SETs to the leader, first as a baseline and then while the leader takes
a snapshot. The report shows the longest gap between acknowledgements in each phase, the duration of
the snapshot, and whether an election changed the term.
"""

import contextlib
import itertools
import sys
import threading
import time
from collections.abc import Sequence
from pathlib import Path

import attrs

from benchmarks.support.client import TIMEOUT_S, Client, Refused, Unknown, number
from benchmarks.support.cluster import Node, RedisServer, scratch_directory, three_nodes
from benchmarks.support.processes import Failure, wait_until
from benchmarks.support.report import add_leto_flag, mebibytes, middle, parser, run, seconds, table

WITHIN_S = 900
VALUE = "v" * 64
PAIRS_PER_COMMAND = 100
COMMANDS_PER_PIPELINE = 10
BASELINE_S = 5.0
SNAPSHOT_WITHIN_S = 300.0
AFTERWARDS_S = 1.0


@attrs.define
class Probe:
    """A client that sends sequential SETs. Only its own thread records results."""

    node: Node | RedisServer
    stop: threading.Event = attrs.Factory(threading.Event)
    acknowledged_s: list[float] = attrs.Factory(list[float])  # the time of each reply
    errors: list[str] = attrs.Factory(list[str])

    def work(self) -> None:
        """Write until `stop` is set or a write fails."""
        with self.node.client() as client:
            while not self.stop.is_set() and not self.errors:
                try:
                    client.call("SET", "probe", len(self.acknowledged_s))
                    self.acknowledged_s.append(time.monotonic())
                except (Refused, Unknown) as error:
                    self.errors.append(f"{type(error).__name__}: {error}")

    def gaps(self, from_s: float, to_s: float) -> list[float]:
        """Return the intervals between consecutive replies that overlap the given period."""
        answers = self.acknowledged_s
        return [
            later - earlier
            for earlier, later in itertools.pairwise(answers)
            if from_s <= later and earlier <= to_s
        ]


@attrs.frozen(kw_only=True)
class Gaps:
    """A summary of the intervals between acknowledged writes."""

    writes: int
    median_s: float
    longest_s: float


@attrs.frozen(kw_only=True)
class SnapshotUnderLoad:
    """The measurements before and during the snapshot."""

    keys: int
    filled_in_s: float
    snapshot_s: float
    without: Gaps
    during: Gaps
    terms_before: dict[str, int]
    terms_after: dict[str, int]
    leader_memory_bytes: int
    leader_disk_bytes: int
    violations: tuple[str, ...]

    def lines(self) -> Sequence[str]:
        """Format the gaps of both phases, the snapshot's duration and the leader's size."""
        rows = [
            (name, f"{gaps.writes:,}", f"{gaps.median_s * 1000:.1f} ms", seconds(gaps.longest_s))
            for name, gaps in (("baseline", self.without), ("during the snapshot", self.during))
        ]
        return [
            f"{self.keys:,} keys, written in {seconds(self.filled_in_s)}",
            f"SNAPSHOT took {seconds(self.snapshot_s)}",
            *table(("one SET at a time", "writes", "median gap", "longest gap"), rows),
            f"the leader's memory afterwards: {mebibytes(self.leader_memory_bytes)}",
            f"its data on disk: {mebibytes(self.leader_disk_bytes)}",
            f"terms before {self.terms_before}, after {self.terms_after}",
        ]


def measure(parent: Path | None, *, keys: int, leto: Path | None) -> SnapshotUnderLoad:
    """Fill the cluster, and measure write latency before and during a snapshot."""
    with scratch_directory(parent) as scratch, three_nodes(scratch, leto=leto) as cluster:
        leader = cluster.leader
        filled_in_s = fill(leader, keys)
        cluster.wait_ready()
        terms_before = cluster.terms
        probe = Probe(leader)
        without, during, snapshot_s = _probe_through_a_snapshot(leader, probe)
        terms_after = cluster.terms
        sentences = [f"a write was not acknowledged: {error}" for error in probe.errors]
        if terms_after != terms_before:
            sentences.append(f"there was an election: {terms_before} became {terms_after}")
        return SnapshotUnderLoad(
            keys=keys,
            filled_in_s=filled_in_s,
            snapshot_s=snapshot_s,
            without=without,
            during=during,
            terms_before=terms_before,
            terms_after=terms_after,
            leader_memory_bytes=leader.program.memory_bytes(),
            leader_disk_bytes=leader.disk_bytes,
            violations=tuple(sentences),
        )


def _probe_through_a_snapshot(leader: Node, probe: Probe) -> tuple[Gaps, Gaps, float]:
    thread = threading.Thread(target=probe.work, daemon=True)
    with leader.client() as client:
        wait_until_idle(client)  # filling triggers automatic snapshots
    thread.start()
    began_s = time.monotonic()
    time.sleep(BASELINE_S)
    snapshot_began_s = time.monotonic()
    snapshot_s = take_snapshot(leader)
    snapshot_ended_s = time.monotonic()
    time.sleep(AFTERWARDS_S)
    probe.stop.set()
    thread.join(TIMEOUT_S + 1)
    without = _gaps(probe.gaps(began_s, snapshot_began_s))
    during = _gaps(probe.gaps(snapshot_began_s, snapshot_ended_s))
    return without, during, snapshot_s


def fill(leader: Node, keys: int) -> float:
    """Write this many keys in pipelines, and return the elapsed seconds."""
    per_pipeline = PAIRS_PER_COMMAND * COMMANDS_PER_PIPELINE
    began_s = time.monotonic()
    with leader.client() as client:
        for first in range(0, keys, per_pipeline):
            _fill_one(client, first, min(first + per_pipeline, keys))
        count = client.call("DBSIZE")
    if count != keys:
        raise Failure(f"wrote {keys} keys, and the leader counts {count}")
    return time.monotonic() - began_s


def _fill_one(client: Client, first: int, end: int) -> None:
    starts = range(first, end, PAIRS_PER_COMMAND)
    commands = [_mset(start, min(start + PAIRS_PER_COMMAND, end)) for start in starts]
    try:
        client.call_many(commands)
    except (Refused, Unknown) as error:
        raise Failure(f"while filling, at key {first}: {error}") from error


def _mset(first: int, end: int) -> list[str]:
    return ["MSET", *(word for number in range(first, end) for word in (f"key:{number}", VALUE))]


def take_snapshot(leader: Node) -> float:
    """Request a snapshot, wait until it is complete, and return the elapsed seconds.

    Raises:
        Failure: No new snapshot was created.
        Refused: The node rejected the request.
    """
    began_s = time.monotonic()
    with leader.client() as client:
        index_before = _snapshot_index(client)
        # The node replies UNKNOWN if the snapshot is still running after 4 s.
        with contextlib.suppress(Unknown):
            client.call("SNAPSHOT")
        wait_until_idle(client)
        ended_s = time.monotonic()
        if _snapshot_index(client) <= index_before:
            raise Failure("SNAPSHOT did not create a new snapshot")
    return ended_s - began_s


def wait_until_idle(client: Client) -> None:
    """Wait until no snapshot is in progress, whether requested or automatic."""
    wait_until(
        "the end of a snapshot",
        lambda: client.information("persistence").get("rdb_bgsave_in_progress") == 0,
        timeout_s=SNAPSHOT_WITHIN_S,
    )


def _snapshot_index(client: Client) -> int:
    return number(client.information("persistence").get("snapshot_last_index"))


def _gaps(gaps: Sequence[float]) -> Gaps:
    return Gaps(writes=len(gaps), median_s=middle(gaps), longest_s=max(gaps, default=0.0))


def main() -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    flags.add_argument(
        "--keys", type=int, default=1_000_000, metavar="N", help="default: a million"
    )
    add_leto_flag(flags)
    arguments = flags.parse_args()
    return run(
        lambda: measure(arguments.directory, keys=arguments.keys, leto=arguments.leto),
        as_json=arguments.json,
        within_s=WITHIN_S,
    )


if __name__ == "__main__":
    sys.exit(main())
