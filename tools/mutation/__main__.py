"""Mutate the lines of a change, and run the tests and seeds that execute each of them.

The first run records their coverage, which takes about six minutes. Later runs add what is new.
"""

import argparse
import math
import os
import subprocess
import sys
from collections import Counter, defaultdict
from functools import partial
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory

import attrs
import pytest

from leto_sim.levels import ALL_LEVELS, WALKS, level_named
from leto_sim.search.mutants.catalog import MutantError, read_catalog
from leto_sim.search.mutants.mechanical import draw_mutants, mutants_of_lines
from tools.mutation import sandbox
from tools.mutation.cases import CollectedTest
from tools.mutation.changes import changed_lines
from tools.mutation.hunt import Hunt, Verdict
from tools.mutation.index import Index
from tools.mutation.live_code import LiveFunctions
from tools.mutation.targets import read_targets

RECORD, MUTATE = "record", "mutate"
CI_SEEDS = Path("tests/leto_sim/systems/seeds.toml")
CI_SECONDS_EACH = 2.5
RECORDED_SECONDS_EACH = 8


def parse_arguments():
    """Parse the command line."""
    parser = argparse.ArgumentParser(prog="python -m tools.mutation", description=__doc__)
    add, choose = parser.add_argument, parser.add_mutually_exclusive_group().add_argument
    add("paths", nargs="*", help="mutate only these files and folders")
    choose("--since", default="main", metavar="REVISION", help="the change's base (default: main)")
    choose("--draw", type=_positive, metavar="N", help="draw N mutations from all lines instead")
    choose("--choose-seeds", action="store_true", help=f"mutate nothing, and rewrite {CI_SEEDS}")
    add("--draw-seed", type=int, default=1, metavar="N", help="selects the mutations (default: 1)")
    add("--only", nargs="+", metavar="ID", help="try only these mutations, such as M17")
    add("--seconds", type=_positive, default=9, help="processor time for each (default: 9)")
    add("--tests", nargs="+", metavar="PATH", help="run only these tests")
    add(
        "--levels",
        nargs="*",
        choices=ALL_LEVELS,
        metavar="LEVEL",
        help="run only the seeds of these levels",
    )
    add("--indexes", type=Path, default=Path("build/mutation"), help="the folder of the coverage")
    add("--step", nargs=2, help=argparse.SUPPRESS)  # see `run_steps`
    return parser.parse_args()


def _positive(text):
    if not text.isdecimal() or not int(text):
        raise argparse.ArgumentTypeError(f"{text} is not a positive integer")
    return int(text)


class Plugin:
    """The pytest plugin that calls `work` with a `Hunt`, instead of running the collected tests."""

    def __init__(self, target, directory, work):
        self._target = target
        self._directory = directory
        self._work = work

    def pytest_collection_modifyitems(self):
        for file in self._target.files:
            import_module(self._target.module_name(file))
        for level in self._target.levels:
            level_named(level)
        self._functions = LiveFunctions()

    def pytest_runtestloop(self, session):
        if session.testsfailed or not session.items:
            pytest.exit("the tests cannot be collected; pytest shows why")
        target, tests = self._target, map(CollectedTest, session.items)
        hunt = Hunt(Index(target.index), self._functions, target.files, tests, self._directory)
        session.testsfailed = self._work(target, hunt)  # which decides the exit code
        return True


def select_mutants(catalog, arguments):
    """Return the mutants that the command line asks for."""
    paths = arguments.paths or catalog.packages
    if missing := [path for path in paths if not Path(path).exists()]:
        raise MutantError(f"{missing[0]} does not exist")
    if arguments.draw:
        mutants = draw_mutants(catalog, paths, arguments.draw, arguments.draw_seed)
    else:
        mutants = mutants_of_lines(catalog, changed_lines(arguments.since, paths))
    return [each for each in mutants if not arguments.only or each.description.id in arguments.only]


def record(target, hunt):
    """Bring the target's index up to date."""
    hunt.update_index(target.levels, RECORDED_SECONDS_EACH)
    return 0


