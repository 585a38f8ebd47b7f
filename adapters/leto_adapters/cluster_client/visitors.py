"""The visitors in a node's INFO: members of a database that need not run, such as finished jobs."""

from collections.abc import Iterable

from leto.raft.configuration import MemberRole
from leto.server.node_info import ListedMember, NodeInfo
from leto.server.settings import VISITOR_PRIORITY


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


def find_running_jobs(seed: NodeInfo, others: Iterable[NodeInfo]) -> set[str]:
    """Return the names of the seed's visitors that any of these nodes knows to be running jobs.

    A seed of release 0.9 does not know, but each job also lists itself.
    """
    ids = {member.node_id for info in (seed, *others) for member in info.members if member.is_job}
    return {visitor.name for visitor in list_visitors(seed) if visitor.node_id in ids}


def list_expected_members(info: NodeInfo) -> list[ListedMember]:
    """Return all other members."""
    absent = list_absent_visitors(info)
    return [member for member in info.members if member not in absent]
