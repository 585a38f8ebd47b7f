"""A read-only view of a node that has booted: for the doors, and for the parts of the log."""

import attrs

from leto.raft.actions import RoleName
from leto.raft.status import Status
from leto.raft.types import Index
from leto.server.host.identity import NodeIdentity
from leto.server.host.links import Links
from leto.server.log.machine import LoggedMachine
from leto.server.log.members.cluster_mismatch import ClusterMismatch
from leto.server.log.members.own_membership import OwnMembership
from leto.server.log.storage import Storage
from leto.wire import NO_CLUSTER


@attrs.frozen(kw_only=True)
class ClusterView:
    """The parts that can be asked, and the questions that need several of them."""

    raft: Status
    identity: NodeIdentity
    own_membership: OwnMembership
    cluster_mismatch: ClusterMismatch
    storage: Storage
    links: Links
    boot_last_index: Index  # as this process found it

    @property
    def has_replayed_log(self) -> bool:
        """Whether the state machine has applied all entries that the log had when this process began.

        A node needs a leader for that. Until then, writes may be missing that were acknowledged to clients.
        """
        raft = self.raft
        # A leader may have cut entries off the log.
        return raft.last_applied >= min(self.boot_last_index, raft.last_log.index)

    @property
    def is_master(self) -> bool:
        """Whether clients and proxies that look for a master should write to this node."""
        return self.raft.role is RoleName.LEADER and self.identity.other_cluster_id == NO_CLUSTER

    @property
    def leader_name(self) -> str:
        """The leader's name; empty if none is known."""
        leader = self.raft.leader
        member = self.raft.configuration.member(leader) if leader is not None else None
        return member.name if member is not None else ""

    @property
    def leader_address(self) -> str | None:
        """The leader's address for clients, if a leader is known."""
        leader = self.raft.leader
        if leader == self.identity.node_id:
            return str(self.identity.announced_address) if self.is_master else None
        return self.links.client_addresses.public_address(leader) if leader is not None else None

    def members_below(self, level: int, *, unknown_level: int = 1) -> list[str]:
        """The names of the members that do not speak this command level, as far as is known.

        `unheard` is the level of members that this process has not heard yet.
        """
        configuration, us = self.raft.configuration, self.identity.node_id
        return self.links.peer_versions.members_below(level, configuration, us, unknown_level)

    @property
    def program_versions(self) -> dict[str, int | None]:
        """The version of the program of each other member, by name; None if the member was never heard."""
        return self.links.peer_versions.program_versions(
            self.raft.configuration, self.identity.node_id
        )

    def can_start_at_newest_level(self, machine: LoggedMachine) -> bool:
        """Whether a new log can begin with the newest command level.

        A cluster without data never has to go back to an earlier release.
        """
        below = self.links.peer_versions.members_below
        configuration, us = self.raft.configuration, self.identity.node_id
        is_new = machine.stamp_ms == 0 and self.has_replayed_log
        return (
            is_new
            and machine.supports_levels
            and not below(
                machine.newest_level, configuration, us, unknown_level=machine.newest_level
            )
        )

    def target_level(self, machine: LoggedMachine, needed: int) -> int:
        """The level to which the log changes when a command needs the level `needed`."""
        return machine.newest_level if self.can_start_at_newest_level(machine) else needed

    @property
    def all_support_forwarding(self) -> bool:
        """Whether every member, if it leads, takes writes from other nodes."""
        return self.links.peer_versions.all_support_forwarding(
            self.raft.configuration, self.identity.node_id
        )
