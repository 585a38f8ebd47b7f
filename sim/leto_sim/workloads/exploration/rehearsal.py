"""A rehearsal of the steps that a cluster will repeat, on one machine and without faults.

A state that multiplies, such as lists that are appended to each other, stays small in a short
script. But it would exhaust the memory in a run with hundreds of calls.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from random import Random
from typing import Final

from leto.replicated import Machine
from leto_sim.time_limit import TooMuchWork, limit_each_call, on_call
from leto_sim.workloads.classes import ClassAdapter
from leto_sim.workloads.exploration.bulk import BULK_BYTES_MAX, LITERAL_FACTOR
from leto_sim.workloads.references import decode_step
from leto_sim.workloads.tally import FailedScript, Tally
from leto_sim.world.crashes import describe_failure

_ROUNDS: Final = 20
_STEPS_PER_ROUND: Final = 25  # in all, about as many as a run of the default length has


def builds_huge_state(
    factory: Callable[[], Machine], steps: Mapping[str, Sequence[bytes]], rng: Random, tally: Tally
) -> bool:
    """Return whether these steps of each command build a huge state, and only by passing ids.

    If the machine turns out to be broken, `tally` gets the failure.
    """
    by_command = list(steps.values())
    if not any(decode_step(step).references for each in by_command for step in each):
        return False
    rounds = [
        [rng.choice(each) for each in rng.choices(by_command, k=_STEPS_PER_ROUND)]
        for _ in range(_ROUNDS)
    ]
    for count, size_bytes in enumerate(_measure_after_each(factory, rounds, tally), start=1):
        if size_bytes > BULK_BYTES_MAX:
            literal_rounds = list(map(_without_ids, rounds[:count]))
            literal_sizes = _measure_after_each(factory, literal_rounds, tally)
            return size_bytes > LITERAL_FACTOR * max(literal_sizes, default=size_bytes)
    return False


def _without_ids(steps: Sequence[bytes]) -> Sequence[bytes]:
    return [step for step in steps if not decode_step(step).references]


def _measure_after_each(
    factory: Callable[[], Machine], rounds: Sequence[Sequence[bytes]], tally: Tally
) -> Iterator[int]:
    adapter, applied = ClassAdapter(factory()), list[bytes]()
    try:
        for steps in rounds:
            with limit_each_call():
                for step in steps:
                    on_call()
                    applied.append(step)
                    adapter.apply(step)
            yield sum(map(len, adapter.snapshot_lines()))
    except TooMuchWork:
        return  # the cluster reports a call that hangs, unless only this state is too large
    except Exception as error:  # noqa: BLE001 - a command's own exception would be its response
        tally.failure = tally.failure or FailedScript(tuple(applied), describe_failure(error))
