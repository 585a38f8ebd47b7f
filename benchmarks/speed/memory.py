"""How much resident memory a key takes in each of three nodes, beside redis-server.

The keys have 12 bytes and the values 100. A client writes them with SET, in pipelines.
"""

import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

import attrs

from benchmarks.support.client import Client
from benchmarks.support.cluster import redis_server, scratch_directory, three_nodes
from benchmarks.support.report import parser, run, table

WITHIN_S = 1800
VALUE = "v" * 100
PER_PIPELINE = 1_000
CALM_S = 5.0  # for followers, and for a snapshot that is being written


@attrs.frozen(kw_only=True)
class Memory:
    """The resident memory of each process, empty and with the keys."""

    keys: int
    empty_bytes: Mapping[str, int]
    full_bytes: Mapping[str, int]
    violations: tuple[str, ...] = ()

    def lines(self) -> Sequence[str]:
        """A row for each process."""
        rows = [
            (name, f"{empty / 1e6:.0f}", f"{full / 1e6:.0f}", f"{(full - empty) / self.keys:.0f}")
            for (name, empty), full in zip(
                self.empty_bytes.items(), self.full_bytes.values(), strict=True
            )
        ]
        return table((f"{self.keys:,} keys", "empty, MB", "full, MB", "bytes a key"), rows)


def measure(parent: Path | None, *, keys: int, leto: Path | None) -> Memory:
    """Write the keys to both systems."""
    with (
        scratch_directory(parent) as scratch,
        three_nodes(scratch, leto=leto) as cluster,
        redis_server(scratch) as redis,
    ):
        programs = {node.program.name: node.program for node in cluster.nodes}
        programs["redis-server"] = redis.program
        empty_bytes = {name: program.memory_bytes() for name, program in programs.items()}
        _fill(cluster.leader.port, keys)
        _fill(redis.port, keys)
        time.sleep(CALM_S)
        full_bytes = {name: program.memory_bytes() for name, program in programs.items()}
    return Memory(keys=keys, empty_bytes=empty_bytes, full_bytes=full_bytes)


def _fill(port: int, keys: int) -> None:
    with Client(port) as client:
        for first in range(0, keys, PER_PIPELINE):
            numbers = range(first, min(first + PER_PIPELINE, keys))
            client.call_many([["SET", f"key:{number:08}", VALUE] for number in numbers])


def main() -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    flags.add_argument(
        "--keys", type=int, default=1_000_000, metavar="N", help="default: a million"
    )
    flags.add_argument("--leto", type=Path, metavar="PATH", help="measure this program instead")
    arguments = flags.parse_args()
    return run(
        lambda: measure(arguments.directory, keys=arguments.keys, leto=arguments.leto),
        as_json=arguments.json,
        within_s=WITHIN_S,
    )


if __name__ == "__main__":
    sys.exit(main())
