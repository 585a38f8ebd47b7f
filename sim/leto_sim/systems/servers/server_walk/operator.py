"""A simulated administrator who sends any administrative command at any time, to any node."""

from collections.abc import Callable, Sequence
from random import Random
from typing import Final

from leto.raft.configuration import MemberRole
from leto.resp import ErrorReply, Reply
from leto.server.world import Stop
from leto_sim.systems.servers.cluster import ServerCluster, ServerMachine, leader_among
from leto_sim.systems.servers.model.connection import ClientCall, Connection, ServerEndpoint, words
from leto_sim.systems.servers.operator import (
    DAMAGED_MESSAGE,
    NO_UNEXPECTED_EXIT,
    REMOVED_MESSAGE,
    ServerOperator,
)
from leto_sim.systems.servers.sharding.cluster import ShardedCluster
from leto_sim.world.exemptions import Exemption
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import SECOND

MISTAKES_REJECTED: Final = "an administrative command with a wrong argument is rejected"
_VOTERS_TO_LOSE_ONE: Final = 3
_REMOVAL_CHECK_INTERVAL_US: Final = 10 * SECOND
# `name`, `host` and `peer_address` are those of an existing machine. Nothing listens on port 1.
_MISTAKES: Final = (
    *("JOIN {peer_address} nobody", "JOIN {host}:1 {name}", "JOIN {host} {name}"),
    *("JOIN 127.0.0.1:1 {name}", "LEAVE nobody", "RAFT ROLE nobody VOTER", "RAFT TRANSFER nobody"),
    *("RAFT RECOVER LOST nobody", "RAFT REPLACE 1 2", "RAFT FOUND WITHOUT {host}:1"),
)


