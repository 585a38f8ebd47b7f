"""The search for a simulation seed that kills (detects) a mutant, a deliberately planted bug.

1. The bug is planted in a copy of the source, where a subprocess runs seeds until a property is
   violated. The seeds are those of the bug's own level, and of each level that covers its files.
2. That seed is rerun without the bug, and must pass.
3. If an assertion of the mutated code failed, the search is repeated without assertions (`python
   -O`), because the checkers should also catch the bug from outside.

This module is also the subprocess's program. Its argument and its output are JSON.
"""

import json
import math
import os
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from importlib.util import find_spec
from operator import attrgetter
from pathlib import Path
from pkgutil import resolve_name
from tempfile import TemporaryDirectory
from types import FrameType
from typing import Final

import attrs
import cattrs

from leto_sim.aliases import property_title
from leto_sim.levels import WALKS
from leto_sim.search.mutants.catalog import LevelSettings, Mutant, MutantCatalog, MutantError
from leto_sim.search.mutants.seeds import run_level_seed
from leto_sim.search.process_pool import collect_garbage_rarely
from leto_sim.world.time import signal_timer

CORE_ASSERTION_PROPERTY: Final = "no assertion fails in the Raft core"
# Violated if the mutated code makes the simulator itself raise an exception.
RUN_COMPLETES: Final = "the simulation finishes without an exception"
_HEAD_START_SECONDS: Final = 3.0  # a walk finds most of its bugs before one long seed would end
_OWN_WALK_HEAD_START_SECONDS: Final = 30.0  # that walk is known to find the bug
_SECONDS_MAX: Final = 1_800.0
_SECONDS_MIN: Final = 1e-6  # a timeout of 0 would disable the timer


@attrs.frozen(kw_only=True)
class SearchResult:
    """The result of a search for a failing seed. `violated` is None if all seeds passed."""

    seeds: int = 0  # the number of seeds that ran to completion
    cpu_seconds: float = 0.0
    violated: str | None = None
    explanation: str = ""
    level: str = ""  # the level of the failing seed
    seed: int | None = None  # the failing seed; `nodes` is its cluster size
    nodes: int | None = None


@attrs.frozen(kw_only=True)
class MutantOutcome:
    """The results of all searches for one mutant."""

    bug: Mutant
    finding: SearchResult
    fails_without_mutant: bool = False  # if true, the failing seed proves nothing
    without_asserts: SearchResult | None = None  # the second search, after a failed assertion

    @property
    def is_killed(self) -> bool:
        """True if a seed fails with the planted bug, and passes without it."""
        return self.finding.violated is not None and not self.fails_without_mutant

    @property
    def was_run(self) -> bool:
        return self.finding.seeds > 0

    @property
    def is_expected(self) -> bool:
        """True if the mutant was killed by one of the properties that its file lists.

        That list applies to the simulation level that the file names. If another level found the
        bug, any property counts.
        """
        violated = {finding.violated for finding in self.findings}
        is_listed = not violated.isdisjoint(map(property_title, self.bug.description.caught_by))
        return self.is_killed and (is_listed or self.finding.level != self.bug.level.name)

    @property
    def findings(self) -> Sequence[SearchResult]:
        """The search's result, and that of any repetition without assertions."""
        return [result for result in (self.finding, self.without_asserts) if result is not None]


def run_mutant(
    catalog: MutantCatalog,
    bug: Mutant,
    *,
    seeds: int | None = None,
    asserts: bool = True,
    seconds: float = math.inf,
    until: float = math.inf,
) -> MutantOutcome:
    """Plant a bug, search for a failing seed, and check that the seed passes without the bug.

    The search ends after `seconds` of processor time, or at the Unix time `until`. Raise
    `MutantError` if the bug cannot be planted or its seeds cannot be run.

    `seeds` limits the number of seeds at each simulation level. If `asserts` is true and an
    assertion of the mutated code catches the bug, search again without assertions.
    """
    if seconds <= 0 or time.time() > until:
        return MutantOutcome(bug=bug, finding=SearchResult())
    own_level, *covering_levels = (
        attrs.evolve(level, seeds=seeds or level.seeds)
        for level in (bug.level, *bug.covering_levels)
    )
    fails_without_mutant, without_asserts = False, None
    with TemporaryDirectory(prefix="leto-mutant-") as directory:
        source = Path(directory).resolve()
        catalog.copy_with_mutant(bug, source)
        job = SearchJob(
            level=own_level,
            covering_levels=tuple(covering_levels),
            packages=catalog.packages,
            within=str(source),
        )
        finding = _run_in_subprocess(job, seconds, until, asserts=asserts)
        if asserts and finding.violated == CORE_ASSERTION_PROPERTY:
            seconds -= finding.cpu_seconds
            without_asserts = _run_in_subprocess(job, seconds, until, asserts=False)
    if finding.seed is not None and finding.nodes is not None:
        level = next(
            level for level in (own_level, *covering_levels) if level.name == finding.level
        )
        job = SearchJob(
            level=attrs.evolve(level, nodes=(finding.nodes,), seeds=1),
            packages=catalog.packages,
            within=str(catalog.root),
            first_seed=finding.seed,
        )
        # This confirmation ignores the time limits.
        fails_without_mutant = _run_in_subprocess(job, math.inf, math.inf).violated is not None
    return MutantOutcome(
        bug=bug,
        finding=finding,
        fails_without_mutant=fails_without_mutant,
        without_asserts=without_asserts,
    )


