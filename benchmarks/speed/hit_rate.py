"""The hit rate of a cache with eviction on a Zipf workload, beside redis-server.

A client reads keys in pipelines, and writes each key that it misses. Leto is measured twice: with
the client at the leader, and with the client alternating between the followers. redis-server gets
the `maxmemory` at which it holds as many keys as Leto did. The first third of the requests only
warms the cache up.
"""

import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack
from itertools import accumulate
from pathlib import Path
from random import Random

import attrs

from benchmarks.support.client import Client, number
from benchmarks.support.cluster import redis_server, scratch_directory, three_nodes
from benchmarks.support.report import parser, run, table

WITHIN_S = 1800
VALUE = "v" * 100
LETO_BYTES_PER_KEY = 265  # the memory limit that Leto needs for each such key that it keeps
REDIS_BYTES_PER_KEY = 190  # a first guess, which the calibration corrects
CALIBRATION_ROUNDS = 2
KEYS_PER_CACHED_KEY = 10
ZIPF_EXPONENT = 0.99  # as in YCSB
READS_PER_PIPELINE = 100
GAP_PERCENT_MAX = 5
# redis-server's LRU clock counts seconds, so a faster workload would look like random eviction.
REDIS_READS_PER_S = 4_000


@attrs.frozen
class Measurement:
    """The number of keys in a cache at the end, and the share of the reads that found their key."""

    system: str
    key_count: int
    hit_percent: float


@attrs.frozen(kw_only=True)
class HitRates:
    """The measurements of Leto and of redis-server with one policy."""

    policy: str
    leto: Sequence[Measurement]
    redis: Measurement

    @property
    def violations(self) -> Sequence[str]:
        """The measurements in which Leto is clearly worse than redis-server."""
        return [
            f"{measured.system}: the hit rate is over {GAP_PERCENT_MAX} points below redis-server's"
            for measured in self.leto
            if measured.hit_percent < self.redis.hit_percent - GAP_PERCENT_MAX
        ]

    def lines(self) -> Sequence[str]:
        """Return a table with a row for each measurement."""
        rows = [
            (measured.system, f"{measured.key_count:,}", f"{measured.hit_percent:.1f}")
            for measured in (*self.leto, self.redis)
        ]
        return table((self.policy, "keys", "hits, %"), rows)


def measure(parent: Path | None, *, policy: str, cached_keys: int, reads: int) -> HitRates:
    """Run the same reads against Leto's leader, Leto's followers and redis-server."""
    ranks = range(1, KEYS_PER_CACHED_KEY * cached_keys + 1)
    weights = list(accumulate(rank**-ZIPF_EXPONENT for rank in ranks))
    keys = [f"key:{rank:08}" for rank in Random(1).choices(ranks, cum_weights=weights, k=reads)]
    with scratch_directory(parent) as scratch:
        with three_nodes(scratch, "-writes", "forward") as cluster:
            leader = cluster.leader
            follower_ports = [node.port for node in cluster.nodes if node is not leader]
            leto: list[Measurement] = []
            for place, ports in (("the leader", [leader.port]), ("followers", follower_ports)):
                _reset_cache(leader.port, policy, LETO_BYTES_PER_KEY * cached_keys)
                leto.append(_run_workload(f"Leto, reads at {place}", ports, keys))
        with redis_server(scratch, syncs=False) as redis:
            limit_bytes = _find_redis_limit(redis.port, policy, leto[0].key_count, keys)
            _reset_cache(redis.port, policy, limit_bytes)
            pause_s = READS_PER_PIPELINE / REDIS_READS_PER_S
            measured = _run_workload("redis-server", [redis.port], keys, pause_s=pause_s)
    return HitRates(policy=policy, leto=leto, redis=measured)


def _reset_cache(port: int, policy: str, limit_bytes: int) -> None:
    with Client(port) as client:
        client.call("FLUSHALL")
        client.call("CONFIG", "SET", "maxmemory", limit_bytes, "maxmemory-policy", policy)


def _find_redis_limit(port: int, policy: str, key_count: int, keys: Sequence[str]) -> int:
    """Find the `maxmemory` at which redis-server keeps `key_count` keys under this workload."""
    with Client(port) as client:
        empty_bytes = number(client.information("memory")["used_memory"])
    limit_bytes = empty_bytes + REDIS_BYTES_PER_KEY * key_count
    for _ in range(CALIBRATION_ROUNDS):
        _reset_cache(port, policy, limit_bytes)
        kept_count = _run_workload("calibration", [port], keys[: len(keys) // 3]).key_count
        limit_bytes += REDIS_BYTES_PER_KEY * (key_count - kept_count)
    return limit_bytes


def _run_workload(
    system: str, ports: Sequence[int], keys: Sequence[str], *, pause_s: float = 0
) -> Measurement:
    """Read the keys through the ports in turn, write the missing ones, and count the hits."""
    hit_count = read_count = 0
    with ExitStack() as stack:
        clients = [stack.enter_context(Client(port)) for port in ports]
        for pipeline_number, start in enumerate(range(0, len(keys), READS_PER_PIPELINE)):
            client = clients[pipeline_number % len(clients)]
            wanted = keys[start : start + READS_PER_PIPELINE]
            values = client.call_many([["GET", key] for key in wanted])
            missed = [key for key, value in zip(wanted, values, strict=True) if value is None]
            client.call_many([["SET", key, VALUE] for key in missed])
            if start >= len(keys) // 3:
                hit_count += len(wanted) - len(missed)
                read_count += len(wanted)
            time.sleep(pause_s)
        return Measurement(system, number(clients[0].call("DBSIZE")), 100 * hit_count / read_count)


def main() -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    flags.add_argument("--policy", default="allkeys-lru", help="default: allkeys-lru")
    flags.add_argument(
        "--keys", type=int, default=10_000, metavar="N", help="keys in the cache; default: 10,000"
    )
    flags.add_argument("--reads", type=int, default=200_000, metavar="N", help="default: 200,000")
    arguments = flags.parse_args()
    return run(
        lambda: measure(
            arguments.directory,
            policy=arguments.policy,
            cached_keys=arguments.keys,
            reads=arguments.reads,
        ),
        as_json=arguments.json,
        within_s=WITHIN_S,
    )


if __name__ == "__main__":
    sys.exit(main())
