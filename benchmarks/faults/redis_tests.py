"""Count how many of Redis's own tests pass on Leto, out of those that pass on redis-server.

Each unit of Redis's Tcl suite runs twice, on a new redis-server and on a new node. A test that
passes only on redis-server must be listed in `redis_tests.toml`, with the reason.

    .venv/bin/python -m benchmarks.faults.redis_tests PATH [--leto PATH] [UNIT ...]

PATH is the source of Redis, as `apt-get source redis` unpacks it. Put Redis 7.4's programs first on
the search path, so that the tests of later features do not count.
"""

import re
import shutil
import subprocess
import sys
import tomllib
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

import attrs

from benchmarks.support.client import HOST
from benchmarks.support.cluster import installed, one_node, redis_server, scratch_directory
from benchmarks.support.processes import free_ports
from benchmarks.support.report import parser, run, table

WITHIN_S = 4 * 3600
UNIT_WITHIN_S = 1800
TAGS = "-slow -needs:debug -needs:repl"
FOLDERS = ("unit", "unit/type", "integration")
PROGRAMS = ("redis-server", "redis-cli", "redis-benchmark")
LEFT_OUT = Path(__file__).with_suffix(".toml")

_PASSED = re.compile(r"^\[ok\]: (.*?)(?: \(\d+ ms\))?$", re.MULTILINE)
_COLORS = re.compile(r"\x1b\[[0-9;]*m")


@attrs.frozen
class Unit:
    """The result of one test file."""

    name: str
    expected: int  # the number of tests that passed on redis-server
    missing: Sequence[str]  # the names of those that failed on Leto


@attrs.frozen
class Result:
    """The results of all test files."""

    units: Sequence[Unit]

    @property
    def violations(self) -> Sequence[str]:
        """The failed tests that `redis_tests.toml` does not list."""
        known = _known_failures()
        return [f"{u.name}: {test}" for u in self.units for test in u.missing if test not in known]

    def lines(self) -> Sequence[str]:
        """Format a row for each unit, and the total."""
        rows = [
            [unit.name, str(unit.expected - len(unit.missing)), str(unit.expected)]
            for unit in self.units
            if unit.expected
        ]
        passed, expected = (sum(int(row[column]) for row in rows) for column in (1, 2))
        return table(["Unit", "passed", "of"], [*rows, ["all", str(passed), str(expected)]])


def measure(source: Path, parent: Path | None, leto: Path | None, units: Sequence[str]) -> Result:
    """Run the given units, or all of them if none is given."""
    with scratch_directory(parent) as scratch:
        suite = scratch / "suite"
        shutil.copytree(source, suite, symlinks=True)
        for program in PROGRAMS:
            (suite / "src" / program).unlink(missing_ok=True)
            (suite / "src" / program).symlink_to(installed(program))
        return Result([_compare(suite, unit, leto) for unit in units or _list_units(suite)])


def _known_failures() -> dict[str, bool]:
    """Return the names in `redis_tests.toml`, and whether each test is skipped on Leto."""
    reasons = tomllib.loads(LEFT_OUT.read_text("utf-8"))["redis"]
    return {test: reason.get("skip", False) for reason in reasons for test in reason["tests"]}


def _list_units(suite: Path) -> list[str]:
    tests = suite / "tests"
    files = [file for folder in FOLDERS for file in sorted((tests / folder).glob("*.tcl"))]
    return [file.relative_to(tests).with_suffix("").as_posix() for file in files]


def _compare(suite: Path, unit: str, leto: Path | None) -> Unit:
    with scratch_directory(suite.parent) as scratch, redis_server(scratch, syncs=False) as server:
        expected = _passed(suite, unit, server.port)
    if not expected:
        return Unit(unit, 0, [])  # the unit starts its own servers
    skips = [
        word for test, skip in _known_failures().items() if skip for word in ("--skiptest", test)
    ]
    with scratch_directory(suite.parent) as scratch, one_node(scratch, leto) as node:
        missing = expected - _passed(suite, unit, node.port, *skips)
    print(f"{unit}: {missing.total()} of {expected.total()} fail", file=sys.stderr)
    return Unit(unit, expected.total(), list(missing.elements()))


def _passed(suite: Path, unit: str, port: int, *flags: str) -> Counter[str]:
    """Run a unit against a server, and count the passes by test name."""
    command = ["./runtest", "--host", HOST, "--port", str(port), "--single", unit]
    command += ["--ignore-encoding", "--ignore-digest", "--tags", TAGS, *flags]
    command += ["--clients", "1", "--durable", "--baseport", str(free_ports(1)[0])]
    done = subprocess.run(
        command, cwd=suite, capture_output=True, timeout=UNIT_WITHIN_S, check=False
    )
    return Counter(_PASSED.findall(_COLORS.sub("", done.stdout.decode("utf-8", "replace"))))


def main() -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    flags.add_argument("source", type=Path, metavar="PATH", help="the source of Redis 8.0.2")
    flags.add_argument("units", nargs="*", metavar="UNIT", help="such as unit/type/list")
    flags.add_argument("--leto", type=Path, metavar="PATH", help="test this `leto` executable")
    chosen = flags.parse_intermixed_args()
    return run(
        lambda: measure(chosen.source, chosen.directory, chosen.leto, chosen.units),
        as_json=chosen.json,
        within_s=WITHIN_S,
    )


if __name__ == "__main__":
    sys.exit(main())
