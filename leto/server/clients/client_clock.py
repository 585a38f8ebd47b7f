"""The clock that clients read with TIME, directly or in a script.

Programs use TIME to name and to order things, because Redis hardly ever executes two commands in
the same microsecond. A node reads its clock only once in a turn, so it counts on from there.

Invariant: each reading is later than the one before it, unless the log's time was set back.
"""

from collections.abc import Callable
from typing import Final

# A change of the leader sets the time back by less than this, and a correction by more.
_LEAD_MAX_US: Final = 250_000


class ClientClock:
    """An increasing clock that follows `unix_time_us`, this node's view of the log's time."""

    def __init__(self, unix_time_us: Callable[[], int]) -> None:
        self._unix_time_us = unix_time_us
        self._last_us = 0

    def take_time_us(self) -> int:
        """Return the Unix time for one TIME command."""
        now_us = self._unix_time_us()
        return self._advance_to(now_us, now_us)

    def take_script_time_us(self, unix_ms: int) -> int:
        """Return the Unix time for one script that sees the keys as they are at `unix_ms`.

        The script's TTLs and stream ids count from that millisecond. So its time stays there if
        possible, even if earlier scripts of the same entry have taken long.
        """
        now_us = max(self._unix_time_us(), unix_ms * 1000)
        return self._advance_to(now_us if now_us // 1000 == unix_ms else unix_ms * 1000, now_us)

    def _advance_to(self, time_us: int, now_us: int) -> int:
        was_set_back = self._last_us > now_us + _LEAD_MAX_US
        self._last_us = time_us if was_set_back else max(time_us, self._last_us + 1)
        return self._last_us
