"""Putting a pop back at a shard of release 0.3 or older, whose nodes do not know `RAFT UNDO`.

The proxy then pushes the elements itself. It does not know the key's expiry, which is lost if the
pop has deleted the key.
"""

from collections.abc import Callable
from functools import partial
from typing import Final, TypeAlias

from leto.kv import BlockingCommand, in_database
from leto.resp import Double, ErrorReply, Reply, Request, decode_reply
from leto.server.host.timers import Timers
from leto.server.log.errors import is_retriable

_RETRY_US: Final = 100_000

SubmitWrite: TypeAlias = Callable[[Request, Callable[[Reply], None]], None]
"""A function that proxies a write on the node's own behalf, and passes on its reply."""


def push_back(
    timers: Timers, submit: SubmitWrite, db_index: int, command: BlockingCommand, encoded: bytes
) -> None:
    """Push back the elements in the encoded reply to `command`; retry while that is rejected."""
    request = _push_request(command, decode_reply(encoded))

    def on_reply(reply: Reply) -> None:
        if isinstance(reply, ErrorReply) and is_retriable(reply):
            timers.call_in(
                _RETRY_US, partial(push_back, timers, submit, db_index, command, encoded)
            )

    if request is not None:
        submit(in_database(db_index, request), on_reply)


def _push_request(command: BlockingCommand, reply: Reply) -> Request | None:
    """Build the request that puts back the elements in the reply to a blocking command.

    Return None if there are none, or if they are still stored, as after BLMOVE or XREADGROUP.
    """
    if command.is_stream_read or not isinstance(reply, tuple):
        return None
    key, popped = reply[0], reply[1:] if command.pops_one else reply[1]
    assert isinstance(popped, tuple), "the popped elements in the reply must be an array"
    if command.name == b"ZMPOP":
        popped = tuple(map(_with_parsed_score, [popped] if command.pops_one else popped))
    return command.undo_request((key, popped))


def _with_parsed_score(member_and_score: Reply) -> Reply:
    """Convert the score of a popped member to a `Double`, if RESP2 has sent it as a string."""
    match member_and_score:
        case (member, bytes(score)):
            return member, Double(float(score))
        case _:
            return member_and_score
