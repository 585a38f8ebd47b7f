"""The search for a fault that makes a test fail, by running the test once per fault.

The first run has no faults, and records the calls that the programs make. Each later run kills a
victim before, during or after one of these calls. When all calls have been tried, the search
repeats with the next seed, often with a second fault. A failure is shrunk to one fault if possible.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from itertools import count
from typing import Final, Protocol, TypeAlias

import attrs

from leto_sim.programs.calls import Call, CallFault, CallPhase, Victim
from leto_sim.world.randomness import stream

_SECOND_FAULT_PROBABILITY: Final = 0.5  # for all seeds after the first


@attrs.frozen
class Trial:
    """One run of a test: its number in the search, its seed and its faults."""

    number: int
    seed: int
    faults: tuple[CallFault, ...] = ()

    def __str__(self) -> str:
        return "; then ".join(map(str, self.faults)) or "nothing was killed"


class NoRequestsMade(Exception):
    """The programs sent no requests, so there is nowhere to inject a fault."""


class Attempt(Protocol):
    """The result of running one trial."""

    @property
    def error(self) -> BaseException | None: ...

    @property
    def program_calls(self) -> Sequence[Call]:
        """The calls that the programs made, excluding those of the test itself."""


TrialRunner: TypeAlias = Callable[[Trial], Attempt]


@attrs.frozen
class Failure:
    """A trial that failed, with the result of running it."""

    trial: Trial  # after shrinking
    original: Trial  # before shrinking
    attempt: Attempt


@attrs.frozen
class SearchPassed:
    """The result of a search in which no trial failed."""

    runs: int
    skipped: int  # faults that were not tried because too few runs were allowed


def search_for_failure(
    run_trial: TrialRunner, victims: Collection[Victim], trial_numbers: range | None
) -> Failure | SearchPassed:
    """Run trials until one fails, and return the shrunk failure or the number that passed.

    `victims` are the kinds of process to kill. `trial_numbers` selects the trials to run; if it is
    None, run all trials of the first seed. A seed's trial without faults runs even before that
    range, because the others are derived from its calls.
    """
    passed_count = skipped_count = 0
    first_number = 0 if trial_numbers is None else trial_numbers.start
    for trial, record_calls in _generate_trials(victims):
        if trial_numbers is None and trial.seed > 0:
            break
        if trial_numbers is not None and trial.number >= trial_numbers.stop:
            if trial.seed > 0 or not trial.faults:
                break
            skipped_count += 1
            continue
        if trial.number < first_number and trial.faults:
            continue
        attempt = run_trial(trial)
        record_calls(attempt.program_calls)
        if attempt.error is not None:
            return _shrink_failure(trial, attempt, run_trial)
        passed_count += trial.number >= first_number
    return SearchPassed(passed_count, skipped_count)


def _generate_trials(
    victims: Collection[Victim],
) -> Iterator[tuple[Trial, Callable[[Sequence[Call]], None]]]:
    """Yield test runs (trials) without end, each with a callback for the Redis calls made in it.

    Each seed starts with a trial without faults. Each of the seed's other trials kills one of the
    `victims` at one phase of one of that trial's calls. After the first seed, a trial may get a
    random second fault.
    """
    trial_numbers = count()
    for seed in count():
        calls: list[Call] = []
        yield Trial(next(trial_numbers), seed), calls.extend
        if victims and not calls:
            raise NoRequestsMade(
                "no program sent a request to a server, so no fault can be injected;"
                " start programs with w.start(...), and let them use w.url"
            )
        # `call.nth` counts repetitions of the same command. Each later seed tries one more of them.
        candidates = [
            CallFault(call.program, call.name, call.nth, phase, victim)
            for call in calls
            if call.nth <= seed + 1
            for phase in CallPhase
            for victim in victims
        ]
        rng = stream(seed, "second strikes")
        for fault in candidates:
            second_fault = rng.choice(candidates)
            has_second_fault = (
                seed > 0 and rng.random() < _SECOND_FAULT_PROBABILITY and second_fault != fault
            )
            faults = (fault, second_fault) if has_second_fault else (fault,)
            yield Trial(next(trial_numbers), seed, faults), lambda _calls: None


def _shrink_failure(trial: Trial, failed_attempt: Attempt, run_trial: TrialRunner) -> Failure:
    """Reduce a failed trial to a single fault, if one alone causes the same type of error."""
    for fault in trial.faults if len(trial.faults) > 1 else ():
        smaller = attrs.evolve(trial, faults=(fault,))
        retry = run_trial(smaller)
        if type(retry.error) is type(failed_attempt.error):
            return Failure(smaller, trial, retry)
    return Failure(trial, trial, failed_attempt)
