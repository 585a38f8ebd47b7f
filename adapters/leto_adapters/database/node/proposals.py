"""The proposal of a part of a commit, and the replies for the ways in which it can fail."""

import asyncio
from typing import Final

from leto.resp import ErrorReply
from leto.server.log import errors
from leto.server.program import NotDone, NotLeader, Refused
from leto.server.program.error_mapping import error_from_reply
from leto_adapters.database.node.messages import LIBRARY_WORDING
from leto_adapters.database.node.protocol import ReplyType
from leto_adapters.database.storage.machine import PageMachine
from leto_adapters.replicated.disk_node import DiskNode

# The codes with which the log's errors begin. They mean nothing to a user of SQL.
_ERROR_CODES: Final = frozenset({"BUSY", "CLUSTERDOWN", "ERR", "LOADING", "MISCONF", "UNKNOWN"})
_FULL_DISKS: Final = {
    str(error_from_reply(reply)): cause
    for reply, cause in (
        (errors.DISK_FULL, "the leader's disk is full"),
        (errors.DISKS_FULL, "too few of the nodes that answer have room on their disks"),
        (errors.LOCAL_DISK_FULL, "the disk of this node is full"),
    )
}


class Failure(Exception):
    """The reply to a request that has not succeeded."""

    def __init__(self, reply_type: ReplyType, reason: object) -> None:
        self.reply_type = reply_type
        code, _, text = str(reason).partition(" ")
        self.reason = text if code in _ERROR_CODES else str(reason)


class DiskFull(Failure):
    """The reply to a commit for which the disks have no space."""


async def propose(node: DiskNode[PageMachine], part: bytes, timeout_s: float) -> bytes:
    """Replicate a part, and return the value of its `Verdict`, or raise `Failure`."""
    try:
        async with asyncio.timeout(timeout_s):
            return (await node.propose(part))[:1]
    except NotDone as error:
        raise failure_for(error) from None
    except TimeoutError:
        raise Failure(ReplyType.UNKNOWN, "no majority has responded") from None


def failure_for(error: NotDone) -> Failure:
    """Return the reply for an error of the node."""
    if not isinstance(error, Refused | NotLeader):
        return Failure(ReplyType.UNKNOWN, error)
    reply = ErrorReply(str(error))
    if errors.is_out_of_space(reply):
        cause = _FULL_DISKS.get(reply.message, "a disk is full")
        return DiskFull(ReplyType.REJECTED, f"{cause}: {LIBRARY_WORDING.free_space}")
    may_pass = errors.is_retriable(reply) or reply in (errors.STOPPING, errors.LOADING)
    if may_pass or isinstance(error, NotLeader):
        return Failure(ReplyType.UNAVAILABLE, error)
    return Failure(ReplyType.REJECTED, error)
