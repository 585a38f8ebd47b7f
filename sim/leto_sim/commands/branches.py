"""`leto-sim branches`: list the branches that short random test runs (walks) never execute.

It needs the package `coverage`, and the pure Python build of Leto.
"""

import json
import linecache
import time
from argparse import ArgumentParser, Namespace
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from coverage import Coverage

import leto
from leto_sim.commands import CommandLineError
from leto_sim.commands import arguments as shared
from leto_sim.levels import WALKS, any_level_named
from leto_sim.walks.limits import is_compiled

_ROOT: Final = Path(leto.__file__).resolve().parent
_DEFAULT_SECONDS: Final = 60.0
_SEEDS_PER_TRACED_RUN: Final = (
    10  # seeds; a traced walk also runs the code that explains each decision
)
# These branches cannot run.
_EXCLUDED: Final = ("if TYPE_CHECKING:", r"case _:\s+assert_never")


def add_flags(parser: ArgumentParser) -> None:
    """Add the flags of `leto-sim branches` to its parser."""
    parser.add_argument(
        "paths",
        nargs="*",
        metavar="PATH",
        help="list each missed branch in these folders or files, such as leto/raft",
    )
    shared.add_budget_flag(parser)
    parser.add_argument("--level", choices=WALKS, metavar="WALK", help="run only this walk")


def run(arguments: Namespace) -> int:
    """Print the share of executed branches in each package, and the missed ones under `paths`."""
    if is_compiled():
        raise CommandLineError("Leto is compiled, so its branches cannot be measured")
    for path in arguments.paths:
        if not (_ROOT.parent / path).exists():
            raise CommandLineError(f"{path} is not a folder or file of Leto, such as leto/raft")
    walk_names = [arguments.level] if arguments.level else list(WALKS)
    coverage_by_file = _measure_coverage(
        walk_names, (arguments.budget or _DEFAULT_SECONDS) / len(walk_names)
    )
    print(
        "\n".join(
            [
                *_missed_lines(coverage_by_file, tuple(arguments.paths)),
                *_summary_lines(coverage_by_file),
            ]
        )
    )
    return 0


def _measure_coverage(walk_names: Iterable[str], seconds_each: float) -> Mapping[str, Any]:
    """Run the walks, and return the report of `coverage` for each file, by its relative path.

    A walk is a short randomized test. Each one runs for `seconds_each` of processor time.
    """
    coverage = Coverage(data_file=None, branch=True, config_file=False, source_dirs=[str(_ROOT)])
    for pattern in _EXCLUDED:
        coverage.exclude(pattern)
    with coverage.collect():
        for walk_name in walk_names:
            _run_walks(walk_name, seconds_each)
    with TemporaryDirectory() as directory:
        report = Path(directory, "report.json")
        coverage.json_report(outfile=str(report))
        files = json.loads(report.read_text(encoding="utf-8"))["files"]
    return {
        Path(path).resolve().relative_to(_ROOT.parent).as_posix(): files[path] for path in files
    }


def _run_walks(name: str, seconds: float) -> None:
    """Run successive seeds of a walk for `seconds` of processor time, and print any violations."""
    level, cpu_deadline = any_level_named(name), time.process_time() + seconds
    for seed in count(1):
        scenario = level.scenario_for_seed(seed, nodes=None, events_max=shared.DEFAULT_EVENTS)
        violation = (
            level.create_run(scenario, traced=seed % _SEEDS_PER_TRACED_RUN == 0).run().violation
        )
        if violation is not None:
            print(f"VIOLATED: {violation.title}: leto-sim replay {seed} --level {name}")
        if time.process_time() >= cpu_deadline:
            print(f"{name}: {seed} seeds", flush=True)
            return


def _missed_lines(coverage_by_file: Mapping[str, Any], prefixes: tuple[str, ...]) -> Iterator[str]:
    """Yield a line for each missed branch: where it starts, where it leads, and its condition."""
    for path in sorted(path for path in coverage_by_file if path.startswith(prefixes)):
        for start, end in coverage_by_file[path]["missing_branches"]:
            source = linecache.getline(str(_ROOT.parent / path), start).strip()
            yield f"{path}:{start} to {end if end > 0 else 'exit'}: {source}"


def _summary_lines(coverage_by_file: Mapping[str, Any]) -> Iterator[str]:
    """Yield a line for each package with its branch coverage, including that of its subpackages."""
    executed, total = Counter[str](), Counter[str]()
    for path, report in coverage_by_file.items():
        for package in Path(path).parents[:-1]:
            executed[package.as_posix()] += report["summary"]["covered_branches"]
            total[package.as_posix()] += report["summary"]["num_branches"]
    for package_path in sorted(+total):
        share = executed[package_path] / total[package_path]
        yield f"{package_path:<30}{share:>7.1%} {executed[package_path]:>6} of {total[package_path]} branches"
