"""Compare the default search of `@world.test` with frontrun and with a stress loop.

Each tool gets each faulty program of `tests/leto_sim/verdicts/pairs`, and its repair, in a new
process. It then gets the `real_bugs`, on the releases before and after each fix, which pip installs
on first use. The other tools get only the programs that need no crash, network or second process,
and a repair only if they have found the fault.

The time is processor time, from the end of the imports to the first failure, without a replay or
shrinking. All tools have the same budget. Leto then goes on to the end of its default search, but
its later finds are counted apart. A notice of Leto is neither a find nor a false alarm.
"""

import json
import os
import signal
import subprocess
import sys
import tempfile
import time
import tomllib
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import attrs

from benchmarks.support.processes import Failure, processor_time_s
from benchmarks.support.report import middle, parser, run, seconds, table
from tests.support import pairs

WITHIN_S = 7_200
ROOT = Path(__file__).parents[2]
REAL_BUGS = tomllib.loads(
    Path(__file__).with_name("real_bugs").joinpath("releases.toml").read_text()
)
OWN_TOOLS = ("Leto", "check_class")
FRONTRUN_TOOLS = ("frontrun", "frontrun-random")
PEERS = (*FRONTRUN_TOOLS, "stress")
TOOLS = (*OWN_TOOLS, *PEERS)
BUDGET_S = 5
LETO_LIMIT_S = 300  # it ends by itself, after a count of work
REAL_TIME_FACTOR = 30  # a program that sleeps would take very long to use up its processor time
POLL_S = 0.05
FRONTRUN_SQL_EXTRA = "sqlglot==30.41.0"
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
    def is_find(self) -> bool:
        """Whether the faulty program has failed, and the tool does not blame a correct one too."""
        return self.faulty == "fails" and not self.is_false_alarm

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
    """All searches, the machine's load average at their end, and the budget of each.

    A tool has no search for a program that it cannot run.
    """

    searches: tuple[Search, ...]
    load: float
    budget_s: float = BUDGET_S

    @property
    def violations(self) -> Sequence[str]:
        """A message for each repair that Leto has not passed."""
        own = (one for one in self.searches if one.tool in OWN_TOOLS and not one.is_fix_incomplete)
        return [
            f"{one.tool} on the repair of {one.pair}: {one.repaired}"
            for one in own
            if one.repaired not in {"passes", "notice", NOT_APPLICABLE}
        ]

    @property
    def tools(self) -> Sequence[str]:
        """The tools that have searched anything."""
        return [tool for tool in TOOLS if self.programs_of(tool)]

    @property
    def compared_tools(self) -> Sequence[str]:
        """The tools that run the same tests. `check_class` has tests of its own."""
        return [tool for tool in self.tools if tool != "check_class"]

    def programs_of(self, *tools: str) -> set[str]:
        """Return the programs that all of these tools can run."""
        searched = {(one.pair, one.tool) for one in self.searches}
        return {name for name, _ in searched if all((name, tool) in searched for tool in tools)}

    @property
    def common_programs(self) -> set[str]:
        """The programs on which the tools are compared."""
        return self.programs_of(*self.compared_tools)

    def times_s(self, tool: str) -> dict[str, float]:
        """Return the time of each of a tool's finds within the budget, in the common programs."""
        common = self.common_programs
        finds = [one for one in self.searches if one.tool == tool and one.is_find]
        in_time = [one for one in finds if one.processor_s <= self.budget_s]
        return {one.pair: one.processor_s for one in in_time if one.pair in common}

    def ratios_to_leto(self, tool: str) -> list[float]:
        """Divide a tool's time by that of `@world.test`, for each fault that both find."""
        ours, theirs = self.times_s("Leto"), self.times_s(tool)
        return [theirs[name] / ours[name] for name in ours if name in theirs]

    def count_false_alarms(self, *tools: str) -> int:
        """Return how often these tools have blamed a correct program."""
        return sum(one.is_false_alarm for one in self.searches if one.tool in tools)

    def found_by(self, *tools: str) -> set[str]:
        """Return the programs whose fault any of these tools has found, however long it took."""
        return {one.pair for one in self.searches if one.tool in tools and one.is_find}

    def lines(self) -> Sequence[str]:
        """Return tables for the pairs and for the real bugs, and the addresses of their reports."""
        real = [one for one in self.searches if one.pair in REAL_BUGS]
        written = [one for one in self.searches if one.pair not in REAL_BUGS]
        reports = {one.pair: f"{one.pair}: {REAL_BUGS[one.pair]['report']}" for one in real}
        load = f"load average {self.load:.1f}, with {os.cpu_count()} processors"
        groups = [attrs.evolve(self, searches=tuple(group)) for group in (written, real) if group]
        return [*(line for group in groups for line in _tabulate(group)), *reports.values(), load]


