"""The errors for clients whose request was not done, or may not have been.

The text of each says which of the two is true: *certainly not applied* (`not leader`, `CLUSTERDOWN`, `MISCONF`, `BUSY`:
clients may repeat the request), or *unknown* (`UNKNOWN`: a repeated request may be done twice).
"""

from typing import Final

from leto.raft.actions import Refusal
from leto.resp import ErrorReply

LOADING: Final = ErrorReply("LOADING Leto is loading the dataset in memory")
LOADING_DISK_FULL: Final = ErrorReply(f"{LOADING.message}, but its disk is full: make room")
TLS_REQUIRED: Final = ErrorReply("ERR this port speaks TLS: redis-cli --tls, or rediss:// in a URL")
UNKNOWN: Final = ErrorReply("UNKNOWN the write may still be applied")
CHANGE_UNKNOWN: Final = ErrorReply("UNKNOWN the change may still be made")
SNAPSHOT_IN_PROGRESS: Final = ErrorReply("UNKNOWN the snapshot is still being written")
NO_LEADER: Final = ErrorReply("CLUSTERDOWN no leader is known, not applied")
TRANSFER_IN_PROGRESS: Final = ErrorReply("CLUSTERDOWN leadership is being transferred, not applied")
READ_TIMED_OUT: Final = ErrorReply("CLUSTERDOWN no leader has confirmed the read in time")
NOT_PROPOSED: Final = ErrorReply("CLUSTERDOWN this node was too busy to replicate it, not applied")
SCRIPT_LOST_WITH_LEADER: Final = ErrorReply(
    "CLUSTERDOWN the leader was lost while it had this script, not applied"
)
TERM_CHANGED: Final = ErrorReply("CLUSTERDOWN leaders have changed meanwhile, not applied")
USERS_CHANGED: Final = ErrorReply("CLUSTERDOWN users have changed meanwhile, not applied")
STOPPING: Final = ErrorReply("CLUSTERDOWN this node is stopping, not applied")
STALLED: Final = ErrorReply("CLUSTERDOWN this node stood still for a while, not applied")
MAX_CLIENTS_REACHED: Final = ErrorReply("ERR max number of clients reached")
DISK_FULL: Final = ErrorReply(
    "MISCONF the leader's disk is full, not applied: delete keys, or other files there, and writes are"
    " taken again"
)
DISKS_FULL: Final = ErrorReply(
    "MISCONF too few of the nodes that answer have room on their disks, not applied: delete keys, or"
    " other files there, and writes are taken again"
)
LOCAL_DISK_FULL: Final = ErrorReply(
    "MISCONF the disk of this node is full, not applied: make room there, or use another node"
)
OUT_OF_MEMORY: Final = ErrorReply("OOM command not allowed when used memory > 'maxmemory'.")
CLIENT_MEMORY_EXCEEDED: Final = ErrorReply(
    "OOM large requests and unread replies of all clients exceed 'maxmemory-clients', not done: try"
    " again"
)
NOT_A_MEMBER: Final = ErrorReply(
    "CLUSTERDOWN this node is not a member of its cluster any more, not applied"
)
NO_KEYSPACE: Final = ErrorReply(
    "ERR this node replicates an object of its program's; it has no keys"
)
TOO_MUCH_UNCOMMITTED: Final = ErrorReply(
    "BUSY too much is waiting to be committed, not applied: try again"
)
_NOT_LEADER_PREFIX: Final = "not leader "
_ERRORS_BY_REFUSAL: Final = {
    Refusal.TOO_MUCH_UNCOMMITTED: TOO_MUCH_UNCOMMITTED,
    Refusal.DISK_FULL: DISK_FULL,
    Refusal.DISKS_FULL: DISKS_FULL,
    Refusal.NOT_LEADER: NO_LEADER,
    Refusal.TRANSFER_PENDING: TRANSFER_IN_PROGRESS,
}


def exec_aborted(rejection: ErrorReply) -> ErrorReply:
    """The answer to a refused EXEC: the transaction has ended, and nothing was done."""
    reason = rejection.message.removeprefix("ERR ")
    return ErrorReply(f"EXECABORT Transaction discarded because of: {reason}")


def is_retriable(error: ErrorReply) -> bool:
    """Whether the request was certainly not done, and may succeed later or at another leader."""
    return (
        error.message.startswith((_NOT_LEADER_PREFIX, "CLUSTERDOWN ", "BUSY "))
        and error != STOPPING
    )


def too_large(size_bytes: int, size_max: int) -> ErrorReply:
    """A command is larger than a log entry can be."""
    return ErrorReply(f"ERR the command has {size_bytes} bytes, at most {size_max} are possible")


def needs_upgrade(command: str, level: int, names: list[str]) -> ErrorReply:
    """A member does not know the command, so its data would differ from then on."""
    return ErrorReply(
        f"ERR '{command}' needs every node to speak command level {level}: upgrade {', '.join(names)}"
    )


def peer_versions_unknown(names: list[str]) -> ErrorReply:
    """Members may know the command, but this node has not heard from them since it began."""
    have = "has" if len(names) == 1 else "have"
    return ErrorReply(
        f"CLUSTERDOWN {', '.join(names)} {have} not said yet which commands to expect, not applied"
    )


def needs_raft_upgrade(command: str) -> ErrorReply:
    """The last release does not know the command, so with it in the log no node could go back."""
    return ErrorReply(
        f"ERR '{command}' is new: send RAFT UPGRADE first, after which no node can go back to the last"
        " release"
    )


def from_refusal(refusal: Refusal) -> ErrorReply:
    """The answer to a client whose write the core has refused."""
    return _ERRORS_BY_REFUSAL.get(refusal) or ErrorReply(
        f"CLUSTERDOWN {refusal.value}, not applied"
    )


def two_clusters(ours: int, other_cluster_id: int) -> ErrorReply:
    """This node leads a cluster of its own, and nodes of another cluster take it for their member."""
    return ErrorReply(
        f"CLUSTERDOWN this node founded cluster {ours:016x} alone, and seems to belong to"
        f" cluster {other_cluster_id:016x}, not applied: see its log"
    )


def not_leader(client_address: str | None) -> ErrorReply:
    """A write has come to a node that does not lead."""
    if client_address is None:
        return NO_LEADER
    return ErrorReply(f"{_NOT_LEADER_PREFIX}{client_address}")


def parse_leader_address(error: ErrorReply) -> str | None:
    """The address that `not_leader` names; None if this is another error, or names none."""
    address = error.message.removeprefix(_NOT_LEADER_PREFIX)
    return address if address != error.message else None
