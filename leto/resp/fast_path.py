"""Small plain requests, cut off the head of a buffer: nearly all that clients send.

A request is plain if each argument is where its announced length says, and small by the bounds below.
What is not plain is left where it is, and so is a request that the buffer cuts in two.

How it is fast: a window of the buffer is split at every CRLF by one call, and the pieces checked against
the lengths that announce them. If each piece has exactly its announced length, the CRLF after it is the
real one, so the cut is exact. Compiled, it looks at each byte instead: `native/fast_path.py`.
"""

from leto.resp.length_headers import ARGUMENT_COUNT_BY_HEADER, BULK_LENGTH_BY_HEADER, WINDOW_BYTES


def take_plain(buffer: bytes, at: int, room: int, into: list[tuple[bytes, ...]]) -> int:
    """Take some of the plain requests that begin there, `room` at the most; none if there is none.

    Returns:
        Where what was not taken begins.
    """
    is_whole = at == 0 and len(buffer) <= WINDOW_BYTES
    window = buffer if is_whole else buffer[at : at + WINDOW_BYTES]
    pieces = window.split(b"\r\n")
    last = len(pieces) - 1  # no CRLF behind this one
    first = 0
    announced, append = BULK_LENGTH_BY_HEADER.get, into.append
    while first < last and room:
        count = ARGUMENT_COUNT_BY_HEADER.get(pieces[first], last)
        after = first + 1 + 2 * count
        if after > last:
            break
        if count == 3:  # noqa: PLR2004 - SET: worth its own arm, as GET is below
            of_name, name, of_key, key, of_value, value = pieces[first + 1 : after]
            if (
                announced(of_name) != len(name)
                or announced(of_key) != len(key)
                or announced(of_value) != len(value)
            ):
                break
            append((name, key, value))
        elif count == 2:  # noqa: PLR2004
            of_name, name, of_key, key = pieces[first + 1 : after]
            if announced(of_name) != len(name) or announced(of_key) != len(key):
                break
            append((name, key))
        else:
            arguments = tuple(pieces[first + 2 : after : 2])
            if list(map(announced, pieces[first + 1 : after : 2])) != list(map(len, arguments)):
                break
            append(arguments)
        first = after
        room -= 1
    unread = len(pieces[last])
    if first < last:
        unread += sum(map(len, pieces[first:last])) + 2 * (last - first)
    return at + len(window) - unread
