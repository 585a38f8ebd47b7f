"""The jobs in a node's INFO: the members of a database that have no vote, and need not run."""

from leto.raft.configuration import MemberRole
from leto.server.node_info import ListedMember, NodeInfo
from leto.server.settings import JOB_PRIORITY


def is_database(info: NodeInfo) -> bool:
    """Return whether this is the INFO of a node that serves the replicated database."""
    return "write_lock" in info.fields


def list_jobs(info: NodeInfo) -> list[ListedMember]:
    """Return the members that have the mark of a job.

    A member that the node lists in its `peers` is a permanent host, whatever its priority.
    """
    peers = set(map(str, info.join_addresses))
    return [
        member
        for member in (info.members if is_database(info) else ())
        if (member.role, member.priority) == (MemberRole.LEARNER.value, JOB_PRIORITY)
        and member.peer_address not in peers
    ]


def list_absent_jobs(info: NodeInfo) -> list[ListedMember]:
    """Return those of them that have no link to the node."""
    return [member for member in list_jobs(info) if member.link != "up"]


def list_running_jobs(info: NodeInfo) -> list[ListedMember]:
    """Return those of them that have a link to the node, and have told it that they are jobs."""
    return [member for member in list_jobs(info) if member.is_job]


def list_expected_members(info: NodeInfo) -> list[ListedMember]:
    """Return all other members."""
    absent = list_absent_jobs(info)
    return [member for member in info.members if member not in absent]
