"""The check that the voters which a change of members would leave can commit that change."""

from collections.abc import Iterable
from functools import reduce

from leto.raft.actions import RoleName
from leto.raft.configuration import Configuration, ConfigurationChange
from leto.raft.status import FollowerStatus, Status
from leto.raft.types import Micros, NodeId
from leto.resp import ErrorReply


def check_remaining_quorum(
    status: Status, changes: Iterable[ConfigurationChange], since: Micros
) -> ErrorReply | None:
    """Return an error if the changes would leave too few working voters, otherwise None.

    A voter counts only if it has responded after `since`. One with a full disk must also have the
    whole log, which it gets if the quorum needs it and the entries fit.
    """
    before = status.configuration
    after = reduce(Configuration.with_change, changes, before)
    if status.role is not RoleName.LEADER or not after.voters or after.voters == before.voters:
        return None  # the Raft core refuses such a change, or it is harmless
    responsive, working = {status.node_id}, {status.node_id}
    for follower in status.followers:
        if _has_responded(follower, since):
            responsive.add(follower.node_id)
            if not (follower.is_disk_full and follower.match_index < status.last_log.index):
                working.add(follower.node_id)
    if after.has_quorum(working.__contains__):
        return None
    return ErrorReply(
        f"ERR the remaining voters would have no majority, because {_describe(after, responsive, working)};"
        " nothing was changed"
    )


def _has_responded(follower: FollowerStatus, since: Micros) -> bool:
    has_responded = follower.acked_round > 0 and follower.last_ack_at > since
    return has_responded and not follower.has_lost_entries


def _describe(configuration: Configuration, responsive: set[NodeId], working: set[NodeId]) -> str:
    """Name each voter that does not count, with the reason."""
    return " and ".join(
        [
            f"the disk of {member.name} is full"
            if member.node_id in responsive
            else f"{member.name} does not respond"
            for member in configuration.members
            if member.is_voter and member.node_id not in working
        ]
    )
