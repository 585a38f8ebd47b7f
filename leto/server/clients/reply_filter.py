"""CLIENT REPLY, with which a client turns replies off or skips one.

A `ReplyMode` marker is queued between the replies, so that it takes effect at the right position.
`ReplyFilter` interprets the markers just before the replies are sent.
"""

import enum

from leto.resp import ReplyParser


class ReplyMode(bytes, enum.Enum):
    """A marker in the reply queue: from here on, send all replies, none, or skip the next one."""

    ON = b"ON"
    OFF = b"OFF"
    SKIP = b"SKIP"


class PushMessage(bytes):
    """An encoded message that the filter never drops, such as a Pub/Sub message."""

    __slots__ = ()


class ReplyFilter:
    """The filter that drops the replies that a connection has turned off."""

    def __init__(self) -> None:
        self._is_off = False
        self._skip_count = 0  # how many of the next replies to drop

    def filter_replies(self, outputs: list[bytes]) -> list[bytes]:
        """Return the encoded replies to send, applying the CLIENT REPLY markers among `outputs`."""
        wanted: list[bytes] = []
        for output in outputs:
            if isinstance(output, ReplyMode):
                self._is_off = output is ReplyMode.OFF or (
                    self._is_off and output is ReplyMode.SKIP
                )
                # The reply to CLIENT REPLY SKIP is dropped, too.
                self._skip_count = 2 if output is ReplyMode.SKIP else 0
            elif isinstance(output, PushMessage):
                wanted.append(output)
            elif not self._is_off:
                wanted.append(self._strip_skipped(output) if self._skip_count else output)
        return wanted

    def _strip_skipped(self, replies: bytes) -> bytes:
        """Remove the skipped replies from the start of the concatenated, encoded `replies`."""
        parser = ReplyParser()
        parser.feed(replies)
        self._skip_count -= len(parser.take(self._skip_count))
        return replies[len(replies) - parser.buffered_bytes :]