# --- The subprocess -----------------------------------------------------------------------------


@attrs.frozen(kw_only=True)
class SearchJob:
    """The parameters of a search, as passed to the subprocess."""

    level: LevelSettings
    covering_levels: tuple[LevelSettings, ...] = ()
    packages: tuple[str, ...]  # must be imported from the directory `within`
    within: str
    first_seed: int = 0
    # The limits on processor time and on real time. Both are above 0, and interrupt a seed.
    seconds: float = _SECONDS_MAX
    wall_seconds: float = _SECONDS_MAX


def _run_in_subprocess(
    job: SearchJob, seconds: float, until: float, *, asserts: bool = True
) -> SearchResult:
    """Run a search in a subprocess that imports from `job.within`, within both time limits.

    `seconds` is processor time, and `until` is a Unix time. If `asserts` is false, the subprocess
    runs with `-O`.
    """
    seconds, wall_seconds = (
        max(_SECONDS_MIN, min(_SECONDS_MAX, limit)) for limit in (seconds, until - time.time())
    )
    # -P keeps the working directory, which has the unmodified code, off `sys.path`.
    flags = ["-P"] if asserts else ["-P", "-O"]
    path = os.pathsep.join(filter(None, (job.within, os.environ.get("PYTHONPATH"))))
    job_json = json.dumps(
        attrs.asdict(attrs.evolve(job, seconds=seconds, wall_seconds=wall_seconds))
    )
    process = subprocess.run(  # noqa: S603 - runs this module
        [sys.executable, *flags, "-m", "leto_sim.search.mutants.runner", job_json],
        env={**os.environ, "PYTHONPATH": path, "PYTHONHASHSEED": "0"},
        capture_output=True,
        text=True,
        timeout=2 * _SECONDS_MAX,
        check=False,
    )
    if process.returncode != 0:
        raise MutantError(f"the search process failed: {process.stderr.strip()[-2000:]}")
    return cattrs.structure(json.loads(process.stdout), SearchResult)


class _TimeIsUp(BaseException):
    """A timeout raised from a signal handler. The simulation must not catch it."""


@attrs.define
class _LevelSearch:
    """The progress of a search at one level."""

    level: LevelSettings
    cpu_seconds: float  # the level that has had the least runs the next seed
    seeds: int = 0

    def run_next(self, first_seed: int) -> SearchResult | None:
        """Run one more seed. If it fails, return a result that lacks only the totals.

        `level.run` is the import path of a custom function that runs a seed, if there is one. The
        level's cluster sizes (`nodes`) are used in rotation.
        """
        level, seed = self.level, first_seed + self.seeds
        run_seed = resolve_name(level.run) if level.run else partial(run_level_seed, level.name)
        nodes, started = level.nodes[self.seeds % len(level.nodes)], time.process_time()
        try:
            violation = run_seed(seed, nodes, level.events).violation
            failure = (
                None if violation is None else (violation.property_name, violation.explanation)
            )
        except Exception as error:  # noqa: BLE001 - mutated code can raise anything
            failure = RUN_COMPLETES, f"{type(error).__name__}: {error}"
        self.seeds += 1
        self.cpu_seconds += time.process_time() - started
        if failure is None:
            return None
        property_name, explanation = failure
        return SearchResult(
            violated=property_title(property_name),
            explanation=explanation,
            level=level.name,
            seed=seed,
            nodes=nodes,
        )


def run_seeds(job: SearchJob) -> SearchResult:
    """Run seeds until a property is violated, or the seeds or the time run out.

    The mutant's own simulation level shares the processor time equally with the covering levels
    (others that exercise its files). The walks get a head start, and the mutant's own the longest.
    """
    searches = [_LevelSearch(level, -_HEAD_START_SECONDS) for level in job.covering_levels]
    own_head_start = _OWN_WALK_HEAD_START_SECONDS if job.level.name in WALKS else 0
    searches.append(_LevelSearch(job.level, -own_head_start))
    cpu_start, failure = time.process_time(), None
    # With mutated code, a single seed may take minutes or never end.
    with (
        suppress(_TimeIsUp),
        signal_timer(signal.ITIMER_PROF, signal.SIGPROF, _raise_time_is_up, job.seconds),
        signal_timer(signal.ITIMER_REAL, signal.SIGALRM, _raise_time_is_up, job.wall_seconds),
    ):
        while failure is None and (
            unfinished := [search for search in searches if search.seeds < search.level.seeds]
        ):
            failure = min(unfinished, key=attrgetter("cpu_seconds")).run_next(job.first_seed)
    return attrs.evolve(
        failure or SearchResult(),
        seeds=sum(search.seeds for search in searches),
        cpu_seconds=round(time.process_time() - cpu_start, 2),
    )


def _raise_time_is_up(signal_number: int, frame: FrameType | None) -> None:
    del signal_number, frame
    raise _TimeIsUp


def main(job_json: str) -> None:
    """Check that the right copy of the source is imported, run the job, and print its result."""
    job = cattrs.structure(json.loads(job_json), SearchJob)
    for package in job.packages:
        spec = find_spec(package)
        origin = None if spec is None else spec.origin
        if origin is None or not Path(origin).is_relative_to(job.within):
            sys.exit(f"{package} would be imported from {origin}, not from {job.within}")
    collect_garbage_rarely()
    json.dump(attrs.asdict(run_seeds(job)), sys.stdout)


if __name__ == "__main__":
    main(sys.argv[1])
