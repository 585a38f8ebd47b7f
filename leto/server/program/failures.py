"""Why a program's request has no result: exceptions that a program can raise.

Responsible for the classes, and for choosing one from the answer of the core or the log. The node does not raise them, but passes
them to the program in place of a result.
"""

from typing import Final

from leto.raft.actions import Outcome, Refusal
from leto.raft.actions import Refused as RefusedOutcome
from leto.resp import ErrorReply
from leto.server.log import errors

RAISED_PREFIX: Final = "RAISED "
"""The beginning of the reply to a command on which a program's machine has raised."""

_UNKNOWN_PREFIX: Final = "UNKNOWN "


class NotDone(Exception):
    """A request was not carried out, or it is not known whether it was."""


class NotLeader(NotDone):
    """Certainly not done: no leader took it. `leader` is the address of one, if it is known."""

    def __init__(self, leader: str | None) -> None:
        super().__init__(f"not leader; ask {leader}" if leader else "no leader is known")
        self.leader = leader


class Refused(NotDone):
    """Certainly not done, for the reason given."""


class GivenUp(NotDone):
    """Certainly not done, and never will be: the program has asked for the result before the call had come."""


class CommandFailed(NotDone):
    """The machine's `apply` raised, on every node: the command has changed nothing, and would fail again."""


class Unknown(NotDone):
    """The request may have been done, or may still be. A repeated request may be done twice."""


class NodeStopped(NotDone):
    """The node has ended: whether the request was carried out is not known."""


def error_from_outcome(outcome: Outcome, leader: str | None) -> NotDone:
    """Translate an answer of the core that is not a success."""
    match outcome:
        case RefusedOutcome(refusal=Refusal.NOT_LEADER):
            return NotLeader(leader)
        case RefusedOutcome(refusal=refusal):
            return Refused(refusal.value)
        case _:
            return Unknown("it may have been done, or may be yet")


def error_from_reply(error: ErrorReply) -> NotDone:
    """Translate an error reply of the log."""
    text = error.message
    leader = errors.parse_leader_address(error)
    if leader is not None or error == errors.NO_LEADER:
        return NotLeader(leader)
    if text.startswith(RAISED_PREFIX):
        return CommandFailed(text.removeprefix(RAISED_PREFIX))
    return Unknown(text) if text.startswith(_UNKNOWN_PREFIX) else Refused(text)
