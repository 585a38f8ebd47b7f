"""Compare the default search of `@world.test` with frontrun and with a stress loop.

Each tool gets each faulty program of `tests/leto_sim/verdicts/pairs`, and its repair, in a new
process. It then gets the `real_bugs`, on the releases before and after each fix, which pip installs
on first use. The time is processor time, from the end of the imports to the first failure. The
other tools get only the programs that need no crash, network or second process. A notice of Leto
counts neither as a find nor as a false alarm.
"""

import json
import os
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

import attrs

from benchmarks.support.processes import Failure
from benchmarks.support.report import middle, parser, run, seconds, table
from tests.support import pairs

WITHIN_S = 7_200
ROOT = Path(__file__).parents[2]
REAL_BUGS = tomllib.loads(
    Path(__file__).with_name("real_bugs").joinpath("releases.toml").read_text()
)
OWN_TOOLS = ("Leto", "check_class")
TOOLS = (*OWN_TOOLS, "frontrun", "stress")
LETO_LIMIT_S = 300  # it ends by itself, after a count of work
NOT_APPLICABLE = "not applicable"


@attrs.frozen
class Search:
    """One tool's verdicts on a faulty program and its repair, and its processor time for each."""

    tool: str
    pair: str
    faulty: str
    repaired: str
    processor_s: float
    repaired_processor_s: float

    @property
    def is_false_alarm(self) -> bool:
        """Whether the tool has accused a program that is correct, as far as anyone knows."""
        return self.repaired == "fails" and not self.is_fix_incomplete

    @property
    def is_fix_incomplete(self) -> bool:
        """Whether the repair is known to have a race too."""
        return REAL_BUGS.get(self.pair, {}).get("is_fix_incomplete", False)

    def __str__(self) -> str:
        """Return its cell in the table."""
        faulty = seconds(self.processor_s) if self.faulty == "fails" else f"({self.faulty})"
        remarks = {
            "fails": ", false alarm" if self.is_false_alarm else ", also after the fix",
            "notice": ", notice for the repair",
        }
        return faulty + remarks.get(self.repaired, "")


@attrs.frozen
class Comparison:
    """All searches, and the machine's load average at their end."""

    searches: tuple[Search, ...]
    load: float

    @property
    def violations(self) -> Sequence[str]:
        """A message for each repair that Leto has not passed."""
        own = (one for one in self.searches if one.tool in OWN_TOOLS and not one.is_fix_incomplete)
        return [
            f"{one.tool} on the repair of {one.pair}: {one.repaired}"
            for one in own
            if one.repaired not in {"passes", "notice", NOT_APPLICABLE}
        ]

    def lines(self) -> Sequence[str]:
        """Return tables for the pairs and for the real bugs, and the addresses of their reports."""
        real = [one for one in self.searches if one.pair in REAL_BUGS]
        written = [one for one in self.searches if one.pair not in REAL_BUGS]
        reports = {one.pair: f"{one.pair}: {REAL_BUGS[one.pair]['report']}" for one in real}
        load = f"load average {self.load:.1f}, with {os.cpu_count()} processors"
        return [*_tabulate(written), *_tabulate(real), *reports.values(), load]


def _tabulate(searches: Sequence[Search]) -> Iterator[str]:
    """Yield a table of the programs, and one of the tools."""
    if not searches:
        return
    tools = [tool for tool in TOOLS if any(one.tool == tool for one in searches)]
    cells = {(one.pair, one.tool): str(one) for one in searches}
    names = dict.fromkeys(one.pair for one in searches)
    rows = [(name, *(cells.get((name, tool), "") for tool in tools)) for name in names]
    header = "", "found", "notices", "false alarms", "median time", "median ratio to Leto"
    yield from (*table(("", *tools), rows), "")
    yield from (*table(header, [_summarize(tool, searches) for tool in tools]), "")


def _summarize(tool: str, searches: Sequence[Search]) -> Sequence[str]:
    found = {(one.tool, one.pair): one.processor_s for one in searches if one.faulty == "fails"}
    times_s = {name: time_s for (finder, name), time_s in found.items() if finder == tool}
    ratios = [times_s[name] / found["Leto", name] for name in times_s if ("Leto", name) in found]
    own = [one for one in searches if one.tool == tool]
    return (
        tool,
        f"{len(times_s)} of {len(own)}",
        str(sum(one.faulty == "notice" for one in own)),
        str(sum(one.is_false_alarm for one in own)),
        seconds(middle([*times_s.values()])),
        f"{middle(ratios):.2f}",
    )


def install(requirement: str, releases: Path) -> Path:
    """Install a pinned release unless it is there, and return the directory that contains it."""
    # The simulator recognizes an installed package by this name.
    target = releases / requirement.replace("==", "-") / "site-packages"
    if not target.exists():  # pip moves the files there only when it has succeeded
        pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--target", target]
        done = subprocess.run([*pip, requirement], capture_output=True, text=True, check=False)  # noqa: S603
        if done.returncode:
            raise Failure(f"{requirement} could not be installed:\n{done.stderr}")
    return target


@attrs.frozen
class Setup:
    """The other tools' limit of processor time, and where frontrun and the packages are."""

    peer_limit_s: float
    frontrun: Path
    releases: Path

    def search_once(self, tool: str, name: str, variant: str) -> tuple[str, float]:
        """Return a tool's verdict on one program, and its processor time."""
        paths = [ROOT, self.frontrun]
        if bug := REAL_BUGS.get(name):
            release = bug.get("before" if variant == "Faulty" else "fixed", "").split()
            if not release:
                return NOT_APPLICABLE, 0.0
            paths[:0] = [install(one, self.releases) for one in (*release, *bug.get("needs", ()))]
        environment = os.environ | {"PYTHONPATH": os.pathsep.join(map(str, paths))}
        environment.setdefault("PYTHONHASHSEED", "0")
        launcher = [sys.executable, self.frontrun / "bin" / "frontrun"] * (tool == "frontrun")
        limit_s = LETO_LIMIT_S if tool in OWN_TOOLS else self.peer_limit_s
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


def measure(names: Sequence[str], tools: Sequence[str], setup: Setup) -> Comparison:
    """Let the tools take turns, so that a changing load affects them all."""
    searches = []
    for name in names:
        for tool in tools:
            faulty, faulty_s = setup.search_once(tool, name, "Faulty")
            if faulty != NOT_APPLICABLE:
                repaired, repaired_s = setup.search_once(tool, name, "Repaired")
                searches.append(Search(tool, name, faulty, repaired, faulty_s, repaired_s))
    return Comparison(tuple(searches), os.getloadavg()[1])


def main(arguments: Sequence[str] | None = None) -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    flags.add_argument(
        "--pairs",
        nargs="+",
        choices=[*pairs.NAMES, *REAL_BUGS],
        default=[*pairs.NAMES, *REAL_BUGS],
        metavar="NAME",
        help="only these pairs or real bugs",
    )
    flags.add_argument("--tools", nargs="+", choices=TOOLS, default=TOOLS, help="only these")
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
    setup = Setup(given.seconds, given.frontrun.resolve(), ROOT / "build" / "real-bugs")
    compare = partial(measure, given.pairs, given.tools, setup)
    return run(compare, as_json=given.json, within_s=WITHIN_S)


if __name__ == "__main__":
    sys.exit(main())
