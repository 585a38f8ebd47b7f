"""The lines by which plain requests announce how much comes, and how little that is.

Looked up, a line tells its number faster than it is read; any other line is `parse_integer`'s.
"""

from typing import Final

WINDOW_BYTES: Final = 16 * 1024  # more than a plain request has
BULK_BYTES_MAX: Final = 1024
ARGUMENTS_MAX: Final = 64

BULK_LENGTH_BY_HEADER: Final = {b"$%d" % length: length for length in range(BULK_BYTES_MAX + 1)}
ARGUMENT_COUNT_BY_HEADER: Final = {b"*%d" % count: count for count in range(1, ARGUMENTS_MAX + 1)}
