"""Type checks for the replies of a source Redis server.

Each function returns the reply as the expected type, or raises `Failed` if it has another type.
"""

from collections.abc import Mapping, Sequence
from typing import NoReturn

from leto.resp import Reply
from leto_adapters.errors import Failed


def as_map(reply: Reply) -> Mapping[bytes, Reply]:
    """Convert a flat array of names and values to a dict."""
    items = as_tuple(reply)
    return dict(zip(map(as_bytes, items[::2]), items[1::2], strict=True))


def as_strings(reply: Reply) -> Sequence[bytes]:
    """Return the reply as a list of bulk strings."""
    return [as_bytes(item) for item in as_tuple(reply)]


def as_tuple(reply: Reply) -> tuple[Reply, ...]:
    """Return the reply as an array."""
    return reply if isinstance(reply, tuple) else _raise_unexpected_reply(reply)


def as_bytes(reply: Reply) -> bytes:
    """Return the reply as a bulk string."""
    return reply if isinstance(reply, bytes) else _raise_unexpected_reply(reply)


def as_integer(reply: Reply) -> int:
    """Return the reply as an integer."""
    return reply if isinstance(reply, int) else _raise_unexpected_reply(reply)


def _raise_unexpected_reply(reply: Reply) -> NoReturn:
    raise Failed(f"unexpected reply from the old server: {reply!r:.100}")
