"""Protected mode: the rule by which every kind of node admits other machines, at both ports.

Another machine must prove something: a certificate, or else a password as a client and the secret
as a node. Only a loopback address counts as the node's own machine. `leto.server.clients.auth`
checks passwords, and `secret` checks the secret. This module decides what happens if there is none,
and words the remedies.

Invariants:
    1. In protected mode, another machine that has proved nothing gets no data. The exception is the
       port for peers while the secret is optional.
    2. A node does not start if this rule would cut it off from its cluster. It would otherwise take
       the other nodes for dead, and advise a forced recovery.
"""

from collections.abc import Sequence

from leto.server.addresses import is_loopback_address, parse_address
from leto.server.settings import InvalidSettings, Settings
from leto.server.wording import SERVER_WORDING
from leto.server.world import Port


class Protection:
    """The requirements of a node's ports for other machines.

    Attributes:
        certificate_ports: The ports that admit only those who present a certificate.
    """

    def __init__(self, settings: Settings, certificate_ports: tuple[Port, ...] = ()) -> None:
        self._settings = settings
        self._client_port = Port.PEER if settings.has_one_port else Port.CLIENT
        self.certificate_ports = certificate_ports

    # --- clients ---------------------------------------------------------------------------

    def admits_anonymous_client_at(self, address: str) -> bool:
        """Return whether a client at this address is served while there is no password."""
        return (
            not self._settings.protected_mode
            or self._client_port in self.certificate_ports
            or is_loopback_address(address)
        )

    @property
    def is_open_to_anonymous_clients(self) -> bool:
        """True if any machine is served without a certificate while there is no password."""
        return not (
            self._settings.protected_mode
            or self._client_port in self.certificate_ports
            or self._settings.listen_address.is_loopback
        )

    def describe_client_refusal(self, *, can_use_requirepass: bool) -> str:
        """Return why the clients of other machines are refused, and what to do.

        Args:
            can_use_requirepass: False if the log has changed a user, so that the flag is ignored.
        """
        settings = self._settings
        if settings.wording != SERVER_WORDING:  # an embedded node's password is its secret
            return self.node_refusal
        address, command = settings.listen_address, "send CONFIG SET requirepass PASSWORD"
        remedies = ["start every node with -requirepass PASSWORD"] if can_use_requirepass else []
        if not address.has_specific_host:
            remedies.append(f"on the node's machine, {command} to localhost:{address.port}")
        if not remedies:
            remedies.append(f"restart it with -protected-mode no, {command}, and remove that flag")
        return (
            f"{settings.name} has no password, so it serves only clients that connect through"
            f" loopback: {', or '.join(remedies)}. Nodes on several machines also need the same"
            f" -secret SECRET. {self._way_out}"
        )

    # --- nodes -----------------------------------------------------------------------------

    def admits_node_at(self, address: str) -> bool:
        """Return whether a link may lead to this address. Its handshake still checks the secret."""
        return not self._admits_only_local_nodes or is_loopback_address(address)

    @property
    def is_open_to_nodes(self) -> bool:
        """True if any machine can act as a node, without the secret or a certificate."""
        settings = self._settings
        if Port.PEER in self.certificate_ports or settings.peer_bind_address.is_loopback:
            return False
        return settings.secret_optional or not (settings.secret or settings.protected_mode)

    @property
    def node_refusal(self) -> str:
        """Why the nodes of other machines are refused, and what to do."""
        settings, wording = self._settings, self._settings.wording
        remedy = wording.secret_remedy
        if wording == SERVER_WORDING:
            remedy += " SECRET, and with -requirepass PASSWORD for clients"
        return (
            f"{settings.name} has no secret, so it works only with nodes of its own machine:"
            f" {remedy}. If the cluster is already running, also pass {wording.optional_secret}"
            f" until every node has the secret. {self._way_out}"
        )

    def check_addresses(self, member_addresses: Sequence[str] = ()) -> None:
        """Check that the node can work with the addresses in its settings, and with these members.

        Raises:
            InvalidSettings: One of them is on the network, but only local nodes are admitted.
        """
        settings = self._settings
        own_address = str(settings.advertised or settings.peer_bind_address)
        for text in (*settings.join_addresses, own_address, *member_addresses):
            address = parse_address(text)
            if address is not None and address.has_specific_host and not self.admits_node_at(text):
                raise InvalidSettings(f"{text} is on the network, but {self.node_refusal}")

    @property
    def _admits_only_local_nodes(self) -> bool:
        settings = self._settings
        if not settings.protected_mode or settings.secret_optional:
            return False
        return not settings.secret and Port.PEER not in self.certificate_ports

    @property
    def _way_out(self) -> str:
        return (
            "If everyone who can reach the nodes may read and change all data, pass only"
            f" {self._settings.wording.unprotected}"
        )
