"""The clients of the load walk, which judge whether a healthy cluster serves them well.

The reference model judges the content of their replies.

Invariants:
    1. A request at a healthy node gets its real result within an election timeout, unless the
       cluster is overloaded.
    2. Under overload with `overload-policy wait`, it gets its real result, however late.
    3. Under overload with the default policy, it may be rejected instead. Its outcome may be
       unknown if it arrived before the nodes could measure the load. Later, that happens only to
       the few writes whose log entry takes longer than the time that they have left.
"""

from functools import partial
from random import Random
from typing import Final

import attrs

from leto.raft.types import Micros
from leto.resp import ErrorReply, Reply
from leto_sim.checkers.liveness import ANSWERS_IN_TIME
from leto_sim.runs.clients import ClientGroup
from leto_sim.systems.servers.checks.reply_checker import RequestOutcome
from leto_sim.systems.servers.cluster import ServerMachine
from leto_sim.systems.servers.key_value_system import KeyValueSystem
from leto_sim.systems.servers.load_walk.limits import LARGE_KEY, STEP_US, WORK_PER_STEP
from leto_sim.systems.servers.model.client import ModelClient, outcome_of
from leto_sim.systems.servers.model.clients import ModelClients
from leto_sim.systems.servers.model.operations import ModelOperation, Wrapping
from leto_sim.systems.servers.observer import ServerIncarnation
from leto_sim.world.exemptions import Exemption
from leto_sim.world.randomness import stream
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import MS, format_duration

GETS_REAL_RESULT: Final = "a healthy cluster answers every request with its real result"
OVERLOAD_REJECTS_CLEANLY: Final = "an overloaded node executes only what it can answer in time"

_PUSHED_AT_ONCE: Final = 1_000
_SLOW_COMMAND: Final = "LREM k 0 v"
_THINK_US: Final = 600 * MS
_MEASURING_US: Final = 3 * STEP_US  # by then, all nodes have noticed the slow work
_SUCCESSES_PER_UNKNOWN_MIN: Final = 4
_WRAPPINGS: Final = (Wrapping.PLAIN, Wrapping.PLAIN, Wrapping.TRANSACTION, Wrapping.SCRIPT)


@attrs.define(eq=False)
class _Overload:
    """A period with too much load, and the outcomes of the slow writes that cause it."""

    began_at: Micros
    success_count: int = 0
    unknown: list[_Request] = attrs.field(factory=list["_Request"])  # also of other writes


@attrs.define(eq=False)
class _Request:
    """An operation that waits for its reply, and the rules that apply to it."""

    operation: ModelOperation
    client: ModelClient
    machine: ServerMachine
    sent_at: Micros
    is_excused: bool  # its node has been impaired meanwhile
    overload: _Overload | None  # if the cluster has been overloaded meanwhile


