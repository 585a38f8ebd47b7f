"""Print the names of the planted bugs that a release searches for.

A search for all of them takes hours, and tests the simulator rather than Leto. So a release takes
the bugs that are new, and a sample of those whose level has changed and may have lost its reach.
"""

import argparse
import random
import subprocess
from collections.abc import Collection, Sequence
from pathlib import Path

from leto_sim.levels import ALL_LEVELS
from leto_sim.search.mutants.catalog import LevelSettings, Mutant, read_catalog

FOLDER = "tests/mutants"
SAMPLE_SIZE = 40
# All levels use these parts of the simulator.
SHARED = tuple(f"sim/leto_sim/{name}/" for name in ("checkers", "nemesis", "runs", "world"))


def choose(
    bugs: Sequence[Mutant], added: Collection[str], changed: Collection[str], seed: str
) -> list[str]:
    """Return the names of the new bugs and of the sample, given the files that git reports."""
    new = [bug.name for bug in bugs if f"{FOLDER}/{bug.name}.toml" in added]
    affected = [
        bug.name
        for bug in bugs
        if bug.name not in new
        and not bug.description.survives
        and any(file.startswith(_folders_of(bug.level)) for file in changed)
    ]
    sample = random.Random(seed).sample(affected, min(SAMPLE_SIZE, len(affected)))
    return [*new, *sorted(sample)]


def _folders_of(level: LevelSettings) -> tuple[str, ...]:
    """Return the folders of the code that drives and checks a level."""
    module = (level.run or ALL_LEVELS[level.name]).partition(":")[0]
    # A system, such as `systems/servers`, shares its clients and checks among its walks.
    package = module.split(".")[:-1][:3]
    return (f"sim/{'/'.join(package)}/", *SHARED)


def _git(*arguments: str) -> list[str]:
    return subprocess.run(
        ["git", *arguments], stdout=subprocess.PIPE, text=True, check=True
    ).stdout.splitlines()


def main() -> None:
    """Print the names, separated by spaces. The same commit gives the same sample."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("since", help="the commit of the previous release")
    since = parser.parse_args().since
    added = _git("diff", "--name-only", "--diff-filter=A", "--end-of-options", since)
    changed = _git("diff", "--name-only", "--end-of-options", since)
    [commit] = _git("rev-parse", "HEAD")
    names = choose(read_catalog(Path(FOLDER)).mutants, added, changed, commit)
    print(*names)  # noqa: T201 - for the Makefile


if __name__ == "__main__":
    main()
