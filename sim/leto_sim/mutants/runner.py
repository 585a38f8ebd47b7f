"""The hunt for a planted bug.

1. It is planted in a copy of the source, and seeds are run there, in another process,
   until a property is violated.
2. That seed is run once more without the bug, and must be green.
3. If it was an assertion of the broken code that failed, seeds are run with its
   assertions stripped (`python -O`): the world should notice from outside too.

This module is also that other process's program: what it is told, and prints, is JSON.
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

from leto_sim.mutants.catalog import LevelSettings, Mutant, MutantCatalog, MutantError
from leto_sim.result import Violation
from leto_sim.world.time import signal_timer

CORE_ASSERTION_PROPERTY: Final = "the core keeps its own invariants"
# Violated when the simulator stumbles over what the broken code does.
RUN_COMPLETES: Final = "the run itself comes to an end"
_SECONDS_MAX: Final = 1_800.0
_SECONDS_MIN: Final = 1e-6  # seconds: none at all would mean never


@attrs.frozen(kw_only=True)
class SearchResult:
    """What a hunt ended with; `violated` is None if every seed that was run was green."""

    seeds: int  # that were run to their end
    cpu_seconds: float
    violated: str | None = None
    explanation: str = ""
    seed: int | None = None  # the red one, and with how many nodes
    nodes: int | None = None


@attrs.frozen(kw_only=True)
class MutantOutcome:
    bug: Mutant
    finding: SearchResult
    fails_without_mutant: bool = False  # the seed fails without the bug too, so it proves nothing
    without_asserts: SearchResult | None = None  # if it was an assertion that failed

    @property
    def is_killed(self) -> bool:
        return self.finding.violated is not None and not self.fails_without_mutant

    @property
    def was_run(self) -> bool:
        return self.finding.seeds > 0

    @property
    def is_expected(self) -> bool:
        """Whether it was killed by a property that it was planted for."""
        violated = {finding.violated for finding in self.findings}
        return self.is_killed and not violated.isdisjoint(self.bug.description.caught_by)

    @property
    def findings(self) -> Sequence[SearchResult]:
        return [found for found in (self.finding, self.without_asserts) if found is not None]


def run_mutant(
    collection: MutantCatalog,
    bug: Mutant,
    *,
    seeds: int | None = None,
    asserts: bool = True,
    seconds: float = math.inf,
    until: float = math.inf,
) -> MutantOutcome:
    """Plants the bug and hunts it: for so long, and until then as `time.time` tells it.

    Raises `MutantError` if it cannot be planted, or its seeds cannot be run.
    """
    ends_at = min(time.time() + seconds, until)
    if time.time() > ends_at:
        return MutantOutcome(bug=bug, finding=SearchResult(seeds=0, cpu_seconds=0.0))
    level = attrs.evolve(bug.level, seeds=bug.level.seeds if seeds is None else seeds)
    is_red, without_asserts = False, None
    with TemporaryDirectory(prefix="leto-mutant-") as name:
        source = Path(name).resolve()
        collection.copy_with_mutant(bug, source)
        orders = SearchJob(level=level, packages=collection.packages, within=str(source))
        finding = _run_in_subprocess(orders, ends_at, asserts=asserts)
        if asserts and finding.violated == CORE_ASSERTION_PROPERTY:
            without_asserts = _run_in_subprocess(orders, ends_at, asserts=False)
    if finding.seed is not None and finding.nodes is not None:
        level = attrs.evolve(level, nodes=(finding.nodes,), seeds=1)
        orders = attrs.evolve(
            orders, level=level, within=str(collection.root), first_seed=finding.seed
        )
        is_red = (
            _run_in_subprocess(orders, math.inf).violated is not None
        )  # worth the time in any case
    return MutantOutcome(
        bug=bug, finding=finding, fails_without_mutant=is_red, without_asserts=without_asserts
    )


# --- the other process --------------------------------------------------------------------------


@attrs.frozen(kw_only=True)
class SearchJob:
    level: LevelSettings
    packages: tuple[str, ...]  # that must be imported from `within`, the broken copy
    within: str
    first_seed: int = 0
    seconds: float = _SECONDS_MAX  # of real time, more than 0: the seed under way is broken off


def _run_in_subprocess(orders: SearchJob, ends_at: float, *, asserts: bool = True) -> SearchResult:
    seconds = max(_SECONDS_MIN, min(_SECONDS_MAX, ends_at - time.time()))
    # -P: the working directory holds the code without the bug.
    flags = ["-P"] if asserts else ["-P", "-O"]
    path = os.pathsep.join(filter(None, (orders.within, os.environ.get("PYTHONPATH"))))
    told = json.dumps(attrs.asdict(attrs.evolve(orders, seconds=seconds)))
    hunt = subprocess.run(  # noqa: S603 - our own program
        [sys.executable, *flags, "-m", "leto_sim.mutants.runner", told],
        env={**os.environ, "PYTHONPATH": path, "PYTHONHASHSEED": "0"},
        capture_output=True,
        text=True,
        timeout=2 * _SECONDS_MAX,
        check=False,
    )
    if hunt.returncode != 0:
        raise MutantError(f"the hunt itself failed: {hunt.stderr.strip()[-2000:]}")
    return cattrs.structure(json.loads(hunt.stdout), SearchResult)


class _TimeIsUp(BaseException):
    """Raised wherever the run happens to be; nothing in it may catch this."""


def run_seeds(orders: SearchJob) -> SearchResult:
    """Runs one after the other until a property is violated, or the time is up."""
    level, began, found = orders.level, time.process_time(), SearchResult(seeds=0, cpu_seconds=0.0)
    run = resolve_name(level.run)
    # With broken code one seed may take minutes, or never end.
    limit = signal_timer(signal.ITIMER_REAL, signal.SIGALRM, _raise_time_is_up, orders.seconds)
    with suppress(_TimeIsUp), limit:
        for nodes in islice(cycle(level.nodes), level.seeds):
            seed = orders.first_seed + found.seeds
            try:
                violation = run(seed, nodes, level.events).violation
            except Exception as stumble:  # noqa: BLE001 - whatever the broken code leads to
                told = f"{type(stumble).__name__}: {stumble}"
                violation = Violation(
                    property_name=RUN_COMPLETES, explanation=told, event=0, time_us=0
                )
            found = attrs.evolve(found, seeds=found.seeds + 1)
            if violation is not None:
                name, told = violation.property_name, violation.explanation
                found = attrs.evolve(found, violated=name, explanation=told, seed=seed, nodes=nodes)
                break
    return attrs.evolve(found, cpu_seconds=round(time.process_time() - began, 2))


def _raise_time_is_up(number: int, frame: FrameType | None) -> None:
    del number, frame
    raise _TimeIsUp


def main(text: str) -> None:
    orders = cattrs.structure(json.loads(text), SearchJob)
    for package in orders.packages:
        spec = find_spec(package)
        origin = None if spec is None else spec.origin
        if origin is None or not Path(origin).is_relative_to(orders.within):
            sys.exit(f"{package} would be imported from {origin}, not from {orders.within}")
    json.dump(attrs.asdict(run_seeds(orders)), sys.stdout)


if __name__ == "__main__":
    main(sys.argv[1])
