"""The four forms in which commands take and report times: seconds or milliseconds, from now or since 1970."""

from typing import Final

import attrs


@attrs.frozen
class TimeFormat:
    """The unit of a time, and from when the time is counted."""

    unit_ms: int
    is_relative: bool  # counted from the request's stamp; else a Unix time

    def to_unix_ms(self, time: int, stamp_ms: int) -> int:
        """Convert a time in this form into Unix time in milliseconds."""
        return time * self.unit_ms + (stamp_ms if self.is_relative else 0)

    def from_unix_ms(self, due_ms: int, stamp_ms: int, rounding_ms: int) -> int:
        """Convert a due time into this form; `rounding_ms` is added before the division."""
        time_ms = due_ms - stamp_ms if self.is_relative else due_ms
        return (max(time_ms, 0) + rounding_ms) // self.unit_ms


SECONDS: Final = TimeFormat(1000, is_relative=True)
MILLIS: Final = TimeFormat(1, is_relative=True)
UNIX_SECONDS: Final = TimeFormat(1000, is_relative=False)
UNIX_MILLIS: Final = TimeFormat(1, is_relative=False)

TIME_OPTIONS: Final = {b"EX": SECONDS, b"PX": MILLIS, b"EXAT": UNIX_SECONDS, b"PXAT": UNIX_MILLIS}
"""The options that say when a key or a field expires."""
