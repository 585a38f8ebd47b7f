"""The id and name of this node, and how others reach it.

Responsible for the contents of this node's `Hello`, and for the advertised host: that of `-advertise`; else that
of `-raftbind`; else the address of this machine that a connection has shown. Until a host is known, no
peer can dial this node.
"""

import attrs

from leto.control_commands import COMMAND_LEVEL
from leto.raft.types import NodeId
from leto.server.addresses import Address, parse_address
from leto.server.settings import Settings
from leto.wire import NO_CLUSTER, ClusterId, Hello


@attrs.define
class NodeIdentity:
    """The identity of this node.

    `cluster_id` is written by boot, by joining and by a division, `observed_host` by `learn_host`,
    `other_cluster_id` by `leto.server.log.members.cluster_mismatch`, the last two fields by `leto.server.sharding`.
    """

    settings: Settings
    node_id: NodeId
    incarnation: int
    cluster_id: ClusterId = NO_CLUSTER
    observed_host: str = ""
    other_cluster_id: ClusterId = (
        NO_CLUSTER  # another cluster, whose nodes take this node for their member
    )
    known_shard_ids: tuple[int, ...] = ()  # the clusters that share the keys; may include this one
    has_unapplied_split: bool = (
        False  # its log has a division, which this process has not applied yet
    )

    def learn_host(self, text: str, *, is_certain: bool = False) -> None:
        """Take in an address at which other nodes may reach this machine; `is_certain`: one of them has."""
        address = parse_address(text)
        if (
            address is not None
            and address.has_specific_host
            and (is_certain or not self.observed_host)
        ):
            self.observed_host = address.host

    @property
    def peer_address(self) -> Address:
        """The address that peers dial; its host is empty until one is known."""
        bound = self.settings.peer_bind_address
        reachable = bound if bound.has_specific_host else Address(self.observed_host, bound.port)
        return self.settings.advertised or reachable

    @property
    def has_configured_host(self) -> bool:
        """Whether the operator has said where peers find this node."""
        settings = self.settings
        return settings.advertised is not None or settings.peer_bind_address.has_specific_host

    @property
    def announced_address(self) -> Address:
        """The address that clients are told to use."""
        return self.settings.announced or self.client_address

    @property
    def client_address(self) -> Address:
        """The address of the client port on this machine, as other nodes use it.

        With a translation of addresses between them, clients need another one: `announced_address`.
        """
        listen = self.settings.listen_address
        if listen.has_specific_host:
            return listen
        return Address(
            self.peer_address.host if self.peer_address.has_specific_host else "", listen.port
        )

    def build_hello(self, *, blank: bool) -> Hello:
        """The first word on a link to a peer."""
        return Hello(
            cluster_id=self.cluster_id,
            node_id=self.node_id,
            name=self.settings.name,
            incarnation=self.incarnation,
            peer_address=str(self.peer_address),
            client_address=str(self.client_address),
            announced=str(self.settings.announced or ""),
            blank=blank,
            command_level=COMMAND_LEVEL,
            program_version=self.settings.program_version,
        )
