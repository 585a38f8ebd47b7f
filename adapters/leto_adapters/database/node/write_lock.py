"""The lock for which the write transactions of all hosts queue.

It is a fair queue in the leader's memory, and costs no log entry. It only avoids conflicts, and
safety does not depend on it: if two transactions hold it, as they may after a failover, one of them
fails to commit.

    WRITELOCK wait owner     queues the owner, or keeps its place; the reply comes once it is first,
                             and is the number of the database's current version
    WRITELOCK drop owner n   removes the owner from the queue; its node has applied version n

An owner is the id of the version that its transaction will create, so the leader frees the lock as
soon as it applies the commit. It also drops an owner whose node has become silent.
"""

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import attrs

from leto.resp import Reply, Request
from leto_adapters.replicated.node import ReplicatedNode

if TYPE_CHECKING:
    from leto.server.program import Program

_COMMAND: Final = b"WRITELOCK"
_WAIT: Final = b"wait"
_DROP: Final = b"drop"
_SILENCE_S: Final = 2.0
_REPEAT_S: Final = 0.5
_POLL_S: Final = 0.05  # how soon a request follows a new leader

ReplyCallback: TypeAlias = Callable[[Reply], None]


@attrs.define
class _Place:
    expiry: asyncio.TimerHandle
    on_granted: ReplyCallback | None


class LockQueue:
    """The leader's side of the lock. `version_number` returns the node's last visible version."""

    def __init__(self, node: ReplicatedNode[Any], version_number: Callable[[], int]) -> None:
        self._node = node
        self._version_number = version_number
        self._places: dict[bytes, _Place] = {}  # the first owner holds the lock
        self._program: Program | None = None
        self._reported_number = 0  # a follower may apply a commit before the leader does

    def attach(self) -> None:
        """Serve the requests that reach the node's current server, which a repair replaces."""
        if self._program is not self._node.program:
            self._program = self._node.program
            self._program.serve_at_leader(_COMMAND, self._on_request)

    def _on_request(self, request: Request, on_reply: ReplyCallback) -> None:
        _, action, owner, *numbers = request
        if action == _DROP:
            if owner in self._places:
                self._reported_number = max(self._reported_number, int(numbers[0]))
            self.drop(owner)
            on_reply(None)
            return
        if (place := self._places.get(owner)) is not None:
            place.expiry.cancel()
        expiry = asyncio.get_running_loop().call_later(_SILENCE_S, self.drop, owner)
        self._places[owner] = _Place(expiry, on_reply)
        self._grant()

    def drop(self, owner: bytes) -> None:
        """Remove an owner from the queue, if it is there, and grant the lock to the next one."""
        if (place := self._places.pop(owner, None)) is not None:
            place.expiry.cancel()
            self._grant()

    def _grant(self) -> None:
        first = next(iter(self._places.values()), None)
        if first is not None and (on_granted := first.on_granted) is not None:
            first.on_granted, number = None, max(self._version_number(), self._reported_number)
            self._node.program.schedule(lambda: on_granted(number))
            self._node.next_turn()


class LockRequest:
    """One transaction's request for the lock, which is repeated until `release`.

    Attributes:
        granted: Gets the number of the version that the transaction must read.
    """

    def __init__(self, node: ReplicatedNode[Any], owner: bytes) -> None:
        self._node = node
        self._owner = owner
        self._loop = asyncio.get_running_loop()
        self.granted: asyncio.Future[int] = self._loop.create_future()
        self._leader: str | None = None
        self._repeat_at = 0.0
        self._poll()

    def _poll(self) -> None:
        leader, now = self._node.leader_address, self._loop.time()
        if leader != self._leader or now >= self._repeat_at:
            self._leader, self._repeat_at = leader, now + _REPEAT_S
            self._send(_WAIT)
        self._timer = self._loop.call_later(_POLL_S, self._poll)

    def _send(self, action: bytes, *arguments: bytes) -> None:
        if self._node.is_running:
            self._node.program.send_to_leader(
                (_COMMAND, action, self._owner, *arguments), self._on_reply
            )
            self._node.next_turn()

    def _on_reply(self, reply: Reply) -> None:
        if isinstance(reply, int) and not self.granted.done():
            self.granted.set_result(reply)

    def release(self, version_number: int) -> None:
        """Give up the lock, or the place in its queue, on a node that has this version."""
        self._timer.cancel()
        self._send(_DROP, b"%d" % version_number)
