"""Garbage collector tuning that keeps pauses independent of the amount of stored data.

Reference counting frees deleted data at once. Cyclic garbage comes only from Lua scripts and failed
dials, and is young. But whenever the heap grows by a quarter, Python would scan all of it, which
takes about 100 ms per million elements of a sorted set.

So automatic full collections are disabled. Instead, the event loop runs one and then excludes the
survivors from later scans with `gc.freeze`. This happens between the server's turns. A paused
script's interpreter may be frozen too, so the sandbox closes each one explicitly.

A reply with a million elements consists of new objects, which would be scanned twice.
`GEN0_THRESHOLD` is higher than the allocations of a turn that writes such a reply, and lower than
the garbage of 200 scripts (17 MB).
"""

import asyncio
import gc
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Final

GEN0_THRESHOLD: Final = 10_000  # new objects that trigger a collection of generation 0
_GEN1_THRESHOLD: Final = 2  # collections of one generation that trigger one of the next
_YOUNG_GENERATION: Final = 1  # its survivors move to the oldest generation
_OLD_GENERATION: Final = 2
_THRESHOLD_MAX: Final = 2**31 - 1  # effectively disables automatic full collections


@contextmanager
def collect_garbage_between_turns(loop: asyncio.AbstractEventLoop) -> Iterator[None]:
    """Within the block, run full garbage collections only between the callbacks of `loop`.

    Their survivors are frozen (`gc.freeze`), so that later collections do not scan them again.
    """
    previous_thresholds = gc.get_threshold()
    is_scheduled = False

    def schedule_if_due(phase: str, info: Mapping[str, int]) -> None:
        """Schedule a full collection if one is due. Any thread may run this GC callback."""
        nonlocal is_scheduled
        is_due = gc.get_count()[_OLD_GENERATION] > _GEN1_THRESHOLD
        if (
            phase == "stop"
            and info["generation"] == _YOUNG_GENERATION
            and is_due
            and not is_scheduled
        ):
            is_scheduled = True
            loop.call_soon_threadsafe(collect_and_freeze)

    def collect_and_freeze() -> None:
        """Run a full collection, and exclude all surviving objects from later ones."""
        nonlocal is_scheduled
        gc.collect()
        gc.freeze()
        is_scheduled = False

    collect_and_freeze()  # freeze the modules and classes loaded so far
    gc.set_threshold(GEN0_THRESHOLD, _GEN1_THRESHOLD, _THRESHOLD_MAX)
    gc.callbacks.append(schedule_if_due)
    try:
        yield
    finally:
        gc.callbacks.remove(schedule_if_due)
        gc.set_threshold(*previous_thresholds)
        gc.unfreeze()
