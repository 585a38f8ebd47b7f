"""The error replies for the Raft core's refusals.

They are not in `errors`, so that a command such as `leto status` does not load the core.
"""

from typing import Final

from leto.raft.actions import Refusal
from leto.resp import ErrorReply
from leto.server.log import errors

_ERRORS_BY_REFUSAL: Final = {
    Refusal.TOO_MUCH_UNCOMMITTED: errors.TOO_MUCH_UNCOMMITTED,
    Refusal.DISK_FULL: errors.DISK_FULL,
    Refusal.DISKS_FULL: errors.DISKS_FULL,
    Refusal.NOT_LEADER: errors.NO_LEADER,
    Refusal.TRANSFER_PENDING: errors.TRANSFER_IN_PROGRESS,
}


def error_for_refusal(refusal: Refusal) -> ErrorReply:
    """Return the error reply for a write that the Raft core has refused."""
    return _ERRORS_BY_REFUSAL.get(refusal) or ErrorReply(
        f"CLUSTERDOWN {refusal.value}, not applied"
    )
