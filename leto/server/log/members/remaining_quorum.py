"""The check that the voters which a change of members would leave can commit that change.

Invariants:
    1. A voter that does not respond may be removed whenever a quorum of the others responds.
"""

from collections.abc import Iterable
from functools import reduce

from leto.raft.actions import RoleName
from leto.raft.configuration import Configuration, ConfigurationChange
from leto.raft.status import FollowerStatus, Status
from leto.raft.types import Micros, NodeId
from leto.resp import ErrorReply


def check_remaining_quorum(
    status: Status,
    changes: Iterable[ConfigurationChange],
    *,
    requested_at: Micros,
    alive_since: Micros,
) -> ErrorReply | None:
    """Return an error if the changes would leave too few working voters, otherwise None.

    A node that has been silent since `alive_since` counts as dead. A remaining voter must also have
    responded after `requested_at`, because it may have died a moment before. One whose disk is too
    full to follow the log counts only if all voters that leave are dead: they are of no more use.
    """
    before = status.configuration
    after = reduce(Configuration.with_change, changes, before)
    if status.role is not RoleName.LEADER or not after.voters or after.voters == before.voters:
        return None  # the Raft core refuses such a change, or it is harmless
    responsive, working = {status.node_id}, {status.node_id}
    for follower in status.followers:
        if _has_responded(follower, max(requested_at, alive_since)):
            responsive.add(follower.node_id)
            if not (follower.is_disk_full and follower.match_index < status.commit_index):
                working.add(follower.node_id)
    dead = {
        each.node_id
        for each in status.followers
        if each.last_ack_at <= alive_since or each.has_lost_entries
    }
    counted = responsive if set(before.voters) - set(after.voters) <= dead else working
    if after.has_quorum(counted.__contains__):
        return None
    return ErrorReply(
        f"ERR the remaining voters would have no majority, because {_describe(after, responsive, counted)};"
        " nothing was changed"
    )


def _has_responded(follower: FollowerStatus, since: Micros) -> bool:
    has_responded = follower.acked_round > 0 and follower.last_ack_at > since
    return has_responded and not follower.has_lost_entries


def _describe(configuration: Configuration, responsive: set[NodeId], counted: set[NodeId]) -> str:
    """Name each voter that does not count, with the reason."""
    return " and ".join(
        [
            f"the disk of {member.name} is full"
            if member.node_id in responsive
            else f"{member.name} does not respond"
            for member in configuration.members
            if member.is_voter and member.node_id not in counted
        ]
    )
