"""The operator of whole servers: it does what their documentation says, by their own commands.

A server that has ended its process is started again. A machine whose disk is lost comes back
empty under its old name, must be refused, and is admitted once LEAVE has removed the old member.
A lost quorum is recovered from as in docs/how-to/operate.md: every survivor is asked for `INFO
raft`, one is told `RAFT RECOVER LOST` with the names of the others (`leto_sim.nemesis.operator`
decides which), and when the cluster goes on the lost machines come back empty, and join.
"""

from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Final

import attrs

from leto.control_commands import COMMAND_LEVEL
from leto.raft.configuration import Configuration
from leto.raft.events import ConfigurationForced
from leto.raft.types import EntryId, Index, Micros, NodeId, RequestId
from leto.resp import OK, ErrorReply, Reply
from leto.server.world import Stop
from leto_sim.checkers.coverage import CoveragePoint
from leto_sim.faults import DiskDamage
from leto_sim.nemesis.operator import MachineState, Operator, Survivor
from leto_sim.result import PropertyViolated
from leto_sim.server_level.cluster import ServerCluster, ServerMachine
from leto_sim.server_level.disk import inject_damage
from leto_sim.server_level.redis_client import ClientBehaviour, ClientRequest, request_outcome_of
from leto_sim.server_level.reply_checker import RequestOutcome
from leto_sim.world.randomness import stream
from leto_sim.world.time import MS

NO_UNEXPECTED_EXIT: Final = "a server stops only for a reason"
RECOVERY_REMOVES_LOST: Final = "a recovery that is answered with OK has removed the lost members"
RESTART_US: Final = 300 * MS  # on average
_ROUND_US: Final = 100 * MS
_DOWNTIME_MAX_US: Final = 5_000 * MS
_REMOVAL_GRACE_US: Final = 1_000 * MS  # a server that was removed, if it has not ended by then
_NEW_ADDRESS_SHARE: Final = 0.5  # of the machines whose disk is lost
REMOVED_MESSAGE: Final = "move its data directory away"
_TOO_OLD_MESSAGE: Final = "upgrade it first"
_NAME_TAKEN_MESSAGE: Final = "belongs to a member with other data"
_DAMAGED_MESSAGE: Final = "the data directory is damaged"
_BEHAVIOUR: Final = ClientBehaviour(think_us=50 * MS, retry_us=100 * MS)


@attrs.define(eq=False)
class _PendingRemoval:
    machine: ServerMachine
    disconnect: Callable[[], None] = lambda: None  # ends the asking for it to leave


