"""When Python looks for garbage: between two turns, and never twice at the same data.

Responsible for one thing: no client waits because a node holds much. What a node lets go of is freed
at once; garbage that refers to itself comes from scripts and from dials that fail, and is young.
Python would look for it in everything that the node holds, some 100 ms for a million elements of a
sorted set, whenever a quarter more is there. So what was there when it has looked is taken out of
its sight (`gc.freeze`). That is done between two turns, when no script is running: its interpreter
would stay in memory for good.

A reply of a million elements is new, and looked at twice. `GEN0_THRESHOLD` is more than a turn makes
while such a reply is written, and less than 200 scripts leave behind, which take 17 MB.
"""

import asyncio
import gc
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Final

GEN0_THRESHOLD: Final = 10_000  # after which Python looks for garbage among them
_GEN1_THRESHOLD: Final = (
    2  # at new objects, after more of which it looks at those of all these looks again
)
_YOUNG_GENERATION: Final = 1  # the generation whose survivors are old
_OLD_GENERATION: Final = 2
_THRESHOLD_MAX: Final = 2**31 - 1  # the greatest threshold


@contextmanager
def collect_garbage_between_turns(loop: asyncio.AbstractEventLoop) -> Iterator[None]:
    """Look for old garbage in this loop's rounds only, and only in what is new."""
    thresholds = gc.get_threshold()
    is_ordered = False

    def look_when_due(phase: str, info: Mapping[str, int]) -> None:
        """Called by whichever thread Python has just looked for garbage in."""
        nonlocal is_ordered
        is_due = gc.get_count()[_OLD_GENERATION] > _GEN1_THRESHOLD
        if (
            phase == "stop"
            and info["generation"] == _YOUNG_GENERATION
            and is_due
            and not is_ordered
        ):
            is_ordered = True
            loop.call_soon_threadsafe(look)

    def look() -> None:
        nonlocal is_ordered
        gc.collect()
        gc.freeze()
        is_ordered = False

    look()  # so that modules and classes are not looked at again
    gc.set_threshold(GEN0_THRESHOLD, _GEN1_THRESHOLD, _THRESHOLD_MAX)
    gc.callbacks.append(look_when_due)
    try:
        yield
    finally:
        gc.callbacks.remove(look_when_due)
        gc.set_threshold(*thresholds)
        gc.unfreeze()