def try_mutants(mutants, arguments, target, hunt):
    """Print the verdict on each mutant and a summary; return the number that were not found."""
    hunt.add_recorded_seeds(target.levels)
    counts = Counter()
    for mutant in mutants:
        verdict, detail = hunt.try_mutant(mutant, arguments.seconds)
        counts[verdict] += 1
        spec, place = mutant.description, mutant.name.split()[0]
        print(
            f"{spec.id:5}{verdict:13}{place} {spec.title:.100}\n{'':18}{detail:.200}".rstrip(),
            flush=True,
        )
    share = counts[Verdict.FOUND] / len(mutants)
    verdicts = ", ".join(f"{counts[each]} {each}" for each in Verdict)
    print(f"\n{len(mutants)} mutations of {target.package}: {verdicts}")
    if arguments.draw:
        margin = 1.96 * math.sqrt(share * (1 - share) / len(mutants))
        print(f"{share:.1%} found, with a margin of {margin:.1%} at 95% confidence")
    return len(mutants) - counts[Verdict.FOUND]


def choose_seeds(target, hunt):
    """Write the seeds of each walk that execute the most blocks in the time that CI has."""
    record(target, hunt)
    index = Index(target.index)
    lines = ["# The seeds that CI runs. `make mutations ARGS=--choose-seeds` generates this file."]
    all_blocks = index.blocks_where(lambda _: True)
    for walk in WALKS:
        numbers = {seed.name: seed.number for seed in hunt.recorded_seeds(walk)}
        if not numbers:
            pytest.exit(f"no seeds of {walk} are recorded: leave out --levels")
        chosen = index.choose(numbers, all_blocks, CI_SECONDS_EACH)
        lines.append(f"{walk} = {sorted(map(numbers.get, chosen))}")
    CI_SEEDS.write_text("\n".join([*lines, ""]), encoding="utf-8")
    return 0


def run_with_tests(target, work):
    """Collect the target's tests, call `work` with a `Hunt`, and return the exit code."""
    os.environ["HYPOTHESIS_PROFILE"] = "quick"  # which generates the same examples in each run
    options = ["-qq", "--tb=no", "--capture=sys", "--assert=plain", "-pno:cacheprovider"]
    with TemporaryDirectory(prefix="leto-mutation-") as directory:
        plugin = Plugin(target, directory, work)
        return pytest.main([*options, f"--basetemp={directory}/tests", *target.tests], [plugin])


def run_steps(target):
    """Record the target's coverage and try its mutants, each in a process of its own."""
    target.index.parent.mkdir(parents=True, exist_ok=True)
    for step, writable in ((RECORD, target.index.parent), (MUTATE, None)):
        command = [sys.executable, "-m", __package__, "--step", step, target.package, *sys.argv[1:]]
        if target.needs_sandbox:
            exit_code = sandbox.run(command, readable=[target.index.parent], writable=writable)
        else:
            exit_code = subprocess.run(command, check=False).returncode
        if exit_code:
            return exit_code
    return 0


def main():
    """Run the command, and return its exit code: 0 if every mutation was found."""
    arguments = parse_arguments()
    catalog = read_catalog(Path("tests/mutants"))
    chosen = {
        name: tuple(values)
        for name in ("tests", "levels")
        if (values := getattr(arguments, name)) is not None
    }
    targets = {
        target.package: attrs.evolve(target, **chosen)
        for target in read_targets(catalog, arguments.indexes)
    }
    if arguments.choose_seeds:
        return run_with_tests(targets[catalog.packages[0]], choose_seeds)
    step, package = arguments.step or (None, None)
    if step == RECORD:
        return run_with_tests(targets[package], record)
    mutants = defaultdict(list)
    for mutant in select_mutants(catalog, arguments):
        mutants[next(name for name in targets if mutant.name.startswith(f"{name}/"))].append(mutant)
    if step == MUTATE:
        if targets[package].needs_sandbox:
            sandbox.verify()
        return run_with_tests(targets[package], partial(try_mutants, mutants[package], arguments))
    if not mutants:
        print("There is nothing to mutate.")
    return max([run_steps(targets[package]) for package in mutants], default=0)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except MutantError as error:
        sys.exit(str(error))
