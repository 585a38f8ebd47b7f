"""Crashes that wait for a system call, so that they happen inside an operation and not after it.

A *crash point* is the moment just before a call whose effect outlives the process: a change to a
file or a directory, a sync, or a send.
"""

from collections import Counter
from collections.abc import Callable
from itertools import chain, filterfalse
from random import Random
from traceback import walk_stack
from types import FrameType
from typing import Final

import attrs

from leto_sim.hosts.current import outside
from leto_sim.hosts.frames import describe_location, is_internal, package_of, system_caller
from leto_sim.hosts.threads import current_thread

SEND: Final = "send"
_PROBABILITIES: Final = (1 / 3, 1 / 8, 1 / 24)  # at a call site that is reached as often as others
_PROBABILITY_MAX: Final = 0.5
_COMPILABLE_PACKAGES: Final = ("leto.", "leto_adapters.network.", "leto_adapters.runtime.")


@attrs.frozen(eq=False)
class PendingCrash:
    """A crash that waits for a crash point.

    Attributes:
        is_due: Gets the name of a call and the rarity of its call site, which is 1 if the site is
            reached as often as the average one, and higher if it is reached less often.
        crash: Ends the process. It gets a description such as `write at store.py:12`.
    """

    is_due: Callable[[str, float], bool]
    crash: Callable[[str], None]


def at_random_call(rng: Random) -> Callable[[str, float], bool]:
    """Return a rule for `PendingCrash.is_due` that prefers rare call sites, such as compaction.

    Half of the rules ignore sends, which far outnumber the changes to files in most servers.
    """
    probability, ignores_sends = rng.choice(_PROBABILITIES), rng.choice((False, True))

    def is_due(call: str, rarity: float) -> bool:
        is_ignored = ignores_sends and call == SEND
        return not is_ignored and rng.random() < min(probability * rarity, _PROBABILITY_MAX)

    return is_due


class CrashPoints:
    """The crash points of one host, over all incarnations of its program.

    Attributes:
        pending: The crash that waits for a crash point, if any.
        crashed_at: The description of each call before which the host has crashed.
    """

    def __init__(self) -> None:
        self.pending: PendingCrash | None = None
        self.crashed_at: list[str] = []
        self._visits = Counter[tuple[object, ...]]()  # by call site
        self._visit_count = 0

    def before_call(self, call: str) -> None:
        """Count a call of the running thread. Do not return if the pending crash is due."""
        thread = current_thread()
        if thread is None or thread.process.has_ended:
            return
        caller, frame = _call_site()
        site = call, caller.f_lineno, frame.f_code.co_filename, frame.f_lineno
        self._visits[site] += 1
        self._visit_count += 1
        pending = self.pending
        rarity = self._visit_count / len(self._visits) / self._visits[site]
        if pending is not None and pending.is_due(call, rarity):
            self.pending = None
            has_location = package_of(frame) != "threading"
            self.crashed_at.append(
                f"{call} at {describe_location(frame)}" if has_location else call
            )
            thread.is_at_crash_point = True
            with outside():  # or the thread would be suspended before `crash` has finished
                pending.crash(self.crashed_at[-1])
            thread.stop_if_interrupted()  # an exception would let `finally` blocks flush buffers


def _call_site() -> tuple[FrameType, FrameType]:
    """Return the frame that makes the current call, and the innermost frame of the program.

    A seed must choose the same crash points in Leto's compiled build, so the frames that do not
    exist there are skipped.
    """
    frames = (frame for frame, _ in walk_stack(system_caller()) if not _is_compilable(frame))
    caller = next(frame for frame in frames if package_of(frame) != "leto_sim")
    return caller, next(filterfalse(is_internal, chain([caller], frames)), caller)


def _is_compilable(frame: FrameType) -> bool:
    return str(frame.f_globals.get("__name__")).startswith(_COMPILABLE_PACKAGES)