class Load(ClientGroup):
    """One steady client for each node, and the clients that overload the cluster.

    Attributes:
        wait_max_us: The longest time that a request may take, unless the cluster is overloaded.
    """

    def __init__(self, system: KeyValueSystem, clients: ModelClients, *, may_wait: bool) -> None:
        self.wait_max_us = system.scenario.config.election_timeout_min_us
        self._system, self._scheduler, self._clients = system, system.scheduler, clients
        self._may_wait = may_wait
        self._rng = stream(system.seed, "load")
        self._steady_clients: dict[str, ModelClient] = {}  # by the name of their node
        self._pending: dict[ModelClient, _Request] = {}
        self._impaired: ServerMachine | None = None
        self._impaired_node: ServerIncarnation | None = None  # which may have ended since
        self._overload: _Overload | None = None
        self._slow_clients: list[ModelClient] = []
        self._is_stopped = False

    def start(self) -> None:
        system = self._system
        for _ in range(WORK_PER_STEP // _PUSHED_AT_ONCE):
            system.execute((b"RPUSH", LARGE_KEY, *[b"x"] * _PUSHED_AT_ONCE))
        system.run_until(lambda: system.are_nodes_caught_up, "the nodes do not converge")
        self._take_turn()

    def on_faults_ended(self) -> None:
        self._is_stopped = True

    # --- What the walk does to the cluster ---

    def set_impaired(self, machine: ServerMachine | None) -> None:
        """Stop expecting good service from this node; None means that all nodes are healthy."""
        self._impaired = machine
        self._impaired_node = None if machine is None else machine.incarnation
        for request in self._pending.values():
            request.is_excused |= request.machine is machine

    def begin_overload(self) -> None:
        """Accept late replies and rejections from now on, as the overload policy allows."""
        self._overload = _Overload(self._scheduler.now)
        for request in self._pending.values():
            request.overload = self._overload

    def end_overload(self) -> None:
        """Expect good service again, and check that the overload has left few outcomes unknown."""
        overload, self._overload = self._overload, None
        assert overload is not None, "`begin_overload` comes first"
        if overload.success_count < _SUCCESSES_PER_UNKNOWN_MIN * len(overload.unknown):
            outcome = (
                f"and {len(overload.unknown) - 1} more writes get UNKNOWN during an overload,"
                f" in which {overload.success_count} slow writes succeed"
            )
            raise _violation(OVERLOAD_REJECTS_CLEANLY, overload.unknown[0], outcome)

    # --- Sending ---

    def send_everywhere(self) -> None:
        """Send an operation to each node whose steady client is not waiting for a reply."""
        for machine in self._system.cluster.machines:
            self._send_steadily(machine)

    def _take_turn(self) -> None:
        """Check the requests that are still waiting, and let the clients send at random times."""
        for request in [*self._pending.values()]:
            self._check_waiting(request)
        if not self._is_stopped:
            for machine in self._system.cluster.machines:
                self._scheduler.after(self._rng.randrange(_THINK_US), self._send_steadily, machine)
            self._scheduler.after(_THINK_US, self._take_turn)

    def _send_steadily(self, machine: ServerMachine) -> None:
        client = self._steady_clients.get(machine.name)
        if self._is_stopped or machine.process is None or client in self._pending:
            return
        if client is None or not client.can_send_more:
            client = self._steady_clients[machine.name] = self._clients.connect_for_operations(
                machine
            )
        wrapping = self._rng.choice(_WRAPPINGS)
        self._send(client, machine, self._clients.draw_operation(self._rng, client, wrapping))

    def send_writes(self, rng: Random, machine: ServerMachine, count: int) -> None:
        """Send `count` writes to a node, each on a connection of its own.

        Every third one is a deletion, which a node accepts even if it is short of space.
        """
        for number in range(count):
            client = self._clients.connect_for_operations(machine)
            write = (
                self._clients.draw_operation(rng, client, Wrapping.PLAIN, writes=True)
                if number % 3
                else self._clients.create_write(client, "DEL k2", LARGE_KEY, 1)
            )
            self._send(client, machine, write)

    def send_slow_writes(self, machine: ServerMachine, each_us: Micros, until: Micros) -> None:
        """Start a client that sends slow transactions one after the other, at least one."""
        client = self._clients.connect(machine)  # to database 0, which has the large list
        self._slow_clients.append(client)

        def send() -> None:
            count = each_us // STEP_US
            write = self._clients.create_write(client, _SLOW_COMMAND, LARGE_KEY, count)
            self._send(client, machine, write)
            poll()

        def poll() -> None:
            if client in self._pending:
                self._scheduler.after(STEP_US, poll)
            elif self._scheduler.now < until:
                send()
            else:
                self._slow_clients.remove(client)
                client.connection.close()

        send()

    @property
    def has_slow_clients(self) -> bool:
        return bool(self._slow_clients)

    def _send(self, client: ModelClient, machine: ServerMachine, operation: ModelOperation) -> None:
        now, is_excused = self._scheduler.now, machine is self._impaired
        request = _Request(operation, client, machine, now, is_excused, self._overload)
        self._pending[client] = request
        client.queue(
            operation, operation.requests(self._rng), on_reply=partial(self._judge, request)
        )
        client.flush()

    # --- Judging ---

    def _check_waiting(self, request: _Request) -> None:
        """Check that an unanswered request has its connection, and has not waited for too long."""
        if not request.client.connection.is_open:
            del self._pending[request.client]
            if not request.is_excused:
                raise _violation(GETS_REAL_RESULT, request, "is cut off")
        else:
            self._check_duration(request)

    def _check_duration(self, request: _Request) -> None:
        waited_us = self._scheduler.now - request.sent_at
        is_exempt = request.is_excused or request.overload is not None
        if waited_us > self.wait_max_us and not is_exempt:
            raise _violation(
                ANSWERS_IN_TIME, request, f"has waited for {format_duration(waited_us)}"
            )

    def _judge(self, request: _Request, reply: Reply) -> None:
        self._pending.pop(request.client, None)
        self._check_duration(request)
        outcome, overload = outcome_of(reply), request.overload
        if outcome is RequestOutcome.ACKNOWLEDGED:
            if overload is not None and request.client in self._slow_clients:
                overload.success_count += 1
            return
        is_cache_miss = isinstance(reply, ErrorReply) and reply.message.startswith("NOSCRIPT")
        if is_cache_miss or request.is_excused:
            return
        is_unknown = outcome is RequestOutcome.UNKNOWN
        if is_unknown and self._has_met_stop_in_other_shard(request):
            self._system.journal.count_exemption(Exemption.PROXIED_TO_STOPPING_NODE)
            return
        if overload is None or self._may_wait or (is_unknown and overload is not self._overload):
            raise _violation(GETS_REAL_RESULT, request, f"gets {reply!r}")
        if is_unknown and request.sent_at <= overload.began_at + _MEASURING_US:
            self._system.journal.count_exemption(Exemption.UNKNOWN_AT_START_OF_OVERLOAD)
        elif is_unknown:
            self._system.journal.count_exemption(Exemption.UNKNOWN_IN_SLOW_ENTRY)
            overload.unknown.append(request)

    def _has_met_stop_in_other_shard(self, request: _Request) -> bool:
        """Return whether the request may have been on its way to a node when that node ended."""
        node, proxy_id = self._impaired_node, request.machine.node_id
        return (
            node is not None
            and node.ended_at is not None
            and request.sent_at <= node.ended_at + self._system.cluster.network.longest_delay_us
            and proxy_id is not None
            and node.status.configuration.member(proxy_id) is None
        )


def _violation(rule: str, request: _Request, outcome: str) -> PropertyViolated:
    name = request.machine.name
    return PropertyViolated(rule, f"{request.operation} at {name} {outcome}", node=name)
