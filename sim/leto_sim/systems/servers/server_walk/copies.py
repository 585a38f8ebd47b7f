"""Servers that an operator starts by mistake from a copy of a member's directory.

These runs follow the final checks, on a healthy cluster. The checkers do not observe the copy, so
the usual rules judge how the members react to it.

Invariants:
    1. A server with a member's name, or a damaged copy, never takes the place of a running member.
    2. A copy with a damaged snapshot never loads it.
    3. After RAFT RECOVER on a copy, the members keep serving if they have a quorum. Otherwise they
       exit, so that they cannot form a second cluster.
    4. A server whose directory was deleted accepts no write.
"""

from collections.abc import Sequence
from random import Random
from typing import Final

import attrs

from leto.resp import OK, Reply
from leto.server import Settings
from leto.server.log.repair.state import PARTIAL_RECORD_FILE, REPLACING_FILE
from leto.server.world import DiskSpaceMeasured, FilesDeleted
from leto.wal import Corrupt, Recovered, WriteAt, has_file, snapshot_name
from leto_sim.runs.cluster_walk import HEARTBEAT_US
from leto_sim.systems.servers.cluster import ServerMachine
from leto_sim.systems.servers.damage import NO_DAMAGE_RESTORED
from leto_sim.systems.servers.disk import SimulatedDirectory
from leto_sim.systems.servers.file_damage import (
    append_wrong_record,
    damage_a_file,
    flip_bit,
    recover_log,
)
from leto_sim.systems.servers.model.connection import ClientCall, Connection, Endpoint, words
from leto_sim.systems.servers.server_walk.operator import RecklessOperator
from leto_sim.systems.servers.system import ServerSystem
from leto_sim.world.result import PropertyViolated

COPY_NOT_ADMITTED: Final = "a server with a running member's name or data is not admitted"
EXCLUDED_DOES_NOT_VOTE: Final = "a node that a recovery has excluded elects no leader"
_CLIENT_PORT: Final = 5381
_PEER_PORT: Final = 15999
_ATTEMPT_COUNT: Final = 4
_STARTS_PER_ATTEMPT: Final = 2
_RUNNING_US: Final = 2 * HEARTBEAT_US
_SPLIT_BRAIN_US: Final = 10 * HEARTBEAT_US
_DAMAGES_MAX: Final = 6


