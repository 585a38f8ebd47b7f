"""Check that an expired key is gone on every node, also after crashes.

The test sends `SET k v PX 100` and waits for one idle second. It runs three times: with no fault,
with `kill -9` of the leader right after the SET, and with `kill -9` of all nodes. It then looks for
the key with a linearizable GET, a local GET (READONLY), EXISTS, PTTL and KEYS. A control key with a
TTL of one minute must still exist, so that a node that lost all data does not pass.
"""

import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path

import attrs

from benchmarks.support.client import number
from benchmarks.support.cluster import Cluster, Node, scratch_directory, three_nodes
from benchmarks.support.processes import wait_until
from benchmarks.support.report import parser, run, table

WITHIN_S = 300
SHORT_MS = 100
LONG_MS = 60_000
IDLE_S = 1.0


@attrs.frozen(kw_only=True)
class Observation:
    """The state of both keys on one node after one scenario."""

    event: str
    node: str
    gone: bool
    long_lived_ms: int  # the control key's remaining TTL; negative if it is missing


@attrs.frozen(kw_only=True)
class Expiry:
    """The observations of all scenarios."""

    observations: tuple[Observation, ...]
    violations: tuple[str, ...]

    def lines(self) -> Sequence[str]:
        """Format a row for each scenario and node."""
        rows = [
            (each.event, each.node, "gone" if each.gone else "THERE", f"{each.long_lived_ms} ms")
            for each in self.observations
        ]
        header = ("SET k v PX 100, one idle second", "node", "k", "TTL of the control key")
        return table(header, rows)


def measure(parent: Path | None) -> Expiry:
    """Run the three scenarios on one cluster."""
    with scratch_directory(parent) as scratch, three_nodes(scratch) as cluster:
        observations = [
            *_after(cluster, "nothing happened", _nothing),
            *_after(cluster, "leader killed", _kill_leader),
            *_after(cluster, "all killed", _kill_all),
        ]
    return Expiry(observations=tuple(observations), violations=tuple(_violations(observations)))


def _after(
    cluster: Cluster, event: str, happens: Callable[[Cluster], Sequence[Node]]
) -> list[Observation]:
    """Set both keys, inject the fault and wait; check the survivors, then any restarted node."""
    short, long = f"short, {event}", f"long, {event}"
    with cluster.leader.client() as client:
        client.call("SET", long, "v", "PX", LONG_MS)
        client.call("SET", short, "v", "PX", SHORT_MS)
    set_s = time.monotonic()
    survivors = happens(cluster)
    time.sleep(IDLE_S)
    observations = [_observe(event, node, short, long) for node in survivors]
    for node in cluster.nodes:
        if node not in survivors:
            node.program.start()
            cluster.wait_ready()
            observations.append(_observe(f"{event}, then restarted", node, short, long))
    assert time.monotonic() - set_s < LONG_MS / 1000, "the run outlasted the control key's TTL"
    return observations


def _nothing(cluster: Cluster) -> Sequence[Node]:
    return cluster.nodes


def _kill_leader(cluster: Cluster) -> Sequence[Node]:
    leader = cluster.leader
    leader.program.kill()
    survivors = [node for node in cluster.nodes if node is not leader]
    wait_until(
        "the survivors serve", lambda: all(node.serves for node in survivors), timeout_s=30.0
    )
    return survivors


def _kill_all(cluster: Cluster) -> Sequence[Node]:
    cluster.kill()
    cluster.start()
    return cluster.nodes


def _observe(event: str, node: Node, short: str, long: str) -> Observation:
    with node.client() as client:
        absent = [
            client.call("GET", short) is None,
            client.call("EXISTS", short) == 0,
            client.call("PTTL", short) == -2,  # noqa: PLR2004 - Redis's "there is no such key"
            client.call("KEYS", short) == [],
        ]
        client.call("READONLY")
        absent.append(client.call("GET", short) is None)
        left = number(client.call("PTTL", long))
    return Observation(event=event, node=node.name, gone=all(absent), long_lived_ms=left)


def _violations(observations: Sequence[Observation]) -> list[str]:
    there = [each for each in observations if not each.gone]
    lost = [each for each in observations if not 0 < each.long_lived_ms <= LONG_MS]
    return [
        *(f"{each.event}: {each.node} still has an expired key" for each in there),
        *(f"{each.event}: {each.node} lost a key that has not expired" for each in lost),
    ]


def main() -> int:
    """Parse the flags and measure."""
    arguments = parser(__doc__).parse_args()
    return run(lambda: measure(arguments.directory), as_json=arguments.json, within_s=WITHIN_S)


if __name__ == "__main__":
    sys.exit(main())
