"""`leto-sim branches`: list the branches that the random walks never execute.

It needs the package `coverage`, and the pure Python build of Leto.
"""

import json
import linecache
import time
from argparse import ArgumentParser, Namespace
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final, TypeAlias

import attrs
from coverage import Coverage

import leto
from leto_sim.commands import CommandLineError
from leto_sim.commands import arguments as shared
from leto_sim.levels import WALKS, level_named
from leto_sim.runs.limits import is_compiled
from leto_sim.search.process_pool import collect_garbage_rarely

_ROOT: Final = Path(leto.__file__).resolve().parent
_DEFAULT_SECONDS: Final = 60.0
_SEEDS_PER_TRACED_RUN: Final = 10  # a traced walk also runs the code that explains each decision
_TIME_SLICE_COUNT: Final = 150
# These branches cannot run.
_EXCLUDED: Final = ("if TYPE_CHECKING:", r"case _:\s+assert_never")

_Jump: TypeAlias = tuple[str, tuple[int, int]]
"""A file, and two of its lines that were executed one after the other."""


def add_flags(parser: ArgumentParser) -> None:
    """Add the flags of `leto-sim branches` to its parser."""
    parser.add_argument(
        "paths",
        nargs="*",
        metavar="PATH",
        help="measure only these folders or files, such as leto/raft, and list each missed branch",
    )
    shared.add_budget_flag(parser)
    parser.add_argument("--level", choices=WALKS, metavar="WALK", help="run only this walk")


def run(arguments: Namespace) -> int:
    """Print the missed branches under `paths`, and the share of executed ones in each package.

    Without `paths`, measure all of Leto, and print only the shares.
    """
    if is_compiled():
        raise CommandLineError("Leto is compiled, so its branches cannot be measured")
    paths = [Path(path) for path in arguments.paths or [_ROOT.name]]
    walks = [_WalkProgress(name) for name in ([arguments.level] if arguments.level else WALKS)]
    files = _source_files(paths)
    collect_garbage_rarely()
    coverage_by_file = _measure_coverage(walks, files, arguments.budget or _DEFAULT_SECONDS)
    lines = [
        *(f"{walk.name}: {walk.seed_count} seeds in {walk.used_s:.0f} s" for walk in walks),
        *(_missed_lines(coverage_by_file) if arguments.paths else ()),
        *_summary_lines(coverage_by_file, paths),
    ]
    print("\n".join(lines))
    return 0


@attrs.define
class _WalkProgress:
    """How far one walk has run, and how likely it is to reach new code.

    Attributes:
        name: The walk's level.
        seed_count: The number of seeds that have run, from 1 upwards.
        used_s: The processor time that they took.
        rare_jumps: The jumps that were executed in one of this walk's time slices, and in no other
            slice of any walk.
    """

    name: str
    seed_count: int = 0
    used_s: float = 0.0
    rare_jumps: set[_Jump] = attrs.field(factory=set[_Jump])

    @property
    def seconds_per_discovery(self) -> float:
        """The expected time until this walk executes a new jump, by the Good-Turing estimate.

        New jumps are about as frequent as those that were seen only once. The result is 0 before
        the first seed, and grows while nothing is found, so that no walk is starved.
        """
        return self.used_s / (1 + len(self.rare_jumps))

    def run_seeds(self, seconds: float) -> None:
        """Run the next seeds for `seconds` of processor time, and print any violations."""
        level, started_at = level_named(self.name), time.process_time()
        while (elapsed_s := time.process_time() - started_at) < seconds:
            seed = self.seed_count = self.seed_count + 1
            scenario = level.scenario_for_seed(seed, nodes=None, events_max=shared.DEFAULT_EVENTS)
            result = level.create_run(scenario, traced=seed % _SEEDS_PER_TRACED_RUN == 0).run()
            if result.violation is not None:
                replay_command = f"leto-sim replay {seed} --level {self.name}"
                print(f"VIOLATED: {result.violation.property_name}: {replay_command}", flush=True)
        self.used_s += elapsed_s


def _source_files(paths: Sequence[Path]) -> list[str]:
    """Return the absolute names of the Python files at or under `paths`, which must be Leto's."""
    all_files, selected_files = sorted(_ROOT.rglob("*.py")), list[str]()
    for path in paths:
        files = [str(file) for file in all_files if file.is_relative_to(_ROOT.parent / path)]
        if not files:
            raise CommandLineError(f"{path} is not a folder or file of Leto, such as leto/raft")
        selected_files += files
    return sorted(set(selected_files))


def _measure_coverage(
    walks: Sequence[_WalkProgress], files: Sequence[str], seconds: float
) -> Mapping[Path, Any]:
    """Run the walks, and return the report of `coverage` for each file, by its relative path.

    Each slice of the processor time goes to the walk that is most likely to reach new code.
    """
    coverage = Coverage(data_file=None, branch=True, config_file=False, include=files)
    for pattern in _EXCLUDED:
        coverage.exclude(pattern)
    coverage.set_option("run:disable_warnings", ["no-data-collected"])  # a walk may miss all files
    cpu_deadline, known_jumps = time.process_time() + seconds, set[_Jump]()
    while time.process_time() < cpu_deadline:
        walk = min(walks, key=lambda candidate: candidate.seconds_per_discovery)
        jumps = _run_time_slice(coverage, walk, seconds / _TIME_SLICE_COUNT)
        for any_walk in walks:
            any_walk.rare_jumps -= jumps
        walk.rare_jumps |= jumps - known_jumps
        known_jumps |= jumps
    with TemporaryDirectory() as directory:
        report_file = Path(directory, "report.json")
        coverage.json_report(list(files), outfile=str(report_file))
        reports = json.loads(report_file.read_text(encoding="utf-8"))["files"]
    return {Path(file).resolve().relative_to(_ROOT.parent): reports[file] for file in reports}


def _run_time_slice(coverage: Coverage, walk: _WalkProgress, seconds: float) -> set[_Jump]:
    """Run a walk under `coverage` for `seconds`, and return the jumps that it has executed."""
    slice_name = f"{walk.name} after seed {walk.seed_count}"
    with coverage.collect():
        coverage.switch_context(slice_name)
        walk.run_seeds(seconds)
    measurements = coverage.get_data()
    measurements.set_query_context(slice_name)
    files = measurements.measured_files()
    return {(file, arc) for file in files for arc in measurements.arcs(file) or ()}


def _missed_lines(coverage_by_file: Mapping[Path, Any]) -> Iterator[str]:
    """Yield a line for each missed branch: where it starts, where it leads, and its condition."""
    for file in sorted(coverage_by_file):
        for start, end in coverage_by_file[file]["missing_branches"]:
            source = linecache.getline(str(_ROOT.parent / file), start).strip()
            yield f"{file.as_posix()}:{start} to {end if end > 0 else 'exit'}: {source}"


def _summary_lines(coverage_by_file: Mapping[Path, Any], paths: Sequence[Path]) -> Iterator[str]:
    """Yield a line with the share of executed branches for each path and each package under it."""
    executed, total = Counter[str](), Counter[str]()
    for file, report in coverage_by_file.items():
        for location in (file, *file.parents[:-1]):
            is_measured_package = location != file and any(map(location.is_relative_to, paths))
            if is_measured_package or location in paths:
                executed[location.as_posix()] += report["summary"]["covered_branches"]
                total[location.as_posix()] += report["summary"]["num_branches"]
    for label in sorted(+total):
        share = executed[label] / total[label]
        yield f"{label:<30}{share:>7.1%} {executed[label]:>6} of {total[label]} branches"