class CopyMistakes:
    """The mistakes that an operator can make with a copy of a data directory."""

    def __init__(self, system: ServerSystem, operator: RecklessOperator, rng: Random) -> None:
        self._system, self._cluster = system, system.cluster
        self._operator, self._rng = operator, rng

    @property
    def _is_healthy(self) -> bool:
        machines = self._cluster.machines
        is_intact = all(machine.is_active and not machine.needs_repair for machine in machines)
        return is_intact and self._operator.is_idle and self._cluster.is_fully_formed

    def start_beside_leader(self) -> None:
        """Start servers with wrong directories and command lines, each a few times."""
        for _ in range(_ATTEMPT_COUNT):
            if not self._is_healthy:
                return
            assert self._cluster.leader is not None, "a healthy cluster has a leader"
            machine = self._cluster.machine_of(self._cluster.leader)
            directory, may_have_name = self._draw_directory(machine)
            for _ in range(_STARTS_PER_ATTEMPT):
                settings = self._draw_settings(machine, may_have_name=may_have_name)
                self._cluster.start_stray_server(machine, settings, directory)
                self._run_stray_server(machine, settings)
                self._cluster.end_stray_server(machine)

    def _draw_directory(self, machine: ServerMachine) -> tuple[SimulatedDirectory, bool]:
        """Return an empty directory or a copy, and whether it cannot start as the same node."""
        rng, directory = self._rng, machine.directory.copy()
        log = recover_log(directory)
        match rng.choice(("empty", "intact", "damaged", "damaged", "wrong record")):
            case "empty":
                return SimulatedDirectory(), True
            case "wrong record" if isinstance(log, Recovered):
                append_wrong_record(directory, log, rng)
            case "damaged":
                for _ in range(rng.randint(1, _DAMAGES_MAX)):
                    damage_a_file(directory, rng)
            case _:
                pass
        if name := rng.choice(("", "", "", PARTIAL_RECORD_FILE, REPLACING_FILE)):
            directory.perform(WriteAt(name, 0, rng.randbytes(8)))
        return directory, isinstance(recover_log(directory), Corrupt)

    def _draw_settings(self, machine: ServerMachine, *, may_have_name: bool) -> Settings:
        """Draw a command line with ports of its own, and the name of some member."""
        rng, cluster = self._rng, self._cluster
        settings, own_address = cluster.settings_of(machine), f"{machine.host}:{_CLIENT_PORT}"
        addresses = [member_machine.client_address for member_machine in cluster.machines]
        other_names = [name for name in self._system.node_names if name != machine.name]
        has_name = may_have_name and (not other_names or rng.randrange(4))
        join = rng.choice((None, own_address, *[rng.choice(addresses)] * 4))
        return attrs.evolve(
            settings,
            name=machine.name if has_name else rng.choice(other_names or ["copy"]),
            listen=own_address,
            peer_bind=f"{machine.host}:{_PEER_PORT}",
            join=join if has_name or other_names else None,
            repairs=bool(rng.randrange(5)),
            secret=rng.choice((*[settings.secret] * 5, "another secret")),
            requirepass=rng.choice(("", "password")),
        )

    def _run_stray_server(self, machine: ServerMachine, settings: Settings) -> None:
        """Run until the server exits, or for a while. It must not have become a member."""
        process, scheduler = machine.stray_process, self._cluster.scheduler
        assert process is not None, "the server has been started"
        until = scheduler.now + _RUNNING_US
        self._system.run_until(
            lambda: process.has_ended or scheduler.now >= until, "time stands still"
        )
        if not process.has_ended:
            self._operator.send(Endpoint(settings.name, settings.listen), "INFO", "SET key value")
            self._system.run_for(HEARTBEAT_US // 2)
        committed = self._cluster.checker_set.configurations.last_committed()
        assert committed is not None, "the cluster has formed"
        member_ids = {member.node_id for member in committed.members}
        if member_ids != {member_machine.node_id for member_machine in self._cluster.machines}:
            explanation = f"a second {settings.name} has changed the members to {committed}"
            raise PropertyViolated(COPY_NOT_ADMITTED, explanation)

    def replace_follower(self) -> None:
        """Kill a follower, and run other servers in its place. The last causes a split brain."""
        cluster = self._cluster
        followers = [machine for machine in cluster.machines if not machine.is_leader]
        if not (self._is_healthy and followers and self._operator.may_lose_disk(followers[0])):
            return
        machine = self._rng.choice(followers)
        self._execute(machine, "SNAPSHOT")
        if machine.is_leader or not self._operator.may_lose_disk(machine):
            return
        self._keep_down(machine)
        self._run_empty_server(machine)
        others = [other for other in cluster.machines if other is not machine]
        links = [(machine.host, other.host) for other in others]
        links += [(target, source) for source, target in links]
        cluster.network.cut(links)
        self._run_with_damaged_snapshot(machine)
        directory = machine.directory.copy()
        cluster.start_stray_server(machine, cluster.settings_of(machine), directory)
        if self._force_recovery(machine, others):
            cluster.network.restore(links)
            self._system.run_for(_SPLIT_BRAIN_US)
            self._await_write(others)
            if self._rng.randrange(2):
                self._delete_directory(machine, directory)
                self._await_write(others)
            else:
                self._restart_excluded_member(machine, others)

    def _keep_down(self, machine: ServerMachine) -> None:
        """Kill a server. The restart that an earlier fault may have scheduled is ignored."""
        self._cluster.kill(machine)
        machine.is_gone = True

    def _execute(self, machine: ServerMachine, command: str) -> Reply | None:
        """Send a command once, and wait for its reply. Return None if the connection ends first."""
        replies: list[Reply] = []
        connection = Connection(self._cluster, machine)
        connection.queue(ClientCall([words(command)], replies.extend))
        connection.flush()
        self._system.run_until(lambda: not connection.pending_count, f"no reply to {command}")
        connection.close()
        return replies[0] if replies else None

    def _await_write(self, machines: Sequence[ServerMachine]) -> None:
        self._system.execute((b"DEL", b"key"), [machine.client_address for machine in machines])

    def _run_empty_server(self, machine: ServerMachine) -> None:
        """Run a server with a new name at a member's address, with or without -join."""
        cluster = self._cluster
        join = self._rng.choice((None, ",".join(cluster.addresses)))
        own_address = f"{machine.host}:{_CLIENT_PORT}"
        settings = attrs.evolve(
            cluster.settings_of(machine), name="stray", listen=own_address, join=join
        )
        cluster.start_stray_server(machine, settings)
        self._system.run_for(_RUNNING_US)
        self._run_stray_server(machine, settings)
        cluster.end_stray_server(machine)

    def _run_with_damaged_snapshot(self, machine: ServerMachine) -> None:
        """Start a copy whose snapshot is damaged. It must exit without having applied anything."""
        cluster, rng = self._cluster, self._rng
        log = recover_log(directory := machine.directory.copy())
        snapshot = log.head.snapshot if isinstance(log, Recovered) and log.head else None
        if snapshot is None or not has_file(snapshot):
            return
        content = directory.read(name := snapshot_name(snapshot.last_included))
        intact = content[: rng.choice((len(content), 1 + rng.randrange(len(content))))]
        damaged = rng.choice((intact, rng.randbytes(len(intact))))
        directory.perform(WriteAt(name, 0, flip_bit(intact, rng) if damaged == intact else damaged))
        settings = attrs.evolve(cluster.settings_of(machine), repairs=bool(rng.randrange(2)))
        server = cluster.start_stray_server(machine, settings, directory)

        def has_exited() -> bool:
            if (raft := server.status.raft) is not None and raft.last_applied:
                raise PropertyViolated(NO_DAMAGE_RESTORED, f"a copy has loaded the damaged {name}")
            return machine.stray_process is None or machine.stray_process.has_ended

        self._system.run_until(has_exited, "a server with a damaged snapshot does not exit")

    def _force_recovery(self, machine: ServerMachine, lost: Sequence[ServerMachine]) -> bool:
        """Send RAFT RECOVER to the server on `machine`, and return whether that has succeeded."""
        self._system.run_for(_RUNNING_US)
        command = f"RAFT RECOVER LOST {' '.join(each.name for each in lost)}"
        return self._execute(machine, command) == OK

    def _delete_directory(self, machine: ServerMachine, directory: SimulatedDirectory) -> None:
        """End the split brain: delete the copy's directory, and only then stop its server."""
        process = machine.stray_process
        assert process is not None, "the copy has been started"
        names = [file.name for file in directory.listing()]
        self._rng.shuffle(names)
        for name in names[1:]:  # the server notices that one file after the other disappears
            process.deliver(FilesDeleted((name,)))
        process.deliver(FilesDeleted(tuple(names[:1]), is_directory_deleted=True))
        process.deliver(DiskSpaceMeasured(0))
        self._system.run_for(HEARTBEAT_US)
        self._operator.send_expecting_rejection(machine, "SET key value")
        self._execute(machine, "INFO everything")
        self._cluster.end_stray_server(machine)
        self._system.run_for(_SPLIT_BRAIN_US)

    def _restart_excluded_member(
        self, copy_machine: ServerMachine, members: Sequence[ServerMachine]
    ) -> None:
        """End the split brain: stop the members. One of them is then started again by mistake."""
        cluster = self._cluster
        cluster.on_stop = lambda _machine, _stop: None  # the operator would report the exit
        cluster.kill(members[0])
        for machine in members[1:]:
            self._keep_down(machine)
        for _ in range(_STARTS_PER_ATTEMPT):
            cluster.start(members[0])
            self._system.run_until(lambda: not members[0].process, "an excluded node does not exit")
        # It must remember its exclusion when the copy is gone, and the next member returns too.
        cluster.end_stray_server(copy_machine)
        members[1].is_gone = False
        for machine in members[:2]:
            cluster.start(machine)
        self._system.run_for(_SPLIT_BRAIN_US)
        for leader in self._system.leaders():
            explanation = f"{leader.name} is elected, although {members[0].name} was excluded"
            raise PropertyViolated(EXCLUDED_DOES_NOT_VOTE, explanation, node=leader.name)
