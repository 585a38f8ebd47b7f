"""The parser for a moment that an operator types, such as the value of `--before`.

A restore to the wrong moment looks like a success, so a text with two plausible meanings is
rejected.
"""

import re
from argparse import ArgumentTypeError
from datetime import datetime
from decimal import Decimal
from typing import Final

from leto_adapters.archive.folders import to_unix_ms

_UNIX_SECONDS: Final = re.compile(r"@?(\d{9,10}(?:\.\d{1,9})?)", re.ASCII)
_UNIX_MILLISECONDS: Final = re.compile(r"\d{13}", re.ASCII)
_WEEKDAY: Final = re.compile(r"^(?:MON|TUE|WED|THU|FRI|SAT|SUN) ")  # as systemd prints times
_UTC_NAME: Final = re.compile(r"(?<=\d) ?(?:UTC|GMT|Z)$")
_SPACE_BEFORE_OFFSET: Final = re.compile(r" (?=[+-][\d:]+$)")
# Python reads `14-03` as 14:00 in the zone -03, and `14.03` as 14:00 and 0.03 seconds. But
# `14-05:00` can only be an hour and a zone.
_AMBIGUOUS_CLOCK: Final = re.compile(
    r"\d{4}-?W?\d\d-?\d\d?\D\d\d(?:-(?!\d\d:\d\d$)|(?::?\d\d)?[.,])"
)


def parse_time(text: str) -> int:
    """Parse an ISO 8601 time with a zone, or a Unix time, into Unix milliseconds.

    Raises:
        ArgumentTypeError: The text is not a time, has no zone, or is ambiguous.
    """
    normalized = " ".join(text.upper().split())
    if match := _UNIX_SECONDS.fullmatch(normalized):
        return int(Decimal(match[1]) * 1000)
    if _UNIX_MILLISECONDS.fullmatch(normalized):
        return int(normalized)
    normalized = _SPACE_BEFORE_OFFSET.sub("", _UTC_NAME.sub("Z", _WEEKDAY.sub("", normalized)))
    if _AMBIGUOUS_CLOCK.match(normalized):
        raise ArgumentTypeError(
            f"{text!r} is ambiguous: separate hours, minutes and seconds with colons, as in"
            " 2026-01-31T14:03:00+01:00"
        )
    try:
        moment = datetime.fromisoformat(normalized)
    except ValueError:
        raise ArgumentTypeError(
            f"{text!r} is not a valid time: use the form 2026-01-31T14:03:00+01:00, or a Unix time"
        ) from None
    if moment.tzinfo is None:
        raise ArgumentTypeError(
            f"{text!r} has no time zone: add Z for UTC, or an offset such as +01:00"
        )
    return to_unix_ms(moment)
