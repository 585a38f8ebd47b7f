"""The addresses at which the other nodes accept clients.

Each peer reports its client address in its `Hello` handshake message. If the peer does not know its
own host, the host comes from the Raft configuration.
"""

import attrs

from leto.raft.configuration import EMPTY_CONFIGURATION, Configuration
from leto.raft.types import NodeId
from leto.server.addresses import Address, parse_address
from leto.wire import Hello


class ClientAddresses:
    """The client address of each peer that has completed a handshake with this process."""

    def __init__(self) -> None:
        self.hellos: dict[NodeId, Hello] = {}  # the latest Hello of each peer
        self._configuration = EMPTY_CONFIGURATION

    def set_configuration(self, configuration: Configuration) -> None:
        """Store the Raft configuration, from which the members' hosts are taken."""
        self._configuration = configuration

    def on_hello(self, hello: Hello) -> None:
        """Store a peer's `Hello`, but keep its previous addresses if the new one has no host."""
        previous, address = self.hellos.get(hello.node_id), parse_address(hello.client_address)
        if previous is not None and (address is None or not address.has_specific_host):
            # A node that restarts after its removal does not know its own address.
            client, peer = previous.client_address, previous.peer_address
            hello = attrs.evolve(hello, client_address=client, peer_address=peer)
        self.hellos[hello.node_id] = hello

    def public_address(self, node_id: NodeId) -> str | None:
        """Return the address that clients should use for a peer, or None if it is unknown.

        That is the address in the peer's -announce flag (`Hello.announced`) if it has one, and
        otherwise the address at which nodes reach its client port.
        """
        hello = self.hellos.get(node_id)
        if hello is not None and parse_address(hello.announced) is not None:
            return hello.announced
        return self.internal_address(node_id)

    def internal_address(self, node_id: NodeId) -> str | None:
        """Return the address at which nodes can reach a peer's client port, or None if unknown.

        The port is the one that the peer reported in its `Hello`. If the peer reported no specific
        host, or the same host as for its peer port, the host comes from the Raft configuration.
        That is more reliable than the report: the peer may have restarted just after joining, or
        its host may have a new IP address.
        """
        hello, member = self.hellos.get(node_id), self._configuration.member(node_id)
        reported = parse_address(hello.client_address) if hello is not None else None
        if hello is None or reported is None:
            return None
        peer_address = parse_address(hello.peer_address)
        uses_host_of_peer_port = not reported.has_specific_host or (
            peer_address is not None and reported.host == peer_address.host
        )
        configured = parse_address(member.address) if member is not None else None
        if uses_host_of_peer_port and configured is not None and configured.has_specific_host:
            return str(Address(configured.host, reported.port))
        return str(reported) if reported.has_specific_host else None
