"""Dry runs, which show the values that a command takes for ids. They use a copy of the machine.

A slot *recognizes* a place once the command has found a stand-in for one of its values equal to
something. That guides the explorer even while the other arguments make each call fail.

For numbers, it is also a condition. A parameter may be a size, and `range(2**60)` never ends. So a
slot gets the numbers of a place only if it recognizes it. That may happen by chance, so in a second
run the command must neither calculate with a stand-in for an unknown number, nor store it. It may
store it, as in a log of requests, if the number of the first run is too large to be a size.

That is only evidence from a few calls. What prevents a hang is the guard of each step; see
`large_numbers`.
"""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from leto_sim.workloads.exploration.scratch import Scratch
from leto_sim.workloads.exploration.sources import Choice, Sources
from leto_sim.workloads.exploration.stand_ins import (
    StandIn,
    find_stand_ins,
    run_with_stand_ins,
    stand_in_for,
)
from leto_sim.workloads.exploration.work_limit import TooMuchWork, repeat_if_late
from leto_sim.workloads.large_numbers import MayLoop
from leto_sim.workloads.slots import InvalidArgument, Path, with_value
from leto_sim.workloads.twins import CannotCopy

_UNKNOWN: Final = -0x5EED
_SIZE_MAX: Final = 10**8  # a machine that works with larger sizes hangs in any test


class Candidate(NamedTuple):
    """A value for a slot, and where it comes from."""

    path: Path
    choice: Choice
    value: Any


class DryRuns:
    """The dry runs of one class, which tell `sources` what each slot recognizes."""

    def __init__(self, sources: Sources) -> None:
        self._sources = sources
        self._calculated = set[tuple[str, Path]]()  # commands and roles
        self._stored = set[tuple[str, Path]]()
        self._slow_commands = set[str]()  # a dry run has done too much work, so they get no more

    def could_recognize(self, choice: Choice, number: int) -> bool:
        """Return whether a dry run with this number could show that a slot recognizes its place."""
        if (choice.command, choice.role) in self._calculated:
            return False
        # 0 and -1 often mean "none yet", and are then equal to much by chance.
        return number > (_SIZE_MAX if (choice.command, choice.role) in self._stored else 0)

    def examine(
        self, scratch: Scratch, arguments: Mapping[str, Any], candidates: Sequence[Candidate]
    ) -> None:
        """Run a call with stand-ins for all candidates, and record what it recognizes."""
        if (name := candidates[0].choice.command) in self._slow_commands:
            return
        try:
            stand_ins, _ = repeat_if_late(partial(self._run, scratch, arguments, candidates))
            for candidate, stand_in in zip(candidates, stand_ins, strict=True):
                choice = candidate.choice
                if not stand_in.has_met_equal:
                    continue
                if choice.cls is not int or self._is_no_size(
                    scratch, arguments, candidates, candidate
                ):
                    self._sources.recognize(choice)
        except TooMuchWork:
            self._slow_commands.add(name)
        except (CannotCopy, InvalidArgument, MayLoop):
            pass  # without evidence, the slots keep their small numbers

    def _is_no_size(
        self,
        scratch: Scratch,
        arguments: Mapping[str, Any],
        candidates: Sequence[Candidate],
        examined: Candidate,
    ) -> bool:
        changed = [
            each._replace(value=_UNKNOWN) if each is examined else each for each in candidates
        ]
        _, is_complete = repeat_if_late(partial(self._run, scratch, arguments, changed))
        return is_complete and self.could_recognize(examined.choice, examined.value)

    def _run(
        self, scratch: Scratch, arguments: Mapping[str, Any], candidates: Sequence[Candidate]
    ) -> tuple[Sequence[StandIn], bool]:
        """Return the stand-ins after a run, and whether none of them has ended it early."""
        stand_ins = [stand_in_for(each.value) for each in candidates]
        for candidate, stand_in in zip(candidates, stand_ins, strict=True):
            arguments = with_value(arguments, candidate.path, stand_in, validates=False)
        call = partial(scratch.dry_run, candidates[0].choice.command, arguments)
        outcome = run_with_stand_ins(call, stand_ins)
        unrecognized = [  # a command may store an id that it has found, and calculate with it
            ((choice.command, choice.role), stand_in)
            for (_, choice, _), stand_in in zip(candidates, stand_ins, strict=True)
            if choice.cls is int and (stand_in.is_index or not stand_in.has_met_equal)
        ]
        may_have_stored = unrecognized and not isinstance(outcome, Exception)
        stored = find_stand_ins(scratch.places.twin.fields) if may_have_stored else []
        for slot, stand_in in unrecognized:
            if stand_in.is_calculated:
                self._calculated.add(slot)
            if any(each is stand_in for each in stored):
                self._stored.add(slot)
        has_missed_an_int = isinstance(outcome, TypeError | AttributeError)
        return stand_ins, not (has_missed_an_int or any(each.is_calculated for each in stand_ins))
