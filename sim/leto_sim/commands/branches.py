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
_TRACED_EVERY: Final = 10  # seeds; a traced walk also runs the code that explains each decision
# These branches cannot run.
_EXCLUDED: Final = ("if TYPE_CHECKING:", r"case _:\s+assert_never")


def add_flags(parser: ArgumentParser) -> None:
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
    names = [arguments.level] if arguments.level else list(WALKS)
    files = _measure_coverage(names, (arguments.budget or _DEFAULT_SECONDS) / len(names))
    print("\n".join([*_missed_lines(files, tuple(arguments.paths)), *_summary_lines(files)]))
    return 0


def _measure_coverage(names: Iterable[str], seconds_each: float) -> Mapping[str, Any]:
    """Run the walks, and return the report of `coverage` for each file, by its relative path.

    A walk is a short randomized test. `names` selects them, and each runs for `seconds_each` of
    processor time.
    """
    coverage = Coverage(data_file=None, branch=True, config_file=False, source_dirs=[str(_ROOT)])
    for pattern in _EXCLUDED:
        coverage.exclude(pattern)
    with coverage.collect():
        for name in names:
            _run_walks(name, seconds_each)
    with TemporaryDirectory() as directory:
        report = Path(directory, "report.json")
        coverage.json_report(outfile=str(report))
        files = json.loads(report.read_text(encoding="utf-8"))["files"]
    return {Path(f).resolve().relative_to(_ROOT.parent).as_posix(): files[f] for f in files}


def _run_walks(name: str, seconds: float) -> None:
    """Run successive seeds of a walk for `seconds` of processor time, and print any violations."""
    level, end = any_level_named(name), time.process_time() + seconds
    for seed in count(1):
        scenario = level.scenario_for_seed(seed, nodes=None, events_max=shared.DEFAULT_EVENTS)
        violation = level.create_run(scenario, traced=seed % _TRACED_EVERY == 0).run().violation
        if violation is not None:
            print(f"VIOLATED: {violation.property_name}: leto-sim replay {seed} --level {name}")
        if time.process_time() >= end:
            print(f"{name}: {seed} seeds", flush=True)
            return


def _missed_lines(files: Mapping[str, Any], prefixes: tuple[str, ...]) -> Iterator[str]:
    """Yield a line for each missed branch: where it starts, where it leads, and its condition."""
    for path in sorted(path for path in files if path.startswith(prefixes)):
        for start, end in files[path]["missing_branches"]:
            source = linecache.getline(str(_ROOT.parent / path), start).strip()
            yield f"{path}:{start} to {end if end > 0 else 'exit'}: {source}"


def _summary_lines(files: Mapping[str, Any]) -> Iterator[str]:
    """Yield a line for each package. It includes the packages inside it."""
    executed, total = Counter[str](), Counter[str]()
    for path, report in files.items():
        for package in Path(path).parents[:-1]:
            executed[package.as_posix()] += report["summary"]["covered_branches"]
            total[package.as_posix()] += report["summary"]["num_branches"]
    for name in sorted(+total):
        share = executed[name] / total[name]
        yield f"{name:<30}{share:>7.1%} {executed[name]:>6} of {total[name]} branches"
