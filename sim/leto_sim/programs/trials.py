"""The runs of a test, which are called trials: their seeds, and their faults at Redis calls.

Without victims, there is one trial for each seed. With victims, each seed starts with a trial
without faults, which records the calls that the programs make. Each later trial kills a victim
before, during or after one of these calls. After the first seed, a trial may get a second fault.
"""

from collections.abc import Collection, Iterator, Sequence
from itertools import count
from typing import Any, Final

import attrs

from leto_sim.hosts.selection import Selection
from leto_sim.programs.calls import Call, CallFault, CallPhase, Victim
from leto_sim.world.randomness import stream
from leto_sim.world.time import SECOND

KEEPS: Final = {"always": 0, "everysec": SECOND, "nothing": None}
"""The sync interval of a single server for each `appendfsync` mode; None if it never syncs."""

_SECOND_FAULT_PROBABILITY: Final = 0.5


@attrs.frozen
class Trial:
    """All that determines one run of a test.

    Attributes:
        number: Its position in the search, by which `--leto-seeds` selects it.
        faults: The faults at calls.
        selection: The part of the seed's storms and stalls that happens.
        private_packages: Those that are private in addition to the ones that the test names. None
            means that the runner has yet to decide.
    """

    number: int
    seed: int
    faults: tuple[CallFault, ...] = ()
    selection: Selection = attrs.Factory(Selection)
    private_packages: frozenset[str] | None = None

    def select(self, **changes: Any) -> Trial:  # noqa: ANN401
        """Return the same trial with other values for some fields of its `selection`."""
        return attrs.evolve(self, selection=attrs.evolve(self.selection, **changes))


class NoRequestsMade(Exception):
    """The programs sent no requests, so there is nowhere to inject a fault."""


class Trials:
    """The sequence of trials. It depends on the earlier ones, which `on_passed` reports.

    Args:
        victims: The kinds of process to kill at calls.
        numbers: The trials to run; None for all those of the first seed.
        selection: The selection of each trial.

    Attributes:
        skipped_count: The first seed's faults that were not tried, because `numbers` ended.
    """

    def __init__(
        self, victims: Collection[Victim], numbers: range | None, selection: Selection
    ) -> None:
        self.skipped_count = 0
        self._victims, self._numbers, self._selection = victims, numbers, selection
        self._calls: Sequence[Call] = ()

    def on_passed(self, trial: Trial, program_calls: Sequence[Call]) -> None:
        """Take note of the calls that the programs have made in a trial."""
        if not trial.faults:
            self._calls = program_calls

    def __iter__(self) -> Iterator[Trial]:
        """Yield the selected trials, and the fault-free ones from which they are derived."""
        numbers = self._numbers
        if not self._victims:
            seeds = range(1) if numbers is None else numbers
            yield from (Trial(seed, seed, (), self._selection) for seed in seeds)
            return
        for trial in self._generate():
            is_beyond = trial.seed > 0 if numbers is None else trial.number >= numbers.stop
            if is_beyond and (trial.seed > 0 or not trial.faults):
                return
            if is_beyond:
                self.skipped_count += 1
            elif numbers is None or trial.number in numbers or not trial.faults:
                yield trial

    def _generate(self) -> Iterator[Trial]:
        numbers = count()
        for seed in count():
            yield Trial(next(numbers), seed, (), self._selection)
            if not self._calls:
                raise NoRequestsMade(
                    "no program sent a request to a server, so no fault can be injected;"
                    " start programs with w.start(...), and let them use w.url"
                )
            # `call.nth` counts repetitions of a command. Each later seed tries one more of them.
            candidates = [
                CallFault(call.program, call.name, call.nth, phase, victim)
                for call in self._calls
                if call.nth <= seed + 1
                for phase in CallPhase
                for victim in self._victims
            ]
            rng = stream(seed, "second strikes")
            for fault in candidates:
                second = rng.choice(candidates)
                has_second = (
                    seed > 0 and rng.random() < _SECOND_FAULT_PROBABILITY and second != fault
                )
                faults = (fault, second) if has_second else (fault,)
                yield Trial(next(numbers), seed, faults, self._selection)
