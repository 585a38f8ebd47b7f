"""Compare the default search of `@world.test` with frontrun and with a stress loop.

Each tool gets each faulty program of `tests/leto_sim/verdicts/pairs`, and its repair, in a new
process. The time is processor time, from the end of the imports to the first failure. The other
tools get only the programs that need no crash, network or second process.
"""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import attrs

from benchmarks.support.processes import Failure
from benchmarks.support.report import middle, parser, run, seconds, table
from tests.support import pairs

WITHIN_S = 3_600
ROOT = Path(__file__).parents[2]
TOOLS = ("Leto", "frontrun", "stress")
LETO_LIMIT_S = 120  # it ends by itself, after a count of work


@attrs.frozen
class Search:
    """One tool's verdicts on a pair, and its processor time for the faulty program."""

    tool: str
    pair: str
    faulty: str
    repaired: str
    processor_s: float

    def __str__(self) -> str:
        """Return its cell in the table."""
        faulty = seconds(self.processor_s) if self.faulty == "fails" else f"({self.faulty})"
        return faulty + ", false alarm" * (self.repaired == "fails")


@attrs.frozen
class Comparison:
    """All searches, and the machine's load average at their end."""

    searches: tuple[Search, ...]
    load: float

    @property
    def violations(self) -> Sequence[str]:
        """A message for each repair that Leto has not passed."""
        own = (one for one in self.searches if one.tool == "Leto")
        return [
            f"the repair of {one.pair}: {one.repaired}" for one in own if one.repaired != "passes"
        ]

    def lines(self) -> Sequence[str]:
        """Return a table of the pairs, and one of the tools."""
        cells = {(one.pair, one.tool): str(one) for one in self.searches}
        names = dict.fromkeys(one.pair for one in self.searches)
        rows = [(name, *(cells.get((name, tool), "") for tool in TOOLS)) for name in names]
        header = "", "found", "false alarms", "median time", "median ratio to Leto"
        summary = table(header, [*map(self._summarize, TOOLS)])
        load = f"load average {self.load:.1f}, with {os.cpu_count()} processors"
        return [*table(("", *TOOLS), rows), "", *summary, "", load]

    def _times_s(self, tool: str) -> dict[str, float]:
        found = (one for one in self.searches if (one.tool, one.faulty) == (tool, "fails"))
        return {one.pair: one.processor_s for one in found}

    def _summarize(self, tool: str) -> Sequence[str]:
        searches = [one for one in self.searches if one.tool == tool]
        times_s, leto_s = self._times_s(tool), self._times_s("Leto")
        ratios = [times_s[name] / leto_s[name] for name in times_s if name in leto_s]
        return (
            tool,
            f"{len(times_s)} of {len(searches)}",
            str(sum(one.repaired == "fails" for one in searches)),
            seconds(middle([*times_s.values()])),
            f"{middle(ratios):.2f}",
        )


def search_once(
    tool: str, name: str, variant: str, limit_s: float, frontrun: Path
) -> tuple[str, float]:
    """Return a tool's verdict on one program, and its processor time."""
    launcher = [sys.executable, frontrun / "bin" / "frontrun"] if tool == "frontrun" else []
    environment = os.environ | {"PYTHONPATH": f"{ROOT}{os.pathsep}{frontrun}"}
    with tempfile.TemporaryDirectory() as directory:
        result = Path(directory, "result.json")
        worker = [sys.executable, "-m", "benchmarks.speed.search_worker"]
        command = [*launcher, *worker, tool, name, variant, str(limit_s), result]
        done = subprocess.run(  # noqa: S603
            command, cwd=directory, env=environment, capture_output=True, text=True, check=False
        )
        if not result.exists():
            raise Failure(f"{tool} has not started:\n{done.stderr}")
        return json.loads(result.read_text())


def measure(names: Sequence[str], peer_limit_s: float, frontrun: Path) -> Comparison:
    """Let the tools take turns, so that a changing load affects them all."""
    searches = []
    for name in names:
        for tool in TOOLS if hasattr(pairs.load(name), "Faulty") else TOOLS[:1]:
            limit_s = LETO_LIMIT_S if tool == "Leto" else peer_limit_s
            faulty, processor_s = search_once(tool, name, "Faulty", limit_s, frontrun)
            repaired, _ = search_once(tool, name, "Repaired", limit_s, frontrun)
            searches.append(Search(tool, name, faulty, repaired, processor_s))
    return Comparison(tuple(searches), os.getloadavg()[1])


def main(arguments: Sequence[str] | None = None) -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    flags.add_argument(
        "--pairs",
        nargs="+",
        choices=pairs.NAMES,
        default=pairs.NAMES,
        metavar="NAME",
        help="only these",
    )
    flags.add_argument(
        "--seconds",
        type=float,
        default=3,
        help="the other tools' processor time for a program (default: 3)",
    )
    flags.add_argument(
        "--frontrun",
        type=Path,
        default=ROOT / "build" / "frontrun",
        metavar="PATH",
        help="where frontrun is installed (default: where `make bench-search` puts it)",
    )
    given = flags.parse_args(arguments)
    if given.seconds <= 0:
        flags.error("--seconds must be positive")
    compare = partial(measure, given.pairs, given.seconds, given.frontrun.resolve())
    return run(compare, as_json=given.json, within_s=WITHIN_S)


if __name__ == "__main__":
    sys.exit(main())
