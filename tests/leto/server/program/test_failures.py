import pytest

from leto.raft.actions import Refusal
from leto.raft.actions import Refused as RefusedOutcome
from leto.raft.actions import Unknown as UnknownOutcome
from leto.resp import ErrorReply
from leto.server.log import errors
from leto.server.program.error_mapping import error_from_outcome, error_from_reply
from leto.server.program.failures import (
    NotLeader,
    Refused,
    Unknown,
)


def told(failure):
    return type(failure), str(failure)


@pytest.mark.parametrize(
    "error,failure",
    [
        (errors.UNKNOWN, Unknown(errors.UNKNOWN.message)),
        (errors.CHANGE_UNKNOWN, Unknown(errors.CHANGE_UNKNOWN.message)),
        (errors.not_leader("h:1"), NotLeader("h:1")),
        (errors.NO_LEADER, NotLeader(None)),
        (
            errors.DISK_FULL,
            Refused("MISCONF the leader's disk is full, not applied: make room there"),
        ),
        (ErrorReply("ERR no"), Refused("ERR no")),
    ],
)
def test_every_error_has_a_kind(error, failure):
    assert told(failure) == told(error_from_reply(error))


@pytest.mark.parametrize(
    "outcome,failure",
    [
        (RefusedOutcome(Refusal.NOT_LEADER), NotLeader("h:1")),
        (RefusedOutcome(Refusal.DISK_FULL), Refused(Refusal.DISK_FULL.value)),
        (UnknownOutcome(), Unknown("the command may or may not take effect")),
    ],
)
def test_what_was_refused_and_what_is_unknown_are_told_apart(outcome, failure):
    assert told(failure) == told(error_from_outcome(outcome, "h:1"))
