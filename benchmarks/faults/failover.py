"""Check that no acknowledged write is lost while the leader is killed repeatedly.

By default, ten writers run while the leader is killed ten times with `kill -9`. Each writer records
the outcome of every write: acknowledged, rejected or unknown. Afterwards all keys are read from
every node, before and after a restart of the whole cluster, and `ledger` checks them. The report
also shows the time from each kill to the acknowledgement of the first write sent after it.
"""

import sys
import threading
import time
from collections.abc import Sequence
from pathlib import Path

import attrs

from benchmarks.support.client import Client, NotSent, Refused, Unknown, elements, number
from benchmarks.support.cluster import Cluster, Node, scratch_directory, three_nodes
from benchmarks.support.ledger import Found, Ledger, RequestOutcome, merged, value_of, violations
from benchmarks.support.processes import Failure
from benchmarks.support.report import middle, parser, run, seconds, table

WITHIN_S = 1200
FAILOVER_WITHIN_S = 30.0
PAUSE_AFTER_REFUSAL_S = 0.01
CALM_S = 1.0  # the time for writing before each kill
DOWN_S = 1.0  # before the killed node is started again
KEYS_PER_READ = 500
JOIN_WITHIN_S = 30.0


@attrs.define
class Stopwatch:
    """The time of the first acknowledgement of a write that was sent after `after_s`."""

    after_s: float = float("inf")
    first_s: float = 0.0  # when the acknowledgement arrived
    seen: threading.Event = attrs.Factory(threading.Event)

    def acknowledged(self, began_s: float) -> None:
        """Record the acknowledgement of a write that was sent at `began_s`."""
        if began_s > self.after_s and not self.seen.is_set():
            self.first_s = time.monotonic()
            self.seen.set()


@attrs.define(kw_only=True)
class Crowd:
    """The state that the writers share. `_kill_leader` replaces the stopwatch."""

    nodes: Sequence[Node]
    stop: threading.Event = attrs.Factory(threading.Event)
    stopwatch: Stopwatch = attrs.Factory(Stopwatch)


@attrs.define(kw_only=True)
class Writer:
    """A client that writes successive keys to the leader. Only its own thread modifies it."""

    name: str
    crowd: Crowd
    ledger: Ledger = attrs.Factory(Ledger)
    attempts: int = 0
    target: int = 0  # the index of the node to connect to
    refusals: dict[str, int] = attrs.Factory(dict[str, int])  # counts by error message

    def work(self) -> None:
        """Write until the stop event is set, moving to the next node after each failure."""
        while not self.crowd.stop.is_set():
            try:
                with self.crowd.nodes[self.target].client() as client:
                    self._write_while_acknowledged(client)
            except NotSent:
                pass
            self.target = (self.target + 1) % len(self.crowd.nodes)
            time.sleep(PAUSE_AFTER_REFUSAL_S)

    def _write_while_acknowledged(self, client: Client) -> None:
        """Write on this connection until a write is not acknowledged or the run ends."""
        while (
            not self.crowd.stop.is_set() and self._write_one(client) is RequestOutcome.ACKNOWLEDGED
        ):
            pass

    def _write_one(self, client: Client) -> RequestOutcome:
        key = f"{self.name}:{self.attempts}"
        self.attempts += 1
        # The outcome stays unknown if this thread dies before the reply arrives.
        self.ledger.fates[key] = RequestOutcome.UNKNOWN
        began_s = time.monotonic()
        self.ledger.fates[key] = fate = self._send(client, key)
        if fate is RequestOutcome.ACKNOWLEDGED:
            self.crowd.stopwatch.acknowledged(began_s)
        return fate

    def _send(self, client: Client, key: str) -> RequestOutcome:
        try:
            client.call("SET", key, value_of(key))
        except Refused as refusal:
            self.refusals[str(refusal)] = self.refusals.get(str(refusal), 0) + 1
            return RequestOutcome.REFUSED
        except Unknown:
            return RequestOutcome.UNKNOWN
        return RequestOutcome.ACKNOWLEDGED


