"""One connection to or from a peer.

Responsible for decoding the words that arrive, and for collecting the bytes that the next `flush` transmits.
`leto.server.host.links` decides what follows from a word, and when a link ends.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol, TypeAlias

from leto.server.host.switchboard import Endpoint
from leto.wire import LONG_AT, FrameReader, Hello, Unreadable, Word, decode

if TYPE_CHECKING:
    from leto.raft.types import NodeId
    from leto.ropes import Body
    from leto.server.host.secret import Greeting
    from leto.server.host.turn import Turn
    from leto.server.world import ConnectionId

Introduced: TypeAlias = Callable[[Hello | str], None]
"""Called with the Hello of the node that answered at an address, or with the reason why there is none."""


class LinkOwner(Protocol):
    """Has all links, and acts on the words that arrive on them."""

    turn: Turn

    def take_in(self, link: Link, word: Word) -> None:
        """Act on a word of a peer."""
        ...

    def drop(self, link: Link, reason: str) -> None:
        """Close a link, for this reason."""
        ...

    def hung_up(self, link: Link, reason: str) -> None:
        """The other side has closed the link, or it broke."""
        ...


class Link(Endpoint):
    """One connection, dialled by this node or by the peer."""

    def __init__(
        self,
        owner: LinkOwner,
        connection: ConnectionId,
        remote: str,
        *,
        dialled: bool,
    ) -> None:
        self.connection = connection
        self.remote = remote
        self.dialled = dialled
        # The next three are written by `Links` when it has dialled.
        self.seen_at = remote  # as a number, where `remote` may be a name
        self.expected: NodeId | None = None
        self.introduced: Introduced | None = None
        # The peer's handshake, once this node has accepted it: then the link is up.
        self.hello: Hello | None = None
        self.greeting: Greeting | None = None  # the handshake, until then; written by `Links`
        self.heard_at = owner.turn.now
        self.is_over = False  # closed by this node; written by `Links`
        self.unsent_bytes = 0
        self.outgoing: list[Body] = []
        self._owner = owner
        self._reader = FrameReader(long_at=LONG_AT)

    def received(self, data: bytes) -> None:
        """Take in the next bytes."""
        self.heard_at = self._owner.turn.now
        for frame in self._reader.feed(data):
            word = decode(frame)
            if isinstance(word, Unreadable):
                self._owner.drop(self, word.reason)
                return
            if word is not None:
                self._owner.take_in(self, word)
            if self.is_over:
                return
        if self._reader.error is not None:
            self._owner.drop(self, self._reader.error)

    def introduce(self, found: Hello | str) -> None:
        """Tell the part of this node that has asked for the link, if there is one, and only once."""
        introduced, self.introduced = self.introduced, None
        if introduced is not None:
            introduced(found)

    def backlog(self, unsent_bytes: int) -> None:
        """Learn how much output has not left this machine yet."""
        self.unsent_bytes = unsent_bytes

    def closed(self, reason: str) -> None:
        """The peer has closed the connection, or it broke."""
        self._owner.hung_up(self, reason)
