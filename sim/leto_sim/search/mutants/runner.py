"""The search for a seed that kills a mutant.

1. The bug is planted in a copy of the source, where a subprocess runs seeds until a property is
   violated.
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
from importlib.util import find_spec
from itertools import cycle, islice
from pathlib import Path
from pkgutil import resolve_name
from tempfile import TemporaryDirectory
from types import FrameType
from typing import Final

import attrs
import cattrs

from leto_sim.search.mutants.catalog import LevelSettings, Mutant, MutantCatalog, MutantError
from leto_sim.world.result import Violation
from leto_sim.world.time import signal_timer

CORE_ASSERTION_PROPERTY: Final = "the core keeps its own invariants"
# Violated if the mutated code makes the simulator itself raise an exception.
RUN_COMPLETES: Final = "the run itself comes to an end"
_SECONDS_MAX: Final = 1_800.0
_SECONDS_MIN: Final = 1e-6  # a timeout of 0 would disable the timer


@attrs.frozen(kw_only=True)
class SearchResult:
    """The result of a search for a failing seed. `violated` is None if all seeds passed."""

    seeds: int  # the number of seeds that ran to completion
    cpu_seconds: float
    violated: str | None = None
    explanation: str = ""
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
        return self.finding.violated is not None and not self.fails_without_mutant

    @property
    def was_run(self) -> bool:
        return self.finding.seeds > 0

    @property
    def is_expected(self) -> bool:
        """True if the mutant was killed by one of the properties that its file lists."""
        violated = {finding.violated for finding in self.findings}
        return self.is_killed and not violated.isdisjoint(self.bug.description.caught_by)

    @property
    def findings(self) -> Sequence[SearchResult]:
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

    The search ends after `seconds`, or at the Unix time `until`. Raise `MutantError` if the bug
    cannot be planted or its seeds cannot be run.
    """
    deadline = min(time.time() + seconds, until)
    if time.time() > deadline:
        return MutantOutcome(bug=bug, finding=SearchResult(seeds=0, cpu_seconds=0.0))
    level = attrs.evolve(bug.level, seeds=bug.level.seeds if seeds is None else seeds)
    fails_without_mutant, without_asserts = False, None
    with TemporaryDirectory(prefix="leto-mutant-") as directory:
        source = Path(directory).resolve()
        catalog.copy_with_mutant(bug, source)
        job = SearchJob(level=level, packages=catalog.packages, within=str(source))
        finding = _run_in_subprocess(job, deadline, asserts=asserts)
        if asserts and finding.violated == CORE_ASSERTION_PROPERTY:
            without_asserts = _run_in_subprocess(job, deadline, asserts=False)
    if finding.seed is not None and finding.nodes is not None:
        level = attrs.evolve(level, nodes=(finding.nodes,), seeds=1)
        job = attrs.evolve(job, level=level, within=str(catalog.root), first_seed=finding.seed)
        # This confirmation ignores the deadline.
        fails_without_mutant = _run_in_subprocess(job, math.inf).violated is not None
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
    packages: tuple[str, ...]  # must be imported from the directory `within`
    within: str
    first_seed: int = 0
    seconds: float = _SECONDS_MAX  # wall-clock limit, above 0; interrupts the current seed


def _run_in_subprocess(job: SearchJob, deadline: float, *, asserts: bool = True) -> SearchResult:
    """Run a search in a subprocess that imports from `job.within`, until Unix time `deadline`."""
    seconds = max(_SECONDS_MIN, min(_SECONDS_MAX, deadline - time.time()))
    # -P keeps the working directory, which has the unmodified code, off `sys.path`.
    flags = ["-P"] if asserts else ["-P", "-O"]
    path = os.pathsep.join(filter(None, (job.within, os.environ.get("PYTHONPATH"))))
    job_json = json.dumps(attrs.asdict(attrs.evolve(job, seconds=seconds)))
    process = subprocess.run(  # noqa: S603 - runs this module
        [sys.executable, *flags, "-m", "leto_sim.search.mutants.runner", job_json],
        env={**os.environ, "PYTHONPATH": path, "PYTHONHASHSEED": "0"},
        capture_output=True,
        text=True,
        timeout=2 * _SECONDS_MAX,
        check=False,
    )
    if process.returncode != 0:
        raise MutantError(f"the hunt itself failed: {process.stderr.strip()[-2000:]}")
    return cattrs.structure(json.loads(process.stdout), SearchResult)


class _TimeIsUp(BaseException):
    """A timeout raised from a signal handler. The simulation must not catch it."""


def run_seeds(job: SearchJob) -> SearchResult:
    """Run consecutive seeds until a property is violated, or the seeds or the time run out."""
    level, cpu_start, result = (
        job.level,
        time.process_time(),
        SearchResult(seeds=0, cpu_seconds=0.0),
    )
    run = resolve_name(level.run)
    # With mutated code, a single seed may take minutes or never end.
    time_limit = signal_timer(signal.ITIMER_REAL, signal.SIGALRM, _raise_time_is_up, job.seconds)
    with suppress(_TimeIsUp), time_limit:
        for nodes in islice(cycle(level.nodes), level.seeds):
            seed = job.first_seed + result.seeds
            try:
                violation = run(seed, nodes, level.events).violation
            except Exception as error:  # noqa: BLE001 - mutated code can raise anything
                explanation = f"{type(error).__name__}: {error}"
                violation = Violation(
                    property_name=RUN_COMPLETES, explanation=explanation, event=0, time_us=0
                )
            result = attrs.evolve(result, seeds=result.seeds + 1)
            if violation is not None:
                name, explanation = violation.property_name, violation.explanation
                result = attrs.evolve(
                    result, violated=name, explanation=explanation, seed=seed, nodes=nodes
                )
                break
    return attrs.evolve(result, cpu_seconds=round(time.process_time() - cpu_start, 2))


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
    json.dump(attrs.asdict(run_seeds(job)), sys.stdout)


if __name__ == "__main__":
    main(sys.argv[1])
