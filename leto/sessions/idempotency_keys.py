"""Answers that are remembered by a name which the caller has chosen.

Responsible for one rule: what was called by a name is done once, or never. A session ends with its client;
a name is known for a week, and to the client's next life. `tests/leto/server/program/test_calls.py` tests it.
Invariants:
    1. Names are in the order in which they came, and their stamps never fall.
    2. A name that was given up is never done.
"""

from collections import OrderedDict
from collections.abc import Callable, Sequence
from typing import Final

NAMES_MAX: Final = 100_000
NAME_TTL_MS: Final = 7 * 86_400_000
_SWEPT_PER_CALL: Final = 2  # by each call, so that what is due goes as fast as it came


class NamedAnswers:
    """What was answered to calls with a name."""

    def __init__(self) -> None:
        # A plain dict would take long to find its first element behind many that are gone.
        self._results: OrderedDict[str, tuple[int, bytes | None]] = OrderedDict()  # None: given up

    def perform(self, name: str, stamp_ms: int, do: Callable[[], bytes | None]) -> bytes | None:
        """The first answer to the call of that name; None if it was given up."""
        if name not in self._results:
            self._remember(name, stamp_ms, do())
        return self._results[name][1]

    def settle(self, name: str, stamp_ms: int) -> bytes | None:
        """Return the answer to the call of this name; without an answer yet, give the call up."""
        return self.perform(name, stamp_ms, lambda: None)

    def answer_to(self, name: str) -> bytes | None:
        """What `perform` or `settle` returned for that name before.

        Raises:
            KeyError: neither was called.
        """
        return self._results[name][1]

    def _remember(self, name: str, stamp_ms: int, answer: bytes | None) -> None:
        for _ in range(_SWEPT_PER_CALL):
            oldest = next(iter(self._results), None)
            if oldest is None:
                break
            is_due = self._results[oldest][0] < stamp_ms - NAME_TTL_MS
            if not is_due and len(self._results) < NAMES_MAX:
                break
            del self._results[oldest]
        self._results[name] = stamp_ms, answer

    # --- snapshots -----------------------------------------------------------------------

    def freeze(self) -> Sequence[tuple[str, tuple[int, bytes | None]]]:
        """All of them as they are now."""
        return list(self._results.items())

    def clear(self) -> None:
        """Be as new."""
        self._results = OrderedDict()

    def restore(self, name: str, stamp_ms: int, answer: bytes | None) -> None:
        """Take in the next one of a snapshot."""
        self._results[name] = stamp_ms, answer
