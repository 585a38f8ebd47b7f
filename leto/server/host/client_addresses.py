"""Where clients find the other nodes.

Responsible for the address that each peer has named. Where a peer does not know its host, the configuration
does.
"""

import attrs

from leto.raft.configuration import EMPTY_CONFIGURATION, Configuration
from leto.raft.types import NodeId
from leto.server.addresses import Address, parse_address
from leto.wire import Hello


class ClientAddresses:
    """The client address of every peer that has ever said hello."""

    def __init__(self) -> None:
        self.hellos: dict[NodeId, Hello] = {}  # the last one of each
        self._configuration = EMPTY_CONFIGURATION

    def set_configuration(self, configuration: Configuration) -> None:
        """Use the members' addresses in this configuration from now on."""
        self._configuration = configuration

    def on_hello(self, theirs: Hello) -> None:
        """Take in the client address of a peer."""
        before, address = self.hellos.get(theirs.node_id), parse_address(theirs.client_address)
        if before is not None and (address is None or not address.has_specific_host):
            # A node that was restarted after its removal does not know its own address.
            client, peer = before.client_address, before.peer_address
            theirs = attrs.evolve(theirs, client_address=client, peer_address=peer)
        self.hellos[theirs.node_id] = theirs

    def public_address(self, node_id: NodeId) -> str | None:
        """The address that clients of a peer use, if it is known."""
        hello = self.hellos.get(node_id)
        if hello is not None and parse_address(hello.announced) is not None:
            return hello.announced
        return self.internal_address(node_id)

    def internal_address(self, node_id: NodeId) -> str | None:
        """The address at which other nodes reach a peer's client port, if it is known.

        Usually the host is that of the peer's address in the configuration. The configuration is more reliable than
        the peer, which may have just joined and restarted, or whose machine may have a new address.
        """
        hello, member = self.hellos.get(node_id), self._configuration.member(node_id)
        said = parse_address(hello.client_address) if hello is not None else None
        if hello is None or said is None:
            return None
        peer = parse_address(hello.peer_address)
        is_beside = not said.has_specific_host or (peer is not None and said.host == peer.host)
        known = parse_address(member.address) if member is not None else None
        if is_beside and known is not None and known.has_specific_host:
            return str(Address(known.host, said.port))
        return str(said) if said.has_specific_host else None
