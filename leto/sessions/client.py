"""The client's side of exactly-once sessions (§6.3).

These pure functions encode commands for the `Sessions` state machine and decode its replies. The
caller proposes the encoded bytes to Raft.

command   kind (1 byte) | timestamp in ms (8) | session id (8) | sequence number (8)
          | lowest unanswered sequence number (8) | the wrapped machine's command
reply     verdict (1 byte) | the wrapped machine's result, or the new session id (8)
"""

from enum import IntEnum
from struct import Struct
from typing import Final

import attrs

from leto.sessions.table import Reply, Verdict

COMMAND: Final = Struct(">BQQQQ")
SESSION: Final = Struct(">Q")
_VERDICT: Final = Struct(">B")


class Kind(IntEnum):
    """The type of a session command."""

    REGISTER = 1
    PERFORM = 2
    CLOSE = 3


def register(stamp_ms: int) -> bytes:
    """Encode a command that will open a session once it is proposed and applied.

    Use `registered` to get the session id from its reply.

    Args:
        stamp_ms: The current time, which is used to expire sessions.

    Returns:
        The command to propose.
    """
    return COMMAND.pack(Kind.REGISTER, stamp_ms, 0, 0, 0)


def perform(
    session_id: int, number: int, waiting_from: int, body: bytes, *, stamp_ms: int
) -> bytes:
    """Encode a PERFORM command, which wraps `body` with its session id and sequence number.

    This only builds the bytes. When they are applied, `Sessions` executes `body` at most once,
    however often they were proposed.

    Args:
        session_id: The session that the command belongs to.
        number: The command's sequence number, which must be unique within the session.
        waiting_from: The lowest sequence number for which the client is still waiting for a reply.
            It acknowledges all earlier replies, so that the server can discard them.
        body: The command for the wrapped state machine.
        stamp_ms: The current timestamp, which is used to expire idle sessions.

    Returns:
        The encoded command to propose.
    """
    return COMMAND.pack(Kind.PERFORM, stamp_ms, session_id, number, waiting_from) + body


def close(session_id: int, stamp_ms: int) -> bytes:
    """Encode a command that closes a session.

    Args:
        session_id: The session to close.
        stamp_ms: The current time, which is used to expire sessions.

    Returns:
        The command to propose.
    """
    return COMMAND.pack(Kind.CLOSE, stamp_ms, session_id, 0, 0)


def encode_reply(reply: Reply) -> bytes:
    """Encode a reply as the result of `Sessions.apply`. `reply_of` decodes it."""
    return _VERDICT.pack(reply.verdict) + reply.result


def reply_of(encoded: bytes) -> Reply:
    """Decode the result of `Sessions.apply`.

    Args:
        encoded: The bytes that it returned.

    Returns:
        The verdict, and the wrapped machine's result.

    Raises:
        ValueError: `encoded` is not a valid reply.
    """
    if not encoded:
        raise ValueError("an empty reply")
    return Reply(Verdict(encoded[0]), encoded[1:])


def registered(reply: Reply) -> int:
    """Extract the id of a new session from the reply to `register`.

    Args:
        reply: The reply, as decoded by `reply_of`.

    Returns:
        The session id.

    Raises:
        ValueError: `reply` is not a successful reply to `register`.
    """
    if reply.verdict is not Verdict.DONE or len(reply.result) != SESSION.size:
        raise ValueError(f"no session was registered: {reply}")
    (session_id,) = SESSION.unpack(reply.result)
    return int(session_id)


@attrs.define
class Session:
    """A client's session, which assigns sequence numbers and tracks the unanswered commands.

    Propose the bytes that `command` returns, and retry with the same bytes until there is a reply.
    Then call `answered`.

    Attributes:
        session_id: The id that `registered` returned.
    """

    session_id: int
    _next_number: int = 1
    _unanswered: dict[int, None] = attrs.field(factory=dict[int, None])  # used as an ordered set

    def command(self, body: bytes, stamp_ms: int) -> tuple[int, bytes]:
        """Assign the next sequence number to a command, mark it as unanswered, and encode it.

        Nothing is sent or executed here. The encoded command also carries the lowest unanswered
        sequence number, which lets the server discard its cached replies to earlier commands.

        Args:
            body: The command for the wrapped state machine.
            stamp_ms: The current time, which is used to expire sessions.

        Returns:
            The sequence number to pass to `answered`, and the bytes to propose.
        """
        sequence_number = self._next_number
        self._next_number += 1
        self._unanswered[sequence_number] = None
        lowest_unanswered = next(iter(self._unanswered))
        return sequence_number, perform(
            self.session_id, sequence_number, lowest_unanswered, body, stamp_ms=stamp_ms
        )

    def answered(self, number: int) -> None:
        """Mark a command as answered. The next command then lets the server drop its cached result.

        Args:
            number: The sequence number that `command` returned.
        """
        self._unanswered.pop(number, None)
