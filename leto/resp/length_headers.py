"""The size limits of the parser's fast path, and lookup tables for headers like `*3` and `$5`.

Looking up a header is faster than parsing it. Headers that are not in the tables are parsed with
`parse_integer`.
"""

from typing import Final

WINDOW_BYTES: Final = 16 * 1024  # how much of the buffer the fast path examines at a time
BULK_BYTES_MAX: Final = 1024
ARGUMENTS_MAX: Final = 256

BULK_LENGTH_BY_HEADER: Final = {b"$%d" % length: length for length in range(BULK_BYTES_MAX + 1)}
ARGUMENT_COUNT_BY_HEADER: Final = {b"*%d" % count: count for count in range(1, ARGUMENTS_MAX + 1)}
