"""The exceptions that describe why a program's request has no result.

The node does not raise them. It passes them to the request's callback in place of a result, and the
program may raise them.
"""

from typing import Final

from leto.raft.actions import Outcome, Refusal
from leto.raft.actions import Refused as RefusedOutcome
from leto.resp import ErrorReply
from leto.server.log import errors

RAISED_PREFIX: Final = "RAISED "
"""The prefix of the error reply to a command that raised in a program's state machine."""

_UNKNOWN_PREFIX: Final = "UNKNOWN "


class NotDone(Exception):
    """The base class of failures: the request was not executed, or its outcome is unknown."""


class NotLeader(NotDone):
    """A failure because no leader accepted the request. It was certainly not executed.

    Attributes:
        leader: The leader's address, or None if no leader is known.
    """

    def __init__(self, leader: str | None) -> None:
        super().__init__(f"not leader; ask {leader}" if leader else "no leader is known")
        self.leader = leader


class Refused(NotDone):
    """A rejection, whose message gives the reason. The request was certainly not executed."""


class GivenUp(NotDone):
    """A named call that was cancelled, because the program settled its name before it arrived.

    The call was not executed, and never will be.
    """


class CommandFailed(NotDone):
    """A command that raised in `apply` on every node. It changed nothing, and would fail again."""


class Unknown(NotDone):
    """A request that may have been executed, or may still be. A retry may execute it twice."""


class NodeStopped(NotDone):
    """A failure because the node has stopped. The outcome of the request is unknown."""


def error_from_outcome(outcome: Outcome, leader_address: str | None) -> NotDone:
    """Convert an unsuccessful outcome of the Raft core into the matching exception."""
    match outcome:
        case RefusedOutcome(refusal=Refusal.NOT_LEADER):
            return NotLeader(leader_address)
        case RefusedOutcome(refusal=refusal):
            return Refused(refusal.value)
        case _:
            return Unknown("the command may or may not take effect")


def error_from_reply(error: ErrorReply) -> NotDone:
    """Convert an error reply from the log into the matching exception."""
    text = error.message
    leader = errors.parse_leader_address(error)
    if leader is not None or error == errors.NO_LEADER:
        return NotLeader(leader)
    if text.startswith(RAISED_PREFIX):
        return CommandFailed(text.removeprefix(RAISED_PREFIX))
    return Unknown(text) if text.startswith(_UNKNOWN_PREFIX) else Refused(text)
