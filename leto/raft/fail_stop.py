"""Fail-stop behaviour after a disk error.

After a failed write, the content of the disk is unknown, so the node can no longer safely vote or
acknowledge entries. It answers its pending requests, rejects later ones, and sends no more
messages.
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
    """Mark the node as failed, answer all pending requests, and emit `FailStop`."""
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
    """Return a failed node's actions for `event`: a rejection for each request in it, if any."""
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
    """Return the ids of the unanswered read and snapshot requests."""
    return [*reads.pending_read_ids(state), *state.snapshots.requested_by]
