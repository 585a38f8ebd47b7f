"""A link: one connection between this node and a peer.

A link decodes incoming messages, and buffers outgoing bytes until the next flush.
`leto.server.host.links` handles the messages and decides when to close the link.
"""

from collections.abc import Callable
from typing import Final, Protocol

from leto.raft.types import NodeId
from leto.ropes import Body
from leto.server.addresses import Address, parse_address
from leto.server.host.connection_table import Endpoint
from leto.server.host.secret import LinkHandshake
from leto.server.host.turn import Turn
from leto.server.world import ConnectionId
from leto.wire import LONG_STRING_OFFSETS, FrameReader, Hello, PeerMessage, Unreadable, decode

HANDSHAKE_BYTES_MAX: Final = 64 << 10
"""How much a peer may send until it is authenticated. Decoding a large frame takes seconds."""

type HandshakeCallback = Callable[[Hello | str], None]
"""A callback that receives the `Hello` of the dialled node, or an error message."""


class LinkOwner(Protocol):
    """The manager of all links, which handles their messages and failures."""

    turn: Turn

    def on_message(self, link: Link, message: PeerMessage) -> None:
        """Handle a message received on a link."""
        ...

    def drop(self, link: Link, reason: str) -> None:
        """Close a link from this side."""
        ...

    def on_link_closed(self, link: Link, reason: str) -> None:
        """Handle a link that the peer has closed or that has broken."""
        ...


class Link(Endpoint):
    """One inbound or outbound connection to a peer."""

    def __init__(
        self,
        owner: LinkOwner,
        connection: ConnectionId,
        remote_address: str,
        *,
        is_outbound: bool,
    ) -> None:
        """Wrap an open connection whose handshake has not started yet."""
        self.connection = connection
        self.remote_address = remote_address
        self.is_outbound = is_outbound
        self.local_address = ""  # `Links` sets it on inbound links
        # `Links` sets the next four attributes on outbound links.
        self.resolved_address = remote_address  # numeric; `remote_address` may be a host name
        self.expected_node_id: NodeId | None = None
        self.is_hinted = False  # another member has seen a member at this address
        self.on_handshake: HandshakeCallback | None = None
        # The peer's `Hello`. It is set when the handshake succeeds, which means that the link is
        # up.
        self.hello: Hello | None = None
        self.handshake: LinkHandshake | None = None  # the handshake in progress; set by `Links`
        self.is_authenticated = False  # set by `Links` when the peer has proved the secret, if any
        self._handshake_bytes_left = HANDSHAKE_BYTES_MAX
        self.last_seen_at = owner.turn.now
        self.is_closed = False  # set by `Links` when this node closes the link
        self.unsent_bytes = 0
        self.outgoing: list[Body] = []
        self._owner = owner
        self._reader = FrameReader(long_at=LONG_STRING_OFFSETS)

    def on_data(self, data: bytes) -> None:
        """Decode received bytes and pass each message to the owner; drop the link on bad data."""
        self.last_seen_at = self._owner.turn.now
        if self.is_authenticated:
            self._handle_frames(data)
        else:
            self._handle_handshake_frames(data)

    def _handle_handshake_frames(self, data: bytes) -> None:
        """Handle the bytes that a handshake may take, and the rest only if it ends within them."""
        allowed, rest = data[: self._handshake_bytes_left], data[self._handshake_bytes_left :]
        self._handshake_bytes_left -= len(allowed)
        self._handle_frames(allowed)
        if self.is_closed or not rest:
            return
        if self.is_authenticated:
            self._handle_frames(rest)
        else:
            self._owner.drop(self, f"its handshake exceeds {HANDSHAKE_BYTES_MAX} bytes")

    def _handle_frames(self, data: bytes) -> None:
        for frame in self._reader.feed(data):
            message = decode(frame)
            if isinstance(message, Unreadable):
                self._owner.drop(self, message.reason)
                return
            if message is not None:
                self._owner.on_message(self, message)
            if self.is_closed:
                return
        if self._reader.error is not None:
            self._owner.drop(self, self._reader.error)

    def peer_address(self, hello: Hello) -> str:
        """Return the address of the peer that has sent `hello`, or an empty string if unknown.

        For an inbound link, this combines the remote host with the port that the peer reported.
        """
        if self.is_outbound:
            return self.resolved_address
        remote, reported = parse_address(self.resolved_address), parse_address(hello.peer_address)
        return (
            "" if remote is None or reported is None else str(Address(remote.host, reported.port))
        )

    def report_handshake(self, result: Hello | str) -> None:
        """Call the `on_handshake` callback, at most once, with the peer's `Hello` or an error."""
        callback, self.on_handshake = self.on_handshake, None
        if callback is not None:
            callback(result)

    def on_backlog(self, unsent_bytes: int) -> None:
        """Record how many output bytes are still in the send buffer."""
        self.unsent_bytes = unsent_bytes

    def on_closed(self, reason: str) -> None:
        """Notify the owner that the peer has closed the connection or that it has broken."""
        self._owner.on_link_closed(self, reason)
