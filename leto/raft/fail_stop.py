"""A node whose disk has failed falls silent for good.

What the disk holds is not known any more: nothing that the node could say of it may be
relied on. Responsible for the answers that are owed then, and for those that are asked for
later.
"""

from collections.abc import Sequence

from leto.raft import forced_recovery, reads, replication, transfer
from leto.raft.actions import Action, Answer, FailStop, Refusal, Refused, Unknown
from leto.raft.events import (
    ChangeRequested,
    CommandsProposed,
    ConfigurationForced,
    Event,
    ReadRequested,
    SnapshotRequested,
    TransferRequested,
    WriteFailed,
)
from leto.raft.roles import Candidate, Leader
from leto.raft.state import State
from leto.raft.traces.cluster import DiskFailed
from leto.raft.types import RequestId


def on_write_failed(state: State, event: WriteFailed) -> None:
    """A write has failed: answer every open request, then fall silent."""
    reason = event.reason
    state.failed = True
    state.trace(DiskFailed, reason)
    for _, request_id in state.proposals:
        state.actions.append(Answer(request_id, Unknown()))
    if isinstance(state.role, Leader):
        replication.abandon_joint_request(state, state.role)
        transfer.on_leadership_ended(state, state.role)
    if isinstance(state.role, Candidate):
        forced_recovery.on_candidacy_ended(state, state.role)
    for request_id in _pending_request_ids(state):
        state.actions.append(Answer(request_id, Refused(Refusal.FAILED)))
    state.actions.append(FailStop(reason))


def reject_requests(event: Event) -> Sequence[Action]:
    """A failed node refuses what it is asked, and ignores the rest."""
    match event:
        case CommandsProposed(proposals=proposals):
            request_ids = [proposal.request_id for proposal in proposals]
        case (
            ReadRequested(request_id=request_id)
            | ChangeRequested(request_id=request_id)
            | TransferRequested(request_id=request_id)
            | ConfigurationForced(request_id=request_id)
            | SnapshotRequested(request_id=request_id)
        ):
            request_ids = [request_id]
        case _:
            request_ids = []
    return [Answer(request_id, Refused(Refusal.FAILED)) for request_id in request_ids]


def _pending_request_ids(state: State) -> list[RequestId]:
    """The requests, other than proposals, whose answer is still owed."""
    return [*reads.pending_read_ids(state), *state.snapshots.requested_by]
