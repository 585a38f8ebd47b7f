"""The visitors in a node's INFO: members of a database that need not run, such as finished jobs."""

from leto.raft.configuration import MemberRole
from leto.server.log.cluster_view import VISITOR_PRIORITY
from leto.server.node_info import ListedMember, NodeInfo


def is_database(info: NodeInfo) -> bool:
    """Return whether this is the INFO of a node that serves the replicated database."""
    return "write_lock" in info.fields


def list_visitors(info: NodeInfo) -> list[ListedMember]:
    """Return the members that have given up their vote, and need not run.

    A member that the node lists in its `peers` is a permanent host, whatever its priority.
    """
    peers = set(map(str, info.join_addresses))
    return [
        member
        for member in (info.members if is_database(info) else ())
        if (member.role, member.priority) == (MemberRole.LEARNER.value, VISITOR_PRIORITY)
        and member.peer_address not in peers
    ]


def list_absent_visitors(info: NodeInfo) -> list[ListedMember]:
    """Return those of them that have no link to the node."""
    return [member for member in list_visitors(info) if member.link != "up"]


def list_expected_members(info: NodeInfo) -> list[ListedMember]:
    """Return all other members."""
    absent = list_absent_visitors(info)
    return [member for member in info.members if member not in absent]
