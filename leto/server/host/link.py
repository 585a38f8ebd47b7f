"""One connection to or from a peer.

Responsible for decoding the words that arrive, and for collecting the bytes that the next `flush` transmits.
`leto.server.host.links` decides what follows from a word, and when a link ends.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol, TypeAlias

from leto.server.host.connection_table import Endpoint
from leto.wire import LONG_STRING_OFFSETS, FrameReader, Hello, PeerMessage, Unreadable, decode

if TYPE_CHECKING:
    from leto.raft.types import NodeId
    from leto.ropes import Body
    from leto.server.host.secret import LinkHandshake
    from leto.server.host.turn import Turn
    from leto.server.world import ConnectionId

HandshakeCallback: TypeAlias = Callable[[Hello | str], None]
"""Called with the Hello of the node that answered at an address, or with the reason why there is none."""


class LinkOwner(Protocol):
    """Has all links, and acts on the words that arrive on them."""

    turn: Turn

    def on_message(self, link: Link, word: PeerMessage) -> None:
        """Act on a word of a peer."""
        ...

    def drop(self, link: Link, reason: str) -> None:
        """Close a link, for this reason."""
        ...

    def on_link_closed(self, link: Link, reason: str) -> None:
        """The other side has closed the link, or it broke."""
        ...


class Link(Endpoint):
    """One connection, dialled by this node or by the peer."""

    def __init__(
        self,
        owner: LinkOwner,
        connection: ConnectionId,
        remote_address: str,
        *,
        is_outbound: bool,
    ) -> None:
        self.connection = connection
        self.remote_address = remote_address
        self.is_outbound = is_outbound
        # The next three are written by `Links` when it has dialled.
        self.resolved_address = remote_address  # as a number, where `remote_address` may be a name
        self.expected_node_id: NodeId | None = None
        self.on_handshake: HandshakeCallback | None = None
        # The peer's handshake, once this node has accepted it: then the link is up.
        self.hello: Hello | None = None
        self.handshake: LinkHandshake | None = None  # the handshake, until then; written by `Links`
        self.last_seen_at = owner.turn.now
        self.is_closed = False  # closed by this node; written by `Links`
        self.unsent_bytes = 0
        self.outgoing: list[Body] = []
        self._owner = owner
        self._reader = FrameReader(long_at=LONG_STRING_OFFSETS)

    def on_data(self, data: bytes) -> None:
        """Take in the next bytes."""
        self.last_seen_at = self._owner.turn.now
        for frame in self._reader.feed(data):
            word = decode(frame)
            if isinstance(word, Unreadable):
                self._owner.drop(self, word.reason)
                return
            if word is not None:
                self._owner.on_message(self, word)
            if self.is_closed:
                return
        if self._reader.error is not None:
            self._owner.drop(self, self._reader.error)

    def report_handshake(self, found: Hello | str) -> None:
        """Tell the part of this node that has asked for the link, if there is one, and only once."""
        introduced, self.on_handshake = self.on_handshake, None
        if introduced is not None:
            introduced(found)

    def on_backlog(self, unsent_bytes: int) -> None:
        """Learn how much output has not left this machine yet."""
        self.unsent_bytes = unsent_bytes

    def on_closed(self, reason: str) -> None:
        """The peer has closed the connection, or it broke."""
        self._owner.on_link_closed(self, reason)