class ServerOperator(Operator[ServerMachine]):
    def __init__(self, cluster: ServerCluster) -> None:
        super().__init__(cluster, round_us=_ROUND_US)
        self.on_forced: Callable[[Index], None] = lambda _: None  # told the last agreed entry
        self._cluster = cluster
        self._rng = stream(cluster.scenario.seed, "operator")
        self._removal: _PendingRemoval | None = None  # one at a time
        self._pending_moves = (
            0  # of how many servers the others are still to be told where they are
        )
        self._request_count = 0
        self._survivors: dict[str, Survivor] = {}  # that have answered
        # How to hang up on servers that are asked how they stand, or told to go on, by name.
        self._recovery_requests: dict[str, Callable[[], None]] = {}
        cluster.on_stop = self._on_stop

    @property
    def is_idle(self) -> bool:
        return self.has_no_pending_change and self._cluster.is_fully_formed

    @property
    def has_no_pending_change(self) -> bool:
        return not (self._pending_moves or self.is_recovering or self._removal)

    @property
    def is_recovering(self) -> bool:
        """Also while a machine that was given up is not back."""
        is_gone = any(machine.is_gone for machine in self._cluster.machines)
        return self.has_lost_quorum or is_gone or bool(self._recovery_requests)

    @property
    def stable_configuration(self) -> Configuration | None:
        leader = self._cluster.leader
        return None if leader is None or not self.is_idle else leader.status.configuration

    def machine_state(self, machine: ServerMachine) -> MachineState:
        process, life = machine.process, machine.incarnation
        own = None if life is None else life.user_machine
        return MachineState(
            name=machine.name,
            node_id=machine.node_id,
            durable_state=machine.disk.durable_state,
            node=life if life is not None and life.has_started else None,
            is_up=process is not None,
            is_paused=process is not None and process.processor.is_paused,
            is_damaged=machine.is_damaged,
            incarnation_count=machine.incarnation_count,
            machine=None if own is None else own.machine,
        )

    def machine_states(self) -> Sequence[MachineState]:
        return [
            self.machine_state(machine) for machine in self._cluster.machines if not machine.is_gone
        ]

    def may_lose(self, machine: ServerMachine) -> bool:
        """One at a time."""
        others = [other for other in self._cluster.machines if other is not machine]
        return super().may_lose(machine) and not any(other.is_damaged for other in others)

    # --- commands -------------------------------------------------------------------------

    def send_command(
        self,
        addresses: Sequence[str],
        words: Sequence[bytes],
        is_settled: Callable[[Reply], bool],
        transform: Callable[[Reply], None],
        manners: ClientBehaviour = _BEHAVIOUR,
    ) -> Callable[[], None]:
        """Asks until there is an answer that settles it; what it returns hangs up before."""
        self._request_count += 1
        name, open_questions = f"operator{self._request_count}", [tuple(words)]

        def next_errands() -> Sequence[ClientRequest]:
            return [ClientRequest(open_questions.pop(), heard)] if open_questions else ()

        def heard(reply: Reply) -> None:
            if is_settled(reply):
                disconnect()
                transform(reply)
            else:
                open_questions.append(tuple(words))

        def disconnect() -> None:
            if name in self._cluster.clients:
                self._cluster.scheduler.after(0, self._cluster.clients.pop(name).kill)

        self._cluster.run_client(name, addresses, next_errands, manners)
        return disconnect

    def move_server(self, machine: ServerMachine) -> bool:
        """Has the server JOIN where it is to be found from now on; false if that cannot be now."""
        if not self.is_idle:
            return False

        def told(_: Reply) -> None:
            self._pending_moves -= 1

        self._cluster.change_peer_port(machine)
        self._pending_moves += 1
        words = (b"JOIN", machine.peer_address.encode(), machine.name.encode())
        self.send_command(self._cluster.addresses, words, has_moved, told)
        return True

    # --- nodes that leave -----------------------------------------------------------------

    def damage_disk(self, machine: ServerMachine, damage: DiskDamage) -> bool:
        """Damages something that the disk had synced; false if that cannot be borne."""
        if not self.may_lose(machine):
            return False
        if wound := inject_damage(damage, machine, self._rng):
            self._cluster.log_event(f"{machine.name}: {wound}: {damage.value}")
        return True

    def replace_node(self, machine: ServerMachine) -> None:
        if self.may_lose(machine):
            self._request_leave(machine, self._wipe_and_restart, _REMOVAL_GRACE_US)

    def _add_blank_node(self) -> None:
        leader = self._cluster.leader
        assert leader is not None, "the configuration is settled"
        self._cluster.add_machine(self._cluster.machine_of(leader).client_address)

    def _remove(self, machine: ServerMachine) -> None:
        self._request_leave(machine, self._on_removed, _REMOVAL_GRACE_US)

    def _on_removed(self, machine: ServerMachine) -> None:
        """Switches it off; or leaves it alone, to see whether it learns that it was removed."""
        if self._cluster.scenario.workload.anything and machine.process is not None:
            self._cluster.mark_removed(machine)
        else:
            self._cluster.retire(machine)

    def _replace_disk(self, machine: ServerMachine, *, at_once: bool) -> None:
        del at_once  # servers know no other way than one after the other
        self._removal = _PendingRemoval(machine)
        machine.awaits_old_member_removal = True
        if self._rng.random() < _NEW_ADDRESS_SHARE:
            self._cluster.change_peer_port(
                machine
            )  # a stranger at another address is one all the same
        self._wipe_and_restart(machine)

    def _request_leave(
        self, machine: ServerMachine, then: Callable[[ServerMachine], None], after_us: Micros = 0
    ) -> None:
        """LEAVE removes the old member; its server runs on so long, and should end by itself."""
        leaving = self._removal = _PendingRemoval(machine)

        def go_on() -> None:
            if self._removal is leaving:  # it was not given up meanwhile
                self._removal = None
                then(machine)

        def left(_: Reply) -> None:
            if self._removal is leaving:
                self._cluster.log_event(f"{machine.name} has left")
                if after_us:
                    self._cluster.scheduler.after(after_us, go_on)
                else:
                    go_on()

        addresses = [
            each.client_address
            for each in self._cluster.machines
            if not each.awaits_old_member_removal
        ]
        leaving.disconnect = self.send_command(
            addresses, (b"LEAVE", machine.name.encode()), has_left, left
        )

    def _wipe_and_restart(self, machine: ServerMachine) -> None:
        others = [other for other in self._cluster.machines if other is not machine]
        self._cluster.wipe(machine, self._rng.choice(others).client_address)
        self._cluster.start(machine)

    def _on_stop(self, machine: ServerMachine, stop: Stop) -> None:
        self._cluster.log_event(f"{machine.name} exits {stop.exit_code}: {stop.message}")
        was_removed = machine in self._cluster.removed
        is_leaving = was_removed or (self._removal is not None and self._removal.machine is machine)
        if is_leaving and machine.awaits_old_member_removal and "LEAVE" in stop.message:
            self._request_leave(machine, self._start_replacement)
        elif (
            self._cluster.scenario.joins_all
            and machine.lost_id
            and _NAME_TAKEN_MESSAGE in stop.message
        ):
            # The empty machine has joined automatically, just before the operator wiped it again.
            self._request_leave(machine, self._start_replacement)
        elif machine.is_damaged and _DAMAGED_MESSAGE in stop.message:
            if not is_leaving:
                self._request_leave(machine, self._wipe_and_restart)
        elif not (is_leaving and REMOVED_MESSAGE in stop.message):
            is_told_why = machine.command_level < COMMAND_LEVEL and _TOO_OLD_MESSAGE in stop.message
            if not machine.may_stop and not is_told_why:
                what = f"{machine.name} exits {stop.exit_code}: {stop.message}"
                raise PropertyViolated(NO_UNEXPECTED_EXIT, what, node=machine.name)
            delay_us = int(self._rng.expovariate(1.0) * RESTART_US)
            self._cluster.scheduler.after(delay_us, self._cluster.start, machine)

    def _start_replacement(self, machine: ServerMachine) -> None:
        machine.awaits_old_member_removal = False
        self._cluster.start(machine)

    # --- a quorum that is lost ------------------------------------------------------------

    def lose_quorum(self, machines: Sequence[ServerMachine], *, best_first: bool = False) -> None:
        """Not with a user's machine: it could not be said which of its answers are void."""
        if not (machines and self._cluster.runs_user_machine):
            super().lose_quorum(machines, best_first=best_first)

    def attempt_needless_recovery(self, machine: ServerMachine) -> None:
        others = [other.name for other in self._cluster.machines if other is not machine]
        is_led = (
            machine.is_active
            and machine.incarnation
            and machine.incarnation.status.leader is not None
        )
        if is_led and others and self.is_idle and not self._cluster.runs_user_machine:
            self._request_recovery(machine.name, [self._rng.choice(others)])

    def _destroy_node(self, node_id: NodeId) -> None:
        for machine in self._cluster.machines:
            if machine.node_id != node_id or machine.is_gone:
                continue
            self._cluster.destroy(machine)
            machine.awaits_old_member_removal = False
            self._recovery_requests.pop(machine.name, lambda: None)()
            if self._removal is not None and self._removal.machine is machine:
                self._removal.disconnect()  # what is asked of its name would befall the next one
                self._removal = None

    def _destroy_nodes(self, machines: Collection[MachineState]) -> None:
        """With one file for all settings, the others are away while empty machines start."""
        super()._destroy_nodes(machines)
        cluster = self._cluster
        for machine in cluster.machines if machines and cluster.scenario.joins_all else ():
            if not machine.is_gone:
                cluster.kill(machine)
                away_us = int(self._rng.random() * _DOWNTIME_MAX_US)
                cluster.scheduler.after(away_us, cluster.start, machine)

    def _poll_survivors(self) -> None:
        if not self._recovery_requests:
            self._survivors = {}
            for machine in [one for one in self._cluster.machines if not one.is_gone]:
                name, address = machine.name, [machine.client_address]
                heard = partial(self._on_survivor_info, name)
                self._recovery_requests[name] = self.send_command(
                    address, (b"INFO", b"raft"), is_acknowledged, heard
                )

    def _on_survivor_info(self, name: str, reply: Reply) -> None:
        del self._recovery_requests[name]
        self._survivors[name] = parse_survivor_info(name, reply)
        if not self._recovery_requests:
            left = [one.name for one in self._cluster.machines if not one.is_gone]
            self._start_recovery([one for name, one in self._survivors.items() if name in left])

    def _request_recovery(self, name: str, lost: Sequence[str]) -> None:
        machine = next(one for one in self._cluster.machines if one.name == name)
        node_id, forcings = machine.node_id, self._cluster.checker_set.forced_recoveries
        if node_id is None or not lost:
            return
        self._request_count += 1
        order = ConfigurationForced(RequestId(self._request_count), ())
        forcings.add_request(node_id, order)

        def heard(reply: Reply) -> None:
            self._recovery_requests.pop(name, None)
            if request_outcome_of(reply) is not RequestOutcome.UNKNOWN:
                forcings.remove_request(node_id, order.request_id)
            said = reply.message if isinstance(reply, ErrorReply) else str(reply)
            self._cluster.log_event(f"{name}, without {', '.join(lost)}: {said}")
            if reply == OK and all(
                any(map(one.configuration.named, lost)) for one in forcings.recoveries
            ):
                raise PropertyViolated(
                    RECOVERY_REMOVES_LOST, f"no node goes on without {', '.join(lost)}"
                )
            if "a quorum seems to be alive" in said:
                self._cluster.checker_set.coverage.record(CoveragePoint.FORCING_REFUSED)

        words = (b"RAFT", b"RECOVER", b"LOST", *(each.encode() for each in lost))
        self._recovery_requests[name] = self.send_command(
            [machine.client_address], words, lambda _: True, heard
        )

    def _on_forced(self, forced: Configuration) -> None:
        super()._on_forced(forced)
        self.on_forced(self._cluster.checker_set.forced_recoveries.recoveries[-1].last_kept_index)

    def _restore_cluster_size(self) -> None:
        leader = self._cluster.leader
        assert leader is not None, "the cluster goes on"
        address = self._cluster.machine_of(leader).client_address
        left = [one.client_address for one in self._cluster.machines if not one.is_gone]
        for machine in [machine for machine in self._cluster.machines if machine.is_gone]:
            if machine.node_id in {
                member.node_id for member in leader.status.configuration.members
            }:
                machine.is_gone = False  # it has joined with an empty disk
                continue
            self._cluster.cut_power(machine)
            # It is still a member where nothing was forced: others have become voters.
            come_back = partial(self._replace_if_destroyed, machine, address)
            self.send_command(left, (b"LEAVE", machine.name.encode()), has_left, come_back)

    def _replace_if_destroyed(self, machine: ServerMachine, address: str, _: Reply) -> None:
        if machine.is_gone:
            self._cluster.replace_destroyed(machine, address)


def parse_survivor_info(name: str, reply: Reply) -> Survivor:
    text = reply.decode() if isinstance(reply, bytes) else ""
    fields = dict(line.split(":", 1) for line in text.split("\r\n") if ":" in line)
    members = [value for key, value in fields.items() if key.startswith("member")]
    last = EntryId(int(fields.get("last_log_term", 0)), int(fields.get("last_log_index", 0)))
    names = tuple(member.removeprefix("name=").partition(",")[0] for member in members)
    return Survivor(name, last, int(fields.get("commit_index", 0)), names)


def has_left(reply: Reply) -> bool:
    return not isinstance(reply, ErrorReply) or "no such member" in reply.message


def has_moved(reply: Reply) -> bool:
    """Whether the member is found where it is; or its disk is lost, and another node is there."""
    return reply == OK or (isinstance(reply, ErrorReply) and "first" in reply.message)


def is_acknowledged(reply: Reply) -> bool:
    return request_outcome_of(reply) is RequestOutcome.ACKNOWLEDGED


def is_not_rejected(reply: Reply) -> bool:
    return request_outcome_of(reply) is not RequestOutcome.REJECTED
