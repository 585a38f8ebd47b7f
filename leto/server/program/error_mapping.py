"""The conversion of the log's error replies and the Raft core's outcomes into `failures`."""

from typing import Final

from leto.raft.actions import Outcome, Refusal
from leto.raft.actions import Refused as RefusedOutcome
from leto.resp import ErrorReply
from leto.server.log import errors
from leto.server.program.failures import (
    RAISED_PREFIX,
    CommandFailed,
    NotDone,
    NotLeader,
    Refused,
    Unknown,
)

_UNKNOWN_PREFIX: Final = "UNKNOWN "
# The server's own texts tell its clients to delete keys.
_FULL_DISKS: Final = {
    errors.DISK_FULL.message: "MISCONF the leader's disk is full, not applied: make room there",
    errors.DISKS_FULL.message: "MISCONF too many disks are full, not applied: make room there",
}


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
    text = _FULL_DISKS.get(error.message, error.message)
    leader = errors.parse_leader_address(error)
    if leader is not None or error == errors.NO_LEADER:
        return NotLeader(leader)
    if text.startswith(RAISED_PREFIX):
        return CommandFailed(text.removeprefix(RAISED_PREFIX))
    return Unknown(text) if text.startswith(_UNKNOWN_PREFIX) else Refused(text)