def _tabulate(comparison: Comparison) -> Iterator[str]:
    """Yield a table of the programs, one of the compared tools, and Leto's own counts."""
    tools = comparison.tools
    cells = {(one.pair, one.tool): str(one) for one in comparison.searches}
    names = dict.fromkeys(one.pair for one in comparison.searches)
    rows = [(name, *(cells.get((name, tool), "") for tool in tools)) for name in names]
    yield from (*table(("", *tools), rows), "")
    found = f"found in {comparison.budget_s:g} s"
    header = "", found, "false alarms", "median time", "median ratio to Leto"
    yield from table(header, [_summarize(tool, comparison) for tool in comparison.compared_tools])
    for tool in OWN_TOOLS:
        if programs := comparison.programs_of(tool):
            count = len(comparison.found_by(tool))
            yield f"{tool} with its default budget: {count} of {len(programs)}"
    yield ""


def _summarize(tool: str, comparison: Comparison) -> Sequence[str]:
    times_s = comparison.times_s(tool)
    return (
        tool,
        f"{len(times_s)} of {len(comparison.common_programs)}",
        str(comparison.count_false_alarms(tool)),
        seconds(middle([*times_s.values()])),
        f"{middle(comparison.ratios_to_leto(tool)):.2f}",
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
    """The budget of processor time, and where frontrun and the packages are."""

    budget_s: float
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
        launcher = []
        if tool in FRONTRUN_TOOLS:
            launcher = [sys.executable, self.frontrun / "bin" / "frontrun"]
            paths.append(install(FRONTRUN_SQL_EXTRA, self.releases))
        environment = os.environ | {"PYTHONPATH": os.pathsep.join(map(str, paths))}
        environment.setdefault("PYTHONHASHSEED", "0")
        limit_s = max(LETO_LIMIT_S, self.budget_s) if tool in OWN_TOOLS else self.budget_s
        worker = [sys.executable, "-m", "benchmarks.speed.search_worker", tool, name, variant]
        real_limit_s = limit_s * REAL_TIME_FACTOR
        return run_worker([*launcher, *worker, str(real_limit_s)], environment, limit_s)


def run_worker(command: Sequence, environment: dict[str, str], limit_s: float) -> tuple[str, float]:
    """Return a worker's verdict and processor time, and end it at the limit of that time.

    The kernel's timers of processor time only take samples, and can be far off on a busy machine.
    """
    with tempfile.TemporaryDirectory() as directory:
        messages, log = Path(directory, "messages"), Path(directory, "log")
        messages.touch()
        with log.open("w") as output:
            process = subprocess.Popen(  # noqa: S603
                [*command, messages],
                cwd=directory,
                env=environment,
                stdout=output,
                stderr=output,
                process_group=0,
            )
        try:
            result = _wait_for_verdict(process, messages, limit_s)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)  # frontrun's launcher has a child
            process.wait()
        if result is None:
            raise Failure(f"{' '.join(map(str, command))} has not started:\n{log.read_text()}")
        return result


def _wait_for_verdict(
    process: subprocess.Popen, messages: Path, limit_s: float
) -> tuple[str, float] | None:
    used_s = 0.0
    while used_s < limit_s:
        time.sleep(POLL_S)
        has_ended = process.poll() is not None
        match [json.loads(line) for line in messages.read_text().split("\n")[:-1]]:
            case [] if has_ended:
                return None
            case [_] if has_ended:  # by its limit of real time, or by a crash
                return "ends early", used_s
            case [[pid, began_s]]:
                with suppress(OSError):  # it has just ended
                    used_s = processor_time_s(pid) - began_s
            case [_, [verdict, took_s]]:
                return verdict, took_s
    return "limit", used_s


def measure(names: Sequence[str], tools: Sequence[str], setup: Setup) -> Comparison:
    """Let the tools take turns, so that a changing load affects them all."""
    searches = []
    for name in names:
        for tool in tools:
            faulty, faulty_s = setup.search_once(tool, name, "Faulty")
            if faulty == NOT_APPLICABLE:
                continue
            repaired, repaired_s = NOT_APPLICABLE, 0.0
            if tool in OWN_TOOLS or faulty == "fails":
                repaired, repaired_s = setup.search_once(tool, name, "Repaired")
            searches.append(Search(tool, name, faulty, repaired, faulty_s, repaired_s))
    return Comparison(tuple(searches), os.getloadavg()[1], setup.budget_s)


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
        default=BUDGET_S,
        help=f"each tool's processor time for a program (default: {BUDGET_S})",
    )
    flags.add_argument(
        "--frontrun",
        type=Path,
        default=ROOT / "build" / "frontrun",
        metavar="PATH",
        help="where frontrun is installed (default: where `make bench-search` puts it)",
    )
    flags.add_argument(
        "--releases",
        type=Path,
        default=ROOT / "build" / "real-bugs",
        metavar="PATH",
        help="where to install and keep the packages of the real bugs (default: build/real-bugs)",
    )
    given = flags.parse_args(arguments)
    if given.seconds <= 0:
        flags.error("--seconds must be positive")
    setup = Setup(given.seconds, given.frontrun.resolve(), given.releases.resolve())
    compare = partial(measure, given.pairs, given.tools, setup)
    return run(compare, as_json=given.json, within_s=WITHIN_S)


if __name__ == "__main__":
    sys.exit(main())
