"""The fast path of the request parser, which handles nearly all requests that clients send.

It parses *plain* requests: complete, well-formed arrays of bulk strings that are within the limits
in `leto.resp.length_headers`. It stops at the first other request, and leaves that to the slow
path.

One call splits a window of the buffer at every CRLF, and each resulting line is compared with the
length in the header before it. If the lengths match, the CRLF after an argument is its real
terminator, so the result is exact. From the first argument that contains CRLF, as transactions and
the effects of scripts in the log do, the rest of the window is parsed by its length headers.

The compiled build scans byte by byte instead: see `tools/native/fast_path.py`.
"""

from leto.resp.length_headers import ARGUMENT_COUNT_BY_HEADER, BULK_LENGTH_BY_HEADER, WINDOW_BYTES


def take_plain(buffer: bytes, offset: int, limit: int, into: list[tuple[bytes, ...]]) -> int:
    """Parse the plain requests that start at `offset`, and append them to `into`.

    A plain request is a complete array of short bulk strings. At most `limit` requests are
    parsed, and only from the next `WINDOW_BYTES` of the buffer.

    The window is split at each CRLF, and every argument's length is checked against its `$n`
    header. An unknown `*n` header gets the count `last_line`, which cannot fit and so ends the
    loop.

    Returns:
        The offset of the first unparsed byte. This is `offset` if no plain request starts there.
    """
    fits_in_window = offset == 0 and len(buffer) <= WINDOW_BYTES
    window = buffer if fits_in_window else buffer[offset : offset + WINDOW_BYTES]
    lines = window.split(b"\r\n")
    last_line = len(lines) - 1  # the last line has no CRLF, so it is incomplete
    start_line = 0
    header_length, append = BULK_LENGTH_BY_HEADER.get, into.append
    while start_line < last_line and limit:
        count = ARGUMENT_COUNT_BY_HEADER.get(lines[start_line], last_line)
        end_line = start_line + 1 + 2 * count
        if end_line > last_line:
            limit = 0  # it is incomplete or not plain, so `_take_by_lengths` would fail too
            break
        if count == 3:  # noqa: PLR2004 - unrolled for SET, and below for GET
            name_header, name, key_header, key, value_header, value = lines[
                start_line + 1 : end_line
            ]
            if (
                header_length(name_header) != len(name)
                or header_length(key_header) != len(key)
                or header_length(value_header) != len(value)
            ):
                break
            append((name, key, value))
        elif count == 2:  # noqa: PLR2004
            name_header, name, key_header, key = lines[start_line + 1 : end_line]
            if header_length(name_header) != len(name) or header_length(key_header) != len(key):
                break
            append((name, key))
        else:
            arguments = tuple(lines[start_line + 2 : end_line : 2])
            if list(map(header_length, lines[start_line + 1 : end_line : 2])) != list(
                map(len, arguments)
            ):
                break
            append(arguments)
        start_line = end_line
        limit -= 1
    unread_bytes = len(lines[last_line])
    if start_line < last_line:
        unread_bytes += sum(map(len, lines[start_line:last_line])) + 2 * (last_line - start_line)
        return offset + _take_by_lengths(window, len(window) - unread_bytes, limit, into)
    return offset + len(window) - unread_bytes


def _take_by_lengths(window: bytes, offset: int, limit: int, into: list[tuple[bytes, ...]]) -> int:
    """Parse plain requests like `take_plain`, but find each argument's end from its header."""
    for _ in range(limit):
        line_end = window.find(b"\r\n", offset)
        count = ARGUMENT_COUNT_BY_HEADER.get(window[offset:line_end])
        if count is None or line_end < 0:
            break
        arguments: list[bytes] = []
        for _ in range(count):
            header_start = line_end + 2
            header_end = window.find(b"\r\n", header_start)
            length = BULK_LENGTH_BY_HEADER.get(window[header_start:header_end])
            if length is None or header_end < 0:
                return offset
            line_end = header_end + 2 + length
            if not window.startswith(b"\r\n", line_end):
                return offset
            arguments.append(window[header_end + 2 : line_end])
        into.append(tuple(arguments))
        offset = line_end + 2
    return offset
