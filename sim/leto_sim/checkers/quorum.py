"""The checkers' own definition of a quorum, independent of the one in `leto.raft`."""

from collections.abc import Callable, Iterable
from typing import Final

from leto.raft.configuration import Configuration, Member, MemberRole
from leto.raft.types import NodeId

_VOTER: Final = MemberRole.VOTER  # cached for speed


def has_quorum(configuration: Configuration, holds: Callable[[NodeId], bool]) -> bool:
    """Return whether a majority of the voters satisfy the predicate `holds`.

    A joint configuration needs a majority of both its old and its new voters (§4.3).
    """
    if not _is_majority(configuration.members, holds):
        return False
    return not configuration.outgoing or _is_majority(configuration.outgoing, holds)


def _is_majority(members: Iterable[Member], predicate: Callable[[NodeId], bool]) -> bool:
    votes = [predicate(member.node_id) for member in members if member.role is _VOTER]
    return 2 * sum(votes) > len(votes)
