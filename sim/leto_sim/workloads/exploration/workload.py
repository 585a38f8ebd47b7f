"""The commands that `simulate` generates for a class. Its clients send them in a random order.

Even the shortest run pays for an exploration, because its calls must not depend on the number of
events. So an exploration is short, and a test with many seeds shares a few different ones. A seed
has its own literal calls, and its own selection from the scripts.
"""

from collections.abc import Callable, Hashable, Mapping, Sequence
from functools import lru_cache
from random import Random
from typing import Final, NamedTuple, cast

from leto.replicated import Machine
from leto_sim.workloads.classes import cluster_commands, public_commands
from leto_sim.workloads.exploration.explorer import EVEN, Explorer
from leto_sim.workloads.exploration.rehearsal import builds_huge_state
from leto_sim.workloads.random_calls import draw_calls
from leto_sim.workloads.references import Step, decode_step
from leto_sim.workloads.tally import Tally
from leto_sim.world.randomness import stream

_EXPLORATIONS: Final = 3
_SCRIPTS: Final = 2  # of an exploration, which then costs about as much as a short run
_CHANGES_MIN: Final = 3  # a command that has made fewer also gets its near misses
_LITERAL_CALLS: Final = 60  # of each command
_STEPS_PER_COMMAND: Final = 48  # so a command that rarely succeeds is sent as often as any other


class _Exploration(NamedTuple):
    steps: Mapping[str, Sequence[bytes]]  # by command
    tally: Tally


def add_explored_calls(
    factory: Callable[[], Machine],
    calls: Sequence[bytes],
    seed: int,
    tally: Tally,
    *,
    advances_time: bool,
) -> Sequence[bytes]:
    """Return these literal calls and ones that build on each other; count the latter in `tally`."""
    is_hashable = isinstance(cast("object", factory), Hashable)
    explore = _explore if is_hashable else _explore.__wrapped__
    exploration = explore(factory, seed % _EXPLORATIONS, advances_time=advances_time)
    tally.add(exploration.tally)
    rng = stream(seed, "steps")
    steps = [
        step
        for kept in exploration.steps.values()
        for step in rng.choices(kept, k=_STEPS_PER_COMMAND)
    ]
    if not any(advances_time or decode_step(step).references for step in steps):
        return calls
    return [*(Step(call, {}, 0 if advances_time else None).encode() for call in calls), *steps]


def forget_scripts() -> None:
    """Explore each class again, because the next test may have patched what its commands use."""
    _explore.cache_clear()


@lru_cache(maxsize=8 * _EXPLORATIONS)
def _explore(factory: Callable[[], Machine], seed: int, *, advances_time: bool) -> _Exploration:
    table, rng = cluster_commands(factory()), Random(seed)
    calls = draw_calls(table, rng, _LITERAL_CALLS)
    explorer = Explorer(factory, calls, rng, advances_time=advances_time, mix=EVEN)
    steps: dict[str, list[bytes]] = {}
    if advances_time or any(map(table.parameters, public_commands(table))):
        for _ in range(_SCRIPTS):
            for step in explorer.write_script():
                steps.setdefault(decode_step(step).name, []).append(step)
    tally = explorer.tally
    tally.is_too_bulky = explorer.is_too_bulky
    if explorer.has_given_up or explorer.is_too_bulky:
        return _Exploration({}, tally)
    for name, counts in explorer.counts.items():
        if counts.changed < _CHANGES_MIN and explorer.near_misses[name]:
            steps[name] += explorer.near_misses[name]
    tally.is_too_bulky = builds_huge_state(factory, steps, rng, tally)
    return _Exploration({} if tally.is_too_bulky else steps, tally)
