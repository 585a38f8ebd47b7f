"""Long command lists, which reach states that Hypothesis's short lists do not.

Some bugs need a large state, such as a counter with two digits. Half of the lists use only a random
subset of the commands (swarm testing), so that the state can grow without commands that undo it.
"""

from collections.abc import Callable, Iterator, Sequence
from random import Random
from typing import Final

EXAMPLES_PER_LONG_LIST: Final = 25
COMMANDS_AFTER_RESTORE: Final = 4  # keeps the time of a trial linear in the length of its list
_LENGTHS: Final = (30, 30, 60, 60, 120, 120, 240, 240)
_SUBSET_COMMANDS_MAX: Final = 10
_SHRINK_ATTEMPTS_MAX: Final = 300


def draw_long_lists[CommandT](
    commands: Sequence[CommandT], count: int
) -> Iterator[Sequence[CommandT]]:
    """Yield `count` long lists of `commands`. The same arguments always give the same lists."""
    rng = Random(0)
    for number in range(count):
        subset_size = rng.randint(1, min(len(commands), _SUBSET_COMMANDS_MAX))
        choices = rng.sample(commands, subset_size) if number % 2 else commands
        yield rng.choices(choices, k=_LENGTHS[number % len(_LENGTHS)])


def shrink_long_list[CommandT](
    commands: Sequence[CommandT], reveals_failure: Callable[[Sequence[CommandT]], bool]
) -> None:
    """Remove ever smaller slices from a failing list, for as long as it still fails.

    `reveals_failure` tests each candidate, and is responsible for recording the failures.
    """
    slice_size, start = len(commands) // 2, 0
    for _ in range(_SHRINK_ATTEMPTS_MAX):
        if start >= len(commands):
            slice_size, start = slice_size // 2, 0
        if not slice_size:
            return
        candidate = [*commands[:start], *commands[start + slice_size :]]
        if reveals_failure(candidate):
            commands = candidate
        else:
            start += slice_size
