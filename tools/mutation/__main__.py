"""Mutate the lines of a change, and run the tests and seeds that execute each of them.

The first run records their coverage, which takes about six minutes. Later runs add what is new.
"""

import argparse
import math
import os
import sys
from collections import Counter
from functools import partial
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from leto_sim.levels import ALL_LEVELS, WALKS, level_named
from leto_sim.search.mutants.catalog import MutantError, read_catalog
from leto_sim.search.mutants.mechanical import draw_mutants, mutants_of_lines
from leto_sim.search.mutants.runner import run_mutant
from tools.mutation.cases import CollectedTest
from tools.mutation.changes import changed_lines
from tools.mutation.hunt import Hunt, Verdict
from tools.mutation.index import Index
from tools.mutation.live_code import LiveFunctions

# The other folders start real nodes, in which mutated code must not run.
TESTS = [f"tests/{name}" for name in ("leto", "traces", "paper", "properties", "scenarios")]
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
    add("--tests", nargs="+", default=TESTS, metavar="PATH", help="run only these tests")
    add(
        "--levels",
        nargs="*",
        default=list(ALL_LEVELS),
        choices=ALL_LEVELS,
        metavar="LEVEL",
        help="run only the seeds of these levels",
    )
    add("--index", type=Path, default=Path("build/mutation.index"), help="where to keep coverage")
    return parser.parse_args()


def _positive(text):
    if not text.isdecimal() or not int(text):
        raise argparse.ArgumentTypeError(f"{text} is not a positive integer")
    return int(text)


class Plugin:
    """The pytest plugin that calls `work` with a `Hunt`, instead of running the collected tests."""

    def __init__(self, index, package, levels, work):
        self._index = index
        self._files = sorted(file.as_posix() for file in Path(package).rglob("*.py"))
        self._levels = levels
        self._work = work

    def pytest_collection_modifyitems(self):
        for file in self._files:
            import_module(file.removesuffix(".py").removesuffix("/__init__").replace("/", "."))
        for level in self._levels:
            level_named(level)
        self._functions = LiveFunctions()

    def pytest_runtestloop(self, session):
        if session.testsfailed or not session.items:
            pytest.exit("the tests cannot be collected; pytest shows why")
        hunt = Hunt(self._index, self._functions, self._files, map(CollectedTest, session.items))
        hunt.update_index(self._levels, RECORDED_SECONDS_EACH)
        session.testsfailed = self._work(hunt)  # which decides the exit code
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


def try_on_simulated_hosts(catalog, mutant, seconds):
    """Try a mutation of the adapters, which could delete real files in an ordinary test."""
    outcome = run_mutant(catalog, mutant, seconds=seconds)
    finding = outcome.finding
    if outcome.is_killed:
        return Verdict.FOUND, f"{finding.level} seed {finding.seed}"
    return (
        Verdict.SURVIVED if finding.is_reached else Verdict.NOT_EXECUTED,
        f"{finding.seeds} seeds",
    )


def try_mutants(catalog, mutants, arguments, hunt):
    """Print the verdict on each mutant and a summary; return the number that were not found."""
    counts = Counter()
    for mutant in mutants:
        if mutant.name.startswith(f"{catalog.packages[0]}/"):
            verdict, detail = hunt.try_mutant(mutant, arguments.seconds)
        else:
            verdict, detail = try_on_simulated_hosts(catalog, mutant, arguments.seconds)
        counts[verdict] += 1
        spec, place = mutant.description, mutant.name.split()[0]
        print(
            f"{spec.id:5}{verdict:13}{place} {spec.title:.100}\n{'':18}{detail:.200}".rstrip(),
            flush=True,
        )
    share = counts[Verdict.FOUND] / len(mutants)
    print(f"\n{len(mutants)} mutations:", ", ".join(f"{counts[each]} {each}" for each in Verdict))
    if arguments.draw:
        margin = 1.96 * math.sqrt(share * (1 - share) / len(mutants))
        print(f"{share:.1%} found, with a margin of {margin:.1%} at 95% confidence")
    return len(mutants) - counts[Verdict.FOUND]


def choose_seeds(index, hunt):
    """Write the seeds of each walk that execute the most blocks in the time that CI has."""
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


def main():
    """Run the command, and return its exit code: 0 if every mutation was found."""
    arguments = parse_arguments()
    catalog, index = read_catalog(Path("tests/mutants")), Index(arguments.index)
    if arguments.choose_seeds:
        work = partial(choose_seeds, index)
    elif mutants := select_mutants(catalog, arguments):
        work = partial(try_mutants, catalog, mutants, arguments)
    else:
        print("There is nothing to mutate.")
        return 0
    os.environ["HYPOTHESIS_PROFILE"] = "quick"  # which generates the same examples in each run
    options = ["-qq", "--tb=no", "--capture=sys", "--assert=plain", "-pno:cacheprovider"]
    with TemporaryDirectory(prefix="leto-mutation-") as directory:
        plugin = Plugin(index, catalog.packages[0], arguments.levels, work)
        return pytest.main([*options, f"--basetemp={directory}/tests", *arguments.tests], [plugin])


if __name__ == "__main__":
    try:
        sys.exit(main())
    except MutantError as error:
        sys.exit(str(error))
