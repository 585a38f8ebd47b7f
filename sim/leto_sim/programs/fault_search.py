"""Runs a test again and again; in each run something else strikes.

First nothing does, and what the programs ask is written down. Then a server, or whatever is to be
killed, dies at each of these calls in turn, before it, in the middle and after it. When all had
their turn it begins anew with another seed, and often a second strike. What fails is made small.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from itertools import count
from typing import Final, Protocol, TypeAlias

import attrs

from leto_sim.programs.calls import Call, CallFault, CallPhase, Victim
from leto_sim.world.randomness import stream

_SECOND_FAULT_PROBABILITY: Final = 0.5  # so often, once each call had its turn


@attrs.frozen
class Trial:
    number: int
    seed: int
    faults: tuple[CallFault, ...] = ()

    def __str__(self) -> str:
        return "; then ".join(map(str, self.faults)) or "nothing was killed"


class NoRequestsMade(Exception):
    """The test would pass whatever its programs do."""


class Attempt(Protocol):
    """How a run went."""

    @property
    def error(self) -> BaseException | None: ...

    @property
    def program_calls(self) -> Sequence[Call]:
        """By the programs, not by the test."""


TrialRunner: TypeAlias = Callable[[Trial], Attempt]


@attrs.frozen
class Failure:
    trial: Trial  # made small
    original: Trial  # as it was found
    attempt: Attempt


@attrs.frozen
class SearchPassed:
    runs: int
    skipped: int  # strikes at a call that had no turn, since there were too few runs


def search_for_failure(
    attempt: TrialRunner, victims: Collection[Victim], numbers: range | None
) -> Failure | SearchPassed:
    """The first failure of these trials, or of one for each call."""
    passed = left_out = 0
    first = 0 if numbers is None else numbers.start
    for trial, told in _generate_trials(victims):
        if numbers is None and trial.seed > 0:
            break
        if numbers is not None and trial.number >= numbers.stop:
            if trial.seed > 0 or not trial.faults:
                break
            left_out += 1
            continue
        if trial.number < first and trial.faults:
            continue
        found = attempt(trial)
        told(found.program_calls)
        if found.error is not None:
            return _shrink_failure(trial, found, attempt)
        passed += trial.number >= first
    return SearchPassed(passed, left_out)


def _generate_trials(
    victims: Collection[Victim],
) -> Iterator[tuple[Trial, Callable[[Sequence[Call]], None]]]:
    """Each is yielded with whom to tell what the programs have asked in it."""
    numbers = count()
    for seed in count():
        asked: list[Call] = []
        yield Trial(next(numbers), seed), asked.extend
        if victims and not asked:
            raise NoRequestsMade(
                "no program has asked a server for anything, so there is nothing to strike at;"
                " start programs with w.start(...), and let them use w.url"
            )
        # What a program asks again and again comes later.
        points = [
            CallFault(call.program, call.name, call.nth, moment, victim)
            for call in asked
            if call.nth <= seed + 1
            for moment in CallPhase
            for victim in victims
        ]
        rng = stream(seed, "second strikes")
        for strike in points:
            another = rng.choice(points)
            is_struck_twice = (
                seed > 0 and rng.random() < _SECOND_FAULT_PROBABILITY and another != strike
            )
            strikes = (strike, another) if is_struck_twice else (strike,)
            yield Trial(next(numbers), seed, strikes), lambda _asked: None


def _shrink_failure(trial: Trial, found: Attempt, attempt: TrialRunner) -> Failure:
    """One strike alone, if that is enough: the same failure with less to explain."""
    for strike in trial.faults if len(trial.faults) > 1 else ():
        smaller = attrs.evolve(trial, faults=(strike,))
        again = attempt(smaller)
        if type(again.error) is type(found.error):
            return Failure(smaller, trial, again)
    return Failure(trial, trial, found)