class RecklessOperator(ServerOperator):
    """An operator who waits for nothing. A node that has been removed joins again, empty.

    The inherited methods that destroy data rely on a quorum that stays intact. A walk that also
    uses `remove` and changes of roles must see to that.
    """

    def __init__(self, cluster: ServerCluster) -> None:
        super().__init__(cluster)
        self._connections: list[Connection] = []
        self._leave_requested: set[str] = set()
        self._moved_address = ""  # a node's new peer address, until the cluster has committed it

    @property
    def is_moving_host(self) -> bool:
        """True if a node has moved to a new host, and the cluster has not committed that yet."""
        if self._moved_address:
            committed = self._cluster.checker_set.configurations.last_committed()
            assert committed is not None, "only a member of a formed cluster moves"
            if any(member.address == self._moved_address for member in committed.members):
                self._moved_address = ""
        return bool(self._moved_address)

    @property
    def has_no_pending_change(self) -> bool:
        """True if no command of the operator awaits its reply. Also drops finished connections."""
        self._connections = [
            connection for connection in self._connections if connection.pending_count
        ]
        return super().has_no_pending_change and not (self._connections or self.is_moving_host)

    @property
    def is_idle(self) -> bool:
        """True if the committed membership is stable, and consists of exactly the simulated hosts.

        The leader must be ready, no change may be pending, no member may still be joining, and each
        member's address must have its host's current port.
        """
        leader = self._cluster.leader
        if leader is None or not leader.status.is_ready or not self.has_no_pending_change:
            return False
        committed = leader.status.committed_configuration
        members = {
            (member.node_id, member.address.rpartition(":")[2])
            for member in committed.members
            if member.role is not MemberRole.JOINING
        }
        expected_members = {
            (machine.node_id, str(machine.peer_port)) for machine in self._cluster.machines
        }
        is_stable = committed == leader.status.configuration and not committed.is_joint
        return is_stable and members == expected_members

    def send(
        self,
        machine: ServerEndpoint,
        *commands: str,
        on_replies: Callable[[Sequence[Reply]], None] = lambda _: None,
    ) -> None:
        """Send commands once, on a new connection; pass all their replies to `on_replies`."""
        self._cluster.log_event(f"to {machine.name}: {'; '.join(commands)}")
        connection = Connection(self._cluster, machine)

        def finish(replies: Sequence[Reply]) -> None:
            """Close the connection, and pass the replies on."""
            connection.close()
            on_replies(replies)

        connection.queue(ClientCall([words(command) for command in commands], finish))
        connection.flush()
        self._connections.append(connection)

    def send_mistake(self, rng: Random, via: ServerMachine, subject: ServerMachine) -> None:
        """Send `via` a command with a wrong argument, and fail the run unless it is rejected."""
        command = rng.choice(_MISTAKES).format(
            name=subject.name, host=subject.host, peer_address=subject.peer_address
        )
        self.send_expecting_rejection(via, command)

    def send_expecting_rejection(self, via: ServerMachine, command: str) -> None:
        """Send a command to the server `via`, and fail the run unless it is rejected."""

        def check_rejected(replies: Sequence[Reply]) -> None:
            if not isinstance(replies[0], ErrorReply):
                explanation = f"{via.name} answers {command} with {replies[0]!r}"
                raise PropertyViolated(MISTAKES_REJECTED, explanation, node=via.name)

        self.send(via, command, on_replies=check_rejected)

    def move_to_new_host(self, machine: ServerMachine) -> None:
        """Restart a server at a new IP address, which the other nodes must find out by themselves.

        Do nothing unless all nodes are running with intact disks and know each other's addresses.
        """
        cluster, configuration = self._cluster, self.stable_configuration
        are_all_informed = all(
            member_machine.has_started
            and not member_machine.needs_repair
            and member_machine.process_and_incarnation[1].status.configuration == configuration
            for member_machine in cluster.machines
        )
        if are_all_informed and len(cluster.machines) > 1:
            cluster.kill(machine)
            cluster.change_host(machine)
            self._moved_address = machine.peer_address
            cluster.start(machine)

    def remove(self, machine: ServerMachine, via: ServerMachine) -> None:
        """Send LEAVE to the server `via` to remove `machine`, and expect that machine to exit."""
        if machine.name not in self._leave_requested:
            self._leave_requested.add(machine.name)
            self._watch_removal(machine)
        self.send(via, f"LEAVE {machine.name}")

    def _watch_removal(self, machine: ServerMachine) -> None:
        """Replace a removed server that cannot learn of its removal, now or at a later check.

        A node accepts a removal notice only from a leader that is in its own configuration. One
        that the leader is admitting again is not removed, even if that is not committed yet.
        """
        if machine.has_started and machine.process_and_incarnation[1].status.was_admitted:
            self._stop_awaiting_rejection(machine)
        cluster, leader = self._cluster, leader_among(self._cluster.shard_mates(machine))
        if leader is not None and leader.status.is_ready and machine.has_started:
            status = machine.process_and_incarnation[1].status
            if (
                status.was_admitted
                and leader.status.committed_configuration.member(status.node_id) is None
                and leader.status.configuration.member(status.node_id) is None
                and status.configuration.member(leader.status.node_id) is None
            ):
                cluster.journal.count_exemption(Exemption.REMOVAL_NOT_NOTICED)
                cluster.kill(machine)
                self._rejoin_empty(machine)
        cluster.scheduler.after(_REMOVAL_CHECK_INTERVAL_US, lambda: self._watch_removal(machine))

    def _on_stop(self, machine: ServerMachine, stop: Stop) -> None:
        """Handle a server's exit. If it was removed on request, wipe it and let it join again.

        Fail the run if it exits as removed while it is still a committed member.
        """
        is_removed = REMOVED_MESSAGE in stop.message and DAMAGED_MESSAGE not in stop.message
        if machine.name not in self._leave_requested or not is_removed:
            super()._on_stop(machine, stop)
            return
        cluster = self._cluster
        committed_configuration = cluster.checkers_of(machine).configurations.last_committed()
        if (
            committed_configuration
            and machine.node_id
            and committed_configuration.member(machine.node_id)
        ):
            explanation = f"{machine.name} exits although it is still a member: {stop.message}"
            raise PropertyViolated(NO_UNEXPECTED_EXIT, explanation, node=machine.name)
        self._stop_awaiting_rejection(machine)
        self._rejoin_empty(machine)

    def _stop_awaiting_rejection(self, machine: ServerMachine) -> None:
        """End the replacement of a lost disk, if one is pending: the new node has been admitted.

        The careful operator removes the old member when the new node is rejected. If the LEAVE of
        `remove` takes effect first, that rejection never comes.
        """
        if machine.awaits_old_member_removal:
            machine.awaits_old_member_removal = False
            if super().is_removing(machine):
                self._removal = None

    def _rejoin_empty(self, machine: ServerMachine) -> None:
        """Wipe a stopped machine, and let it join through all the others of its shard."""
        if super().is_removing(machine):
            return  # the careful operator's removal would wipe it once more, after it has joined
        cluster = self._cluster
        join_addresses = [
            peer_machine.client_address
            for peer_machine in cluster.shard_mates(machine)
            if peer_machine is not machine
        ]
        cluster.wipe(machine, ",".join(join_addresses))
        cluster.start(machine)


class ShardOperator(RecklessOperator):
    """The operator of a cluster that splits, who judges the safety of a fault by its shard."""

    _cluster: ShardedCluster

    def may_lose_disk(self, machine: ServerMachine) -> bool:
        """Return whether the machine is one of three intact voters that no split will separate."""
        cluster, shard = self._cluster, self._cluster.shard_of(machine)
        leader = cluster.leader_of(shard)
        if leader is None or not leader.status.is_ready or not self.has_no_pending_change:
            return False
        status = leader.status
        staying = [
            mate
            for mate in cluster.machines_of(shard)
            if shard is not cluster.first_shard or mate not in cluster.extra_machines
        ]
        return (
            machine in staying
            and len(staying) >= _VOTERS_TO_LOSE_ONE
            and status.configuration == status.committed_configuration
            and all(
                mate.node_id
                and status.configuration.is_voter(mate.node_id)
                and not mate.needs_repair
                for mate in staying
            )
        )

    def is_removing(self, machine: ServerMachine) -> bool:
        return machine.name in self._leave_requested or super().is_removing(machine)

    def may_damage(self, machine: ServerMachine) -> bool:
        return self.may_lose_disk(machine)
