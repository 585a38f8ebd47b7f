"""Times in commands: their four formats, and the timeout of WAIT.

A time is in seconds or milliseconds, and is either relative or a Unix time.
"""

from typing import Final

import attrs

from leto.kv import errors
from leto.resp import ErrorReply, Request, parse_integer


@attrs.frozen
class TimeFormat:
    """The unit of a time argument or reply, and whether it is relative or absolute."""

    unit_ms: int
    is_relative: bool  # true if counted from the request's time, false for a Unix time

    def to_unix_ms(self, time: int, stamp_ms: int) -> int:
        """Convert a time in this format to Unix milliseconds."""
        return time * self.unit_ms + (stamp_ms if self.is_relative else 0)

    def from_unix_ms(self, expires_at_ms: int, stamp_ms: int, rounding_ms: int) -> int:
        """Convert an expiry time in Unix milliseconds to this format, with a minimum of 0.

        `rounding_ms` is added before rounding down to the unit.
        """
        time_ms = expires_at_ms - stamp_ms if self.is_relative else expires_at_ms
        return (max(time_ms, 0) + rounding_ms) // self.unit_ms


SECONDS: Final = TimeFormat(1000, is_relative=True)
MILLIS: Final = TimeFormat(1, is_relative=True)
UNIX_SECONDS: Final = TimeFormat(1000, is_relative=False)
UNIX_MILLIS: Final = TimeFormat(1, is_relative=False)

TIME_OPTIONS: Final = {b"EX": SECONDS, b"PX": MILLIS, b"EXAT": UNIX_SECONDS, b"PXAT": UNIX_MILLIS}
"""The time format of each option that sets the expiry of a key or a hash field."""


def check_wait_arguments(args: Request) -> ErrorReply | None:
    """Validate the counts and the final timeout of WAIT or WAITAOF; return the error, if any."""
    if None in map(parse_integer, args[:-1]):
        return errors.NOT_AN_INTEGER
    timeout_ms = parse_integer(args[-1])
    if timeout_ms is None:
        return errors.TIMEOUT_NOT_AN_INTEGER
    return errors.NEGATIVE_TIMEOUT if timeout_ms < 0 else None
