"""Measure how long a program's event loop is blocked during a snapshot of a large dict.

One node holds 500,000 flags, and commands continue during the snapshot. The measure is the
processor time of one loop iteration, which does not depend on other load on the machine.
"""

import asyncio
import sys
import tempfile
import time
from pathlib import Path

import attrs

from benchmarks.support import report
from benchmarks.support.client import HOST
from benchmarks.support.processes import free_ports
from leto.raft import Config
from leto_adapters.replicated import Machine, command, replicate

FLAGS = 500_000
PER_COMMAND = 500
HELD_MAX_S = 0.020


class Flags(Machine):
    """A large dict."""

    flags: dict[str, bool]

    @command
    def fill(self, start: int, count: int) -> None:
        """Set `count` consecutive flags."""
        self.flags.update({f"flag-{number}": True for number in range(start, start + count)})

    @command
    def turn(self, number: int) -> None:
        """Toggle one flag."""
        name = f"flag-{number}"
        self.flags[name] = not self.flags[name]


@attrs.frozen
class Held:
    """The longest iterations of the event loop."""

    before_s: float  # with commands only
    snapshot_s: float  # with commands and a snapshot

    @property
    def violations(self) -> list[str]:
        """A violation if an iteration during the snapshot exceeded `HELD_MAX_S`."""
        return [f"{report.seconds(self.snapshot_s)}"] if self.snapshot_s > HELD_MAX_S else []

    def lines(self) -> list[str]:
        """Format both times as a table."""
        return report.table(
            ["event loop blocked by", "longest"],
            [
                ["commands only", f"{self.before_s * 1000:.1f} ms"],
                ["commands and a snapshot", f"{self.snapshot_s * 1000:.1f} ms"],
            ],
        )


async def measure(directory: Path) -> Held:
    """Fill the dict, and time the loop's iterations before and during a snapshot."""
    [port] = free_ports(1)
    thrifty = Config(snapshot_after_entries=3_000)
    host = {"name": "a", "directory": directory, "address": f"{HOST}:{port}", "config": thrifty}
    async with replicate(Flags(), **host) as flags:
        for start in range(0, FLAGS, PER_COMMAND):
            await flags.fill(start, PER_COMMAND)
        first = flags.node.status.snapshot
        before_s = await _longest(flags, lambda: flags.node.status.last_log.index % 1000 == 0)
        snapshot_s = await _longest(flags, lambda: flags.node.status.snapshot != first)
    return Held(before_s, snapshot_s)


async def _longest(flags: Flags, is_over) -> float:
    """Run commands until `is_over()` is true, and return the longest loop iteration."""
    longest_s = 0.0

    async def look() -> None:
        nonlocal longest_s
        while True:
            began = time.thread_time()
            await asyncio.sleep(0)  # one iteration of the loop
            longest_s = max(longest_s, time.thread_time() - began)

    looking = asyncio.create_task(look())
    number = 0
    while not is_over():
        number += 1
        await flags.turn(number)
    looking.cancel()
    return longest_s


def main() -> int:
    """Measure once."""
    chosen = report.parser(__doc__).parse_args()

    def held() -> Held:
        with tempfile.TemporaryDirectory(dir=chosen.directory) as root:
            return asyncio.run(measure(Path(root) / "a"))

    return report.run(held, as_json=chosen.json, within_s=300)


if __name__ == "__main__":
    sys.exit(main())
