"""Putting back the elements that a blocking pop has taken for a client that is gone.

The node that has popped always does this itself, also if the client was at another shard's proxy.
The elements return to the end from which they were taken, and the key keeps its expiry. An element
that BLMOVE has moved stays at its destination.

Clients do not acknowledge replies. So an element is still lost if its reply is on the way when the
client leaves, or if this node ends or restores a snapshot before the put-back is in the log.
"""

from collections.abc import Mapping
from functools import partial
from typing import Final

import attrs

from leto.kv import BlockingCommand, in_database, undo_with_expiry
from leto.kv.errors import BUSY_KEY
from leto.kv.sharding.shard_map import is_moved
from leto.resp import ErrorReply, Reply, Request
from leto.server.host.timers import Timers
from leto.server.log.batches import WriteBatcher
from leto.server.log.errors import is_retriable
from leto.server.sharding.proxy import ShardProxy

_RETRY_US: Final = 20_000


@attrs.frozen
class Pop:
    """The reply to an attempt of a blocking command, with the expiry of its keys before it."""

    db_index: int
    command: BlockingCommand
    reply: Reply
    expires_at_ms: Mapping[bytes, int]


@attrs.define(eq=False)
class PutBack:
    """The proposer of the writes that undo pops."""

    _timers: Timers
    _batches: WriteBatcher
    _proxy: ShardProxy

    def undo(self, pop: Pop) -> None:
        """Put back what `pop` has taken, if anything. It may have deleted a key with an expiry."""
        push = pop.command.undo_request(pop.reply)
        if push is None:
            return
        expires_at_ms = pop.expires_at_ms.get(push[1])
        if expires_at_ms is None:
            self._propose(pop.db_index, push, push)
        else:
            self._propose(pop.db_index, undo_with_expiry(push, expires_at_ms), push)

    def _propose(self, db_index: int, request: Request, push: Request) -> None:
        """Propose a request that puts elements back, and retry until a leader has applied it.

        `request` may also recreate the key with its expiry. If the key exists by then, `push` is
        proposed instead.
        """
        on_reply = partial(self._on_reply, db_index, request, push, was_proxied=False)
        self._batches.submit([in_database(db_index, request)], on_reply, can_time_out=False)

    def _on_reply(
        self, db_index: int, request: Request, push: Request, reply: Reply, *, was_proxied: bool
    ) -> None:
        if reply == BUSY_KEY:  # the key exists again, with its own expiry
            self._propose(db_index, push, push)
        elif is_moved(reply) and not was_proxied:  # the shard has split since the attempt
            on_reply = partial(self._on_reply, db_index, request, push, was_proxied=True)
            self._proxy.submit_internal_write(in_database(db_index, request), on_reply)
        elif isinstance(reply, ErrorReply) and (is_retriable(reply) or is_moved(reply)):
            self._timers.call_in(_RETRY_US, partial(self._propose, db_index, request, push))