@attrs.frozen(kw_only=True)
class Failover:
    """The outcomes of the writes, the failover times, and the nodes' final key counts."""

    writers: int
    acknowledged: int
    refused: int
    unknown: int
    refusals: dict[str, int]  # counts by error message
    from_kill_to_write_s: tuple[float, ...]
    keys_found: dict[str, int]  # by node, before and after the full restart
    violations: tuple[str, ...]

    def lines(self) -> Sequence[str]:
        """Format the outcomes, the key counts and the failover times."""
        times = self.from_kill_to_write_s
        return [
            f"{self.writers} writers, leader killed {len(times)} times with kill -9",
            *table(
                ("outcome", "keys"),
                [
                    ("acknowledged", f"{self.acknowledged:,}"),
                    ("rejected", f"{self.refused:,}"),
                    *((f"  {text}", f"{count:,}") for text, count in self.refusals.items()),
                    ("unknown", f"{self.unknown:,}"),
                ],
            ),
            *table(
                ("node", "keys"),
                [(node, f"{keys:,}") for node, keys in self.keys_found.items()],
            ),
            "from kill to the first acknowledged write:",
            f"median {seconds(middle(times))}, max {seconds(max(times, default=0.0))}",
        ]


def measure(parent: Path | None, *, kills: int, writers: int) -> Failover:
    """Write while leaders are killed, and then check the data on every node."""
    with scratch_directory(parent) as scratch, three_nodes(scratch) as cluster:
        crowd = Crowd(nodes=cluster.nodes)
        team = [Writer(name=f"writer{place}", crowd=crowd) for place in range(writers)]
        times_s = _write_through_kills(cluster, team, crowd, kills)
        ledger = merged(writer.ledger for writer in team)
        founds = [read_all(node, ledger) for node in cluster.nodes]
        cluster.kill()
        cluster.start()
        founds += [
            attrs.evolve(read_all(node, ledger), node=f"{node.name}, restarted")
            for node in cluster.nodes
        ]
    return Failover(
        writers=writers,
        acknowledged=ledger.count(RequestOutcome.ACKNOWLEDGED),
        refused=ledger.count(RequestOutcome.REFUSED),
        unknown=ledger.count(RequestOutcome.UNKNOWN),
        refusals=_summed(team),
        from_kill_to_write_s=tuple(times_s),
        keys_found={found.node: found.keys for found in founds},
        violations=tuple(violations(ledger, founds)),
    )


def _write_through_kills(
    cluster: Cluster, team: Sequence[Writer], crowd: Crowd, kills: int
) -> list[float]:
    threads = [threading.Thread(target=writer.work, daemon=True) for writer in team]
    for thread in threads:
        thread.start()
    try:
        return [_kill_leader(cluster, crowd) for _ in range(kills)]
    finally:
        crowd.stop.set()
        for thread in threads:
            thread.join(JOIN_WITHIN_S)


def _kill_leader(cluster: Cluster, crowd: Crowd) -> float:
    """Kill and later restart the leader; return the seconds until a write succeeded again."""
    time.sleep(CALM_S)
    victim = cluster.leader
    killed_s = time.monotonic()
    victim.program.kill()
    crowd.stopwatch = stopwatch = Stopwatch(after_s=time.monotonic())
    if not stopwatch.seen.wait(FAILOVER_WITHIN_S):
        raise Failure(f"no acknowledged write in {FAILOVER_WITHIN_S} s after {victim.name} died")
    time.sleep(DOWN_S)
    victim.program.start()
    cluster.wait_ready()
    return stopwatch.first_s - killed_s


def read_all(node: Node, ledger: Ledger) -> Found:
    """Read from one node every key that a writer tried to set."""
    keys = list(ledger.fates)
    values: dict[str, str] = {}
    with node.client() as client:
        for start in range(0, len(keys), KEYS_PER_READ):
            chunk = keys[start : start + KEYS_PER_READ]
            read = elements(client.call("MGET", *chunk))
            values |= {
                key: value for key, value in zip(chunk, read, strict=True) if isinstance(value, str)
            }
        count = number(client.call("DBSIZE"))
    return Found(node=node.name, values=values, keys=count)


def _summed(team: Sequence[Writer]) -> dict[str, int]:
    texts = sorted({text for writer in team for text in writer.refusals})
    return {text: sum(writer.refusals.get(text, 0) for writer in team) for text in texts}


def main() -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    flags.add_argument("--kills", type=int, default=10, metavar="N", help="default: 10")
    flags.add_argument("--writers", type=int, default=10, metavar="N", help="default: 10")
    arguments = flags.parse_args()
    return run(
        lambda: measure(arguments.directory, kills=arguments.kills, writers=arguments.writers),
        as_json=arguments.json,
        within_s=WITHIN_S,
    )


if __name__ == "__main__":
    sys.exit(main())
