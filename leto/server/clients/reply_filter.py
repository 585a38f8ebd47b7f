"""CLIENT REPLY: a client chooses which replies it gets.

Responsible for the marks between the replies, at which a choice takes effect, and for dropping unwanted replies.
"""

import enum

from leto.resp import ReplyParser


class ReplyMode(bytes, enum.Enum):
    """A mark between two replies: from there on, the client wants all replies, none, or not the next one."""

    ON = b"ON"
    OFF = b"OFF"
    SKIP = b"SKIP"


class PushMessage(bytes):
    """A message that is not a reply, such as one of a channel: it is always sent."""

    __slots__ = ()


class ReplyFilter:
    """Drops the unwanted replies of a connection."""

    def __init__(self) -> None:
        self._is_off = False
        self._skip_count = 0  # how many of the next replies to drop

    def filter_replies(self, parts: list[bytes]) -> list[bytes]:
        """Return the parts that the client wants."""
        wanted: list[bytes] = []
        for part in parts:
            if isinstance(part, ReplyMode):
                self._is_off = part is ReplyMode.OFF or (self._is_off and part is ReplyMode.SKIP)
                # The reply to CLIENT REPLY SKIP is dropped, too.
                self._skip_count = 2 if part is ReplyMode.SKIP else 0
            elif isinstance(part, PushMessage):
                wanted.append(part)
            elif not self._is_off:
                wanted.append(self._strip_skipped(part) if self._skip_count else part)
        return wanted

    def _strip_skipped(self, part: bytes) -> bytes:
        """Remove the skipped replies from a part, which may have the replies of a whole pipeline."""
        parser = ReplyParser()
        parser.feed(part)
        self._skip_count -= len(parser.take(self._skip_count))
        return part[len(part) - parser.buffered_bytes :]
