"""What a redis-server answers, which may be anything: each function returns what was expected.

Raises:
    Failed: it was something else.
"""

from collections.abc import Mapping, Sequence
from typing import NoReturn

from leto.resp import Reply
from leto_adapters.commands.subcommand import Failed


def as_map(reply: Reply) -> Mapping[bytes, Reply]:
    """A list of names, each with its value behind it."""
    words = as_tuple(reply)
    return dict(zip(map(as_bytes, words[::2]), words[1::2], strict=True))


def as_strings(reply: Reply) -> Sequence[bytes]:
    """A list of strings."""
    return [as_bytes(word) for word in as_tuple(reply)]


def as_tuple(reply: Reply) -> tuple[Reply, ...]:
    """A list."""
    return reply if isinstance(reply, tuple) else _raise_unexpected_reply(reply)


def as_bytes(reply: Reply) -> bytes:
    """A string."""
    return reply if isinstance(reply, bytes) else _raise_unexpected_reply(reply)


def as_integer(reply: Reply) -> int:
    """An integer."""
    return reply if isinstance(reply, int) else _raise_unexpected_reply(reply)


def _raise_unexpected_reply(reply: Reply) -> NoReturn:
    raise Failed(f"the server does not answer as Redis does: {reply!r:.100}")
