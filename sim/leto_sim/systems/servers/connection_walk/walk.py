"""The actions of the connection walk.

In each step one client sends a pipeline, and the cluster then runs until every client has received
all that the model expects.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from itertools import count
from random import Random
from typing import Final

import attrs

from leto.kv import COMMANDS
from leto.raft.types import Micros
from leto.resp import NULL_ARRAY, OK, RESP3, ErrorReply, Reply, Request, encode_request
from leto_sim import faults
from leto_sim.runs.system_under_test import KEYS_AND_VALUES, SystemUnderTest
from leto_sim.runs.walk import Walk, action
from leto_sim.runs.walk_scenario import Step, WalkScenario
from leto_sim.systems.servers.clients.workloads import RedisWorkload
from leto_sim.systems.servers.cluster import ServerMachine
from leto_sim.systems.servers.connection_walk import commands
from leto_sim.systems.servers.connection_walk.client import (
    INVALIDATION_CHANNEL,
    Expected,
    ModelledClient,
    Unpredicted,
)
from leto_sim.systems.servers.connection_walk.commands import PASSWORD, TemplateGenerator, in_script
from leto_sim.systems.servers.connection_walk.fuzzing import FuzzingPhase
from leto_sim.systems.servers.connection_walk.model import (
    ANY_ERROR,
    ANY_SUCCESS,
    ERROR,
    GUEST_RULES,
    ServerModel,
    is_blocking,
    keys_in,
)
from leto_sim.systems.servers.key_value_system import KeyValueSystem
from leto_sim.systems.servers.model.connection import RawConnection, words
from leto_sim.systems.servers.server_walk.faults import create_servers
from leto_sim.systems.servers.server_walk.limits import CONNECTION_LIMITS, server_scenario
from leto_sim.systems.servers.server_walk.turns import TurnRecorder
from leto_sim.world.randomness import stream
from leto_sim.world.time import MS, SECOND

_OUTPUT_TIMEOUT_US: Final = 3 * SECOND
_ARRIVAL_US: Final = 40 * MS  # the time in which a request without a reply surely takes effect
_SET_GUEST: Final = b"ACL SETUSER guest reset on >%b " % PASSWORD
_ARGS_BEFORE_LOGIN_MAX: Final = 10
_PAUSE_US: Final = 120 * MS
_QUIT: Final = b"QUIT\r\n"
_MALFORMED_REQUESTS: Final = (b"*1\r\n$-2\r\n", b"*x\r\n", b"*1\r\n:1\r\n", b'GET "s\r\n')
_CLOCK_LAG_US: Final = 15 * MS  # by which each new leader may fall behind the true time
_DISK_STALL_MAX_US: Final = 80 * MS
_ARBITRARY_REQUEST_COUNT: Final = 24
_CANDIDATE_COUNT: Final = 12  # requests among which those on certain keys are sought
_LOGIN_ATTEMPT_COUNT: Final = 8  # at a node that is starting
_DISRUPTIVE_COMMANDS: Final = (
    "shutdown",
    "leave",
    "join",
    "raft",
    "failover",
    "debug",
    "sync",
    "psync",
)


class ConnectionWalk(Walk):
    """A walk over a healthy cluster, whose clients use all the state that a connection has."""

    level = "connection-walk"
    main_checks = ("a connection receives what one plain Redis server would send",)
    system: KeyValueSystem
    limit_choices = CONNECTION_LIMITS
    node_counts = (1, 1, 1, 2, 3, 3)
    step_counts = (40, 80)
    favourite_counts = (0, 0, 1, 2)

    def __init__(self, scenario: WalkScenario, system: SystemUnderTest, *, traced: bool) -> None:
        super().__init__(scenario, system, traced=traced)
        self._cluster = self.system.cluster
        self._cluster.event_recorder = TurnRecorder(self.journal)
        rng = stream(scenario.seed, "clients")
        self._requests = TemplateGenerator(rng)
        self._client_count = rng.randint(2, 5)
        self._guest_share = rng.choice((0, 0.8))
        self._script_share = rng.choice((0, 0, 0.3, 0.9))
        self._model = ServerModel()
        self._notification_classes = b""
        self._observed_clients: list[ModelledClient] = []  # including those that are closing
        self._listeners: dict[str, ModelledClient] = {}  # for redirected invalidations, by node

    def _create_system(self, scenario: WalkScenario, *, traced: bool) -> KeyValueSystem:
        # Without a workload, the observers do not judge the replies by their own, simpler rules.
        settings = attrs.evolve(server_scenario(scenario), workload=RedisWorkload(clients=0))
        return create_servers(KeyValueSystem, settings, scenario, KEYS_AND_VALUES, traced=traced)

    def start(self) -> None:
        """Form the cluster, and set the password and the size of the tracking tables."""
        self.system.form_cluster()
        self.system.settle()
        machines = self._cluster.machines
        for machine in machines:  # a node replies LOADING until it has searched its log for users
            self.system.execute(words("PING"), [machine.client_address])
        if keys_max := self.scenario.option("tracked_keys_max"):
            for machine in machines:
                self._administer(machine, b"CONFIG SET tracking-table-max-keys %d" % keys_max)
        self._model.guest_rules = rules = next(iter(GUEST_RULES))
        self._administer(machines[0], _SET_GUEST + rules)
        if self.scenario.option("requires_password"):
            self._administer(machines[0], b"CONFIG SET requirepass " + PASSWORD)
            self._model.initial_user = None

    def take(self, step: Step, rng: Random) -> None:
        """Perform the step's action, and wait for its effects."""
        super().take(step, rng)
        self._await_output()

    def finish(self) -> None:
        """Check that nothing more arrives, and that the nodes forget clients that have left."""
        self._wait(_ARRIVAL_US)
        for client in [*self._model.clients]:
            self._disconnect(client)
        self.system.check_nodes()
        if self.scenario.option("fuzzes_in_the_end"):
            FuzzingPhase(self.system, stream(self.scenario.seed, "fuzzing")).run()
            self.system.settle()
            self.system.check_contents()
        self._send_arbitrary_requests(stream(self.scenario.seed, "arbitrary"))

    def _send_arbitrary_requests(self, rng: Random) -> None:
        """Send the server's own commands with any arguments. No node may fail or stop."""
        names = [
            name.upper().encode()
            for name, command in sorted((command.name, command) for command in COMMANDS)
            if name not in _DISRUPTIVE_COMMANDS
            and (not command.runs_in_machine or not rng.randrange(10))
        ]
        connection = RawConnection(
            self._cluster, rng.choice(self._cluster.machines), lambda _: None
        )
        connection.write(encode_request((b"AUTH", b"default", PASSWORD)))
        for _ in range(_ARBITRARY_REQUEST_COUNT):
            connection.write(encode_request(commands.draw_arbitrary(rng, names)))
        self._wait(_ARRIVAL_US)

    # --- Running the cluster ---

    @property
    def _leader_count(self) -> int:
        return self._cluster.checker_set.elections

    def _wait(self, duration_us: Micros) -> None:
        """Run the cluster for a while."""
        until = self.scheduler.now + duration_us
        while self.scheduler.now < until:
            self.scheduler.step()

    def _stall_all_disks(self) -> None:
        """Keep the cluster from committing anything for `_DISK_STALL_MAX_US`."""
        for victim in range(len(self._cluster.machines)):
            self.system.nemesis.log_and_inject(faults.StallDisk(victim, _DISK_STALL_MAX_US))

    def _await_output(self, until: Micros = 0) -> None:
        """Run the cluster until it has caught up with the model.

        Fail the run if a client still lacks something at the time `until`, or after a long wait.
        """
        self._model.serve_blocked_clients()
        deadline = until or self.scheduler.now + _OUTPUT_TIMEOUT_US
        for client in self._observed_clients:
            while missing := client.describe_missing():
                if self.scheduler.now > deadline:
                    raise client.violation(missing)
                self.scheduler.step()
        self._observed_clients = [*self._model.clients]
        self.system.run_until(self._have_nodes_caught_up, "the nodes differ from the model")

    def _have_nodes_caught_up(self) -> bool:
        """Return whether each node has applied the log, and has the model's clients and keys."""
        indexes = set[int]()
        for machine in self._cluster.machines:
            _, node = machine.process_and_incarnation
            status = node.server.status
            assert status.store is not None, "these servers have keys"
            if not node.has_started or status.store.key_count != self._model.database.key_count:
                return False
            waits = [client.blocked for client in status.clients.connected.values()]
            if any(wait is not None and not wait.may_block for wait in waits):
                return False  # a pop or XREADGROUP is on its way to the log
            actual = [wait is not None for wait in waits]
            expected = [
                client.blocked_on is not None
                for client in self._model.clients
                if client.machine is machine
            ]
            if sum(actual) != sum(expected):
                return False
            indexes |= {node.status.last_log.index, node.status.last_applied}
        return len(indexes) == 1

    # --- Connections ---

    def _connect(self, machine: ServerMachine) -> ModelledClient:
        """Open a connection, log in if necessary, and find out the client's id."""
        client = ModelledClient(self._cluster, machine, self._model.initial_user)
        self._model.clients.append(client)
        self._observed_clients.append(client)
        login = [(b"AUTH", b"default", PASSWORD)] * (client.modes.user is None)
        for request in (*login, words("CLIENT ID")):
            self._model.serve(client, request)
            client.connection.write(encode_request(request))
        self._await_output()
        return client

    def _disconnect(self, client: ModelledClient, *, abort: bool = False) -> None:
        """Close a connection, and wait until its node has noticed that."""
        client.connection.close(abort=abort)
        self._model.remove(client)
        clients = client.machine.process_and_incarnation[1].server.status.clients
        self.system.run_until(
            lambda: clients.find(client.client_id) is None, "a client is not forgotten"
        )

    def _choose_client(self, rng: Random) -> ModelledClient:
        """Return a client that is not blocked, which may be a new one."""
        idle = [
            client
            for client in self._model.clients
            if not client.blocked_on and client not in self._listeners.values()
        ]
        if len(idle) < self._client_count and (not idle or rng.randrange(2)):
            client = self._connect(rng.choice(self._cluster.machines))
            if rng.random() < self._guest_share:
                self._send(rng, client, [(b"AUTH", b"guest", PASSWORD)])
                self._await_output()
            return client
        return rng.choice(idle)

    def _administer(
        self,
        machine: ServerMachine,
        command: bytes,
        reply: Expected = OK,
        update_model: Callable[[], object] = lambda: None,
    ) -> None:
        """Send a command on a connection of its own. `update_model` gives the model its effect."""
        client = self._connect(machine)
        self._send_unmodelled(client, tuple(command.split()), reply)
        update_model()
        self._await_output()
        self._disconnect(client)

    def _send_unmodelled(self, client: ModelledClient, request: Request, reply: Expected) -> None:
        """Send a request that the model does not execute, and expect `reply`."""
        self._cluster.log_event(f"client {client.client_id} of {client.machine.name}: {request}")
        client.expect_reply(request, reply)
        client.connection.write(encode_request(request))

    # --- Pipelines ---

    def _send(
        self,
        rng: Random,
        client: ModelledClient,
        requests: Iterable[Request],
        wrap: Callable[[Request], Request] = lambda request: request,
    ) -> None:
        """Send those requests whose results the model can predict, in one pipeline.

        The pipeline ends where it would race with a blocked client. The server gets each request
        as `wrap` returns it, which must make no difference.
        """
        model, encoded = self._model, b""
        for request in filter(lambda request: self._is_predictable(client, request), requests):
            self._cluster.log_event(
                f"client {client.client_id} of {client.machine.name}: {request}"
            )
            model.serve(client, request)
            encoded += _encode(rng, wrap(request))
            if client.blocked_on or model.may_wake_client:
                break
        model.serve_blocked_clients()
        self._write(rng, client, encoded)

    def _write(self, rng: Random, client: ModelledClient, encoded: bytes) -> None:
        """Write encoded requests to a client's connection, sometimes in two pieces.

        Now and then the client is slow to read the replies.
        """
        if not rng.randrange(20):
            client.connection.stop_reading(rng.randrange(_ARRIVAL_US))
        cut_at = rng.choice((0, 0, rng.randrange(len(encoded) + 1)))
        if cut_at:
            client.connection.write(encoded[:cut_at])
            self._wait(rng.randrange(2 * MS))
        client.connection.write(encoded[cut_at:])
        if client.modes.are_replies_off or client.modes.replies_to_skip or b"REPLY" in encoded:
            self._send_barrier(client)

    def _send_barrier(self, client: ModelledClient) -> None:
        """Turn a client's replies on again, so that it is known when its requests are done."""
        for request in (words("PING"), words("CLIENT REPLY ON")):
            self._model.serve(client, request)
            client.connection.write(encode_request(request))

    def _is_predictable(self, client: ModelledClient, request: Request) -> bool:
        """Return whether the request has only one correct result in the client's state."""
        modes, name = client.modes, request[0]
        if modes.user is None and len(request) > _ARGS_BEFORE_LOGIN_MAX:
            return False  # a protocol error
        if name == b"EXEC":
            return not self._model.may_exec_go_either_way(modes)
        if modes.queued is not None:
            return name not in (b"HELLO", b"AUTH", b"UNWATCH", b"PUBSUB", b"CLIENT")
        if is_blocking(request):
            return self._may_block(client, request)
        if name == b"SWAPDB":
            waits = [other.blocked_on or () for other in self._model.blocked]
            return all(len(keys_in(wait)) == 1 and b"GROUP" not in wait for wait in waits)
        if modes.tracking and request[:3] == words("CLIENT TRACKING ON"):
            return False
        return not (modes.tracking and request[:2] == words("HELLO 2"))

    def _may_block(self, client: ModelledClient, request: Request) -> bool:
        """Return whether the order in which the blocked clients are served would be certain.

        Each node has its own queues, and the pops from different keys are concurrent.
        """
        return all(
            other.machine is client.machine
            and len(keys_in(request)) == len(keys_in(other.blocked_on or ())) == 1
            and b"BLMOVE" not in (request[0], *(other.blocked_on or ()))
            and b"BRPOPLPUSH" not in (request[0], *(other.blocked_on or ()))
            for other in self._model.blocked
        )

    def _draw(self, rng: Random, *topics: Sequence[str]) -> Sequence[Request]:
        """Draw a few requests on these topics. Some commands on keys are wrapped in scripts."""
        requests: list[Request] = []
        for _ in range(rng.choice((1, 1, 2, 3, 6))):
            topic = rng.choice(topics)
            request = self._requests.draw(rng, topic)
            is_scriptable = topic in (commands.READS, commands.WRITES, commands.PUBLICATIONS)
            if is_scriptable and rng.random() < self._script_share:
                request = in_script(request, is_read_only=not rng.randrange(4))
            requests.append(request)
        return requests

    def _draw_on_keys_of(
        self, rng: Random, topic: Sequence[str], others: Iterable[Request]
    ) -> Sequence[Request]:
        """Draw a few requests on a topic, each of which shares a key with the `others`."""
        keys = {key for request in others for key in keys_in(request)}
        candidates = [self._requests.draw(rng, topic) for _ in range(_CANDIDATE_COUNT)]
        related = [request for request in candidates if not keys.isdisjoint(keys_in(request))]
        return related[: rng.randint(1, 3)]

    def _send_drawn(self, rng: Random, *topics: Sequence[str]) -> None:
        """Let a random client send a few requests on these topics."""
        self._send(rng, self._choose_client(rng), self._draw(rng, *topics))

    @action(share=1, weight=6)
    def read_and_write(self, rng: Random) -> None:
        """Send commands on keys."""
        self._send_drawn(rng, commands.READS, commands.WRITES)

    @action(share=0.4, weight=3)
    def write_concurrently(self, rng: Random) -> None:
        """Let two clients use different keys at once, so that they may share a log entry."""
        first, second = self._choose_client(rng), self._choose_client(rng)
        if first is not second and not self._model.database.sends_notifications:
            self._send(rng, first, self._draw(rng, commands.ON_STRING))
            self._send(rng, second, self._draw(rng, commands.ON_SORTED_SET))

    @action(share=0.3, weight=2)
    def write_in_session(self, rng: Random) -> None:
        """Open a session, and send writes inside SESSION PERFORM."""
        client = self._choose_client(rng)
        modes = client.modes
        if modes.user is None or modes.queued is not None or modes.can_only_subscribe:
            return
        self._send_unmodelled(client, words("SESSION REGISTER"), ANY_SUCCESS)
        self._await_output()
        sequence_numbers = count(1)

        def in_session(request: Request) -> Request:
            """Give a request the next sequence number, and acknowledge all earlier ones."""
            number = b"%d" % next(sequence_numbers)
            return (b"SESSION", b"PERFORM", b"%d" % client.session_id, number, number, *request)

        writes = [self._requests.draw(rng, commands.WRITES) for _ in range(rng.randint(1, 6))]
        self._send(rng, client, writes, in_session)

    @action(share=0.5, weight=1)
    def flush_or_swap(self, rng: Random) -> None:
        """Empty or exchange databases."""
        self._send(rng, self._choose_client(rng), self._draw(rng, commands.GLOBAL_WRITES)[:1])

    @action(share=0.5, weight=1.5)
    def let_key_expire(self, rng: Random) -> None:
        """Give a key a short lifetime, and wait for its end. Often read before it is deleted."""
        client, reader = self._choose_client(rng), self._choose_client(rng)
        if client.modes.queued is None:
            self._send(rng, client, self._draw(rng, commands.EXPIRY)[:1])
            self._model.expire_keys()
            if not self._model.blocked and rng.randrange(3):
                self.system.run_until(lambda: client.has_all_replies, "a write is not answered")
                self._stall_all_disks()
                self._wait(commands.SHORT_TIME_MS * MS + _CLOCK_LAG_US * self._leader_count)
                self._send(
                    rng, reader, [(b"EXISTS", *commands.KEYS), *self._draw(rng, commands.READS)]
                )
                self._wait(_DISK_STALL_MAX_US)

    @action(share=0.6, weight=3)
    def change_modes(self, rng: Random) -> None:
        """Change a connection's database, protocol or name between commands, or reset it."""
        self._send_drawn(rng, commands.MODES, commands.MODES, commands.READS, commands.WRITES)

    @action(share=0.3, weight=2)
    def make_mistakes(self, rng: Random) -> None:
        """Send invalid commands between valid ones."""
        self._send_drawn(rng, commands.MISTAKES, commands.READS, commands.WRITES)

    @action(share=0.3, weight=2)
    def turn_replies_off(self, rng: Random) -> None:
        """Send commands with CLIENT REPLY between them."""
        client = self._choose_client(rng)
        modes = client.modes
        if modes.queued is None and not (modes.can_only_subscribe or modes.tracking):
            topics = (commands.REPLY_MODES, commands.READS, commands.PUBLICATIONS, commands.PUSHES)
            self._send(rng, client, [*self._draw(rng, topics[0])[:1], *self._draw(rng, *topics)])

    @action(share=0.5, weight=4)
    def transact(self, rng: Random) -> None:
        """Watch keys, or send a transaction or a part of one."""
        topics = (commands.READS, commands.WRITES, commands.PUSHES, commands.PUBLICATIONS)
        rare_topic = rng.choice(
            (commands.MODES, commands.MISTAKES, commands.BLOCKING, commands.SUBSCRIPTIONS)
        )
        whole = [words("MULTI"), *self._draw(rng, *topics, *topics, rare_topic), words("EXEC")]
        watches = self._draw(rng, commands.TRANSACTIONS)[:2]
        requests = rng.choice((whole, whole, whole, watches, watches, whole[:-1]))
        self._send(rng, self._choose_client(rng), requests)

    @action(share=0.4, weight=2)
    def interrupt_transaction(self, rng: Random) -> None:
        """Change keys or users between the queueing of a transaction and its EXEC."""
        client = self._choose_client(rng)
        watch = self._requests.draw(rng, commands.TRANSACTIONS[-1:])
        queued = self._draw(rng, commands.READS, commands.WRITES, commands.PUBLICATIONS)
        self._send(rng, client, [*[watch] * rng.randrange(2), words("MULTI"), *queued])
        self._await_output()
        interruptions = (self.read_and_write, self.let_key_expire, self.flush_or_swap)
        rng.choice((self.change_guest,) if client.modes.user == b"guest" else interruptions)(rng)
        self._await_output()
        if client in self._model.clients and not client.blocked_on:
            self._send(rng, client, [words("EXEC")])

    @action(share=0.5, weight=6)
    def block_or_push(self, rng: Random) -> None:
        """Send a blocking command, or commands that provide elements."""
        topics = (commands.BLOCKING, commands.PUSHES)
        self._send_drawn(rng, *rng.choice((topics[:1], topics[1:], topics)))

    @action(share=0.4, weight=3)
    def write_and_block(self, rng: Random) -> None:
        """Send a blocking command behind writes to its own keys."""
        blocking = self._draw(rng, commands.BLOCKING)[:1]
        writes = self._draw_on_keys_of(rng, commands.WRITES, blocking)
        self._send(rng, self._choose_client(rng), [*writes, *blocking])

    @action(share=0.3, weight=0.7)
    def time_out_while_busy(self, rng: Random) -> None:
        """Block a client with a timeout, while others write. It must be answered on time."""
        client, timeout_us = self._choose_client(rng), commands.LONG_TIMEOUT_MS * MS
        blocked_at = self.scheduler.now
        self._send(rng, client, self._draw(rng, commands.BLOCKING_FOR_LONG)[:1])
        self._await_output()
        while client.blocked_on and self.scheduler.now < blocked_at + timeout_us // 2:
            self._wait(timeout_us // 10)
            self._send(rng, self._choose_client(rng), self._draw(rng, commands.PUSHES)[:2])
            self._await_output()
        if client.blocked_on:
            self._model.unblock(client, NULL_ARRAY)
            self._await_output(until=blocked_at + timeout_us * 5 // 4)

    @action(share=0.3)
    def hang_up_during_pop(self, rng: Random) -> None:
        """Let a client disconnect before its blocking pop can be committed. No element may go."""
        if self._model.database.sends_notifications:
            return
        client = self._connect(rng.choice(self._cluster.machines))
        self._stall_all_disks()
        pop = self._requests.draw(rng, commands.UNDOABLE_POPS)
        self._send_unmodelled(client, pop, ANY_ERROR)
        self._wait(rng.randrange(_ARRIVAL_US // 2))
        self._observed_clients.remove(client)
        self._disconnect(client, abort=True)
        self._wait(2 * _DISK_STALL_MAX_US)

    @action(share=0.3)
    def unblock(self, rng: Random) -> None:
        """End a blocking command with CLIENT UNBLOCK."""
        outcomes: Mapping[bytes, Reply] = {b"": NULL_ARRAY, b"ERROR": ErrorReply("UNBLOCKED")}
        if self._model.blocked:
            client, mode = rng.choice(self._model.blocked), rng.choice([*outcomes])
            command = b"CLIENT UNBLOCK %d %b" % (client.client_id, mode)
            self._administer(
                client.machine, command, 1, lambda: self._model.unblock(client, outcomes[mode])
            )

    @action(share=0.5, weight=6)
    def subscribe_or_publish(self, rng: Random) -> None:
        """Change or count subscriptions, or publish messages."""
        topics = (commands.SUBSCRIPTIONS, commands.PUBLICATIONS, commands.SUBSCRIPTION_QUERIES)
        self._send_drawn(rng, *rng.choice((topics[:1], topics[1:2], topics[1:], topics[:2])))

    @action(share=0.3)
    def configure_notifications(self, rng: Random) -> None:
        """Turn keyspace notifications on or off."""
        command = self._configure_model_notifications(rng)
        self._administer(rng.choice(self._cluster.machines), command)

    def _configure_model_notifications(self, rng: Random) -> bytes:
        """Let the model publish other notifications, and return the command for the servers."""
        classes = self._notification_classes = rng.choice((b"KEA", b"KEA", b"Elx", b"K"))
        self._model.database.configure_notifications(classes.decode().replace("A", "g$lshzxet"))
        return b"CONFIG SET notify-keyspace-events " + classes

    def _check_settings(self, machine: ServerMachine) -> None:
        """Fail the run unless a node uses the classes of notifications that were last set."""
        classes = sorted(self._notification_classes)
        expected = Unpredicted(
            f"{self._notification_classes!r} in any order",
            lambda reply: isinstance(reply, bytes) and sorted(reply) == classes,
        )
        self._administer(machine, b"CONFIG GET notify-keyspace-events", (ANY_SUCCESS, expected))

    @action(share=0.5, weight=6)
    def cache(self, rng: Random) -> None:
        """Turn a client's tracking on or off, or let it cache keys, which may then change."""
        client = self._choose_client(rng)
        tracking = client.modes.tracking
        if client.modes.queued is not None or client.modes.can_only_subscribe:
            return
        if tracking is None or not rng.randrange(8):
            self._change_tracking(rng, client)
            return
        answer = {b"OPTIN": b"YES", b"OPTOUT": b"NO"}.get(b"".join(tracking.options[:1]))
        requests: list[Request] = []
        for request in self._draw(rng, commands.READS, commands.READS, commands.WRITES):
            requests += [(b"CLIENT", b"CACHING", answer)] if answer and rng.randrange(2) else []
            requests.append(request)
        self._send(rng, client, requests)
        if rng.randrange(2):
            self._await_output()
            writes = self._draw_on_keys_of(rng, commands.WRITES, requests)
            self._send(rng, self._choose_client(rng), writes)

    def _change_tracking(self, rng: Random, client: ModelledClient) -> None:
        """Send CLIENT TRACKING. A RESP2 client redirects its invalidations to a subscriber."""
        request = self._requests.draw(rng, commands.TRACKING)
        if client.modes.protocol == RESP3 or rng.randrange(2) or request[2] == b"OFF":
            self._send(rng, client, [words("HELLO 3"), request])
            return
        listener = self._listeners.get(client.machine.name)
        if listener not in self._model.clients or listener is None:
            listener = self._listeners[client.machine.name] = self._connect(client.machine)
            self._send(rng, listener, [(b"SUBSCRIBE", INVALIDATION_CHANNEL)])
            self._await_output()
        listener.redirected.append(client)
        self._send(rng, client, [(*request, b"REDIRECT", b"%d" % listener.client_id)])

    @action(share=0.4, weight=2)
    def log_in(self, rng: Random) -> None:
        """Change a connection's user between commands."""
        self._send_drawn(rng, commands.LOGINS, commands.LOGINS, commands.READS, commands.WRITES)

    @action(share=0.7, weight=2)
    def change_guest(self, rng: Random) -> None:
        """Give the user `guest` other rules, or delete it."""
        client = self._connect(rng.choice(self._cluster.machines))
        self._send_guest_change(rng, client)
        self._await_output()
        self._disconnect(client)

    def _send_guest_change(self, rng: Random, client: ModelledClient) -> None:
        """Let a client change or delete `guest`. The rules stay while such a client is blocked."""
        model, rules = self._model, rng.choice([None, *GUEST_RULES])
        if rules is None:
            self._send_unmodelled(client, words("ACL DELUSER guest"), ANY_SUCCESS)
            model.change_guest(None)
        elif all(blocked.modes.user != b"guest" for blocked in model.blocked):
            self._send_unmodelled(client, tuple((_SET_GUEST + rules).split()), OK)
            model.change_guest(rules)

    @action(share=0.5)
    def end_connection(self, rng: Random) -> None:
        """End a connection by closing it, by CLIENT KILL, by QUIT, or by a protocol error."""
        client = rng.choice([*self._model.blocked, self._choose_client(rng)])
        # Bytes that arrive after the server has closed the connection would destroy its last reply.
        may_send = not (client.blocked_on or self.scenario.option("splits_packets"))
        if may_send and rng.randrange(2):
            last_bytes = rng.choice((_QUIT, rng.choice(_MALFORMED_REQUESTS)))
            client.expect_reply((last_bytes,), OK if last_bytes == _QUIT else ERROR)
            client.connection.write(last_bytes + b"SET s ignored\r\n")
            self._model.remove(client)
        elif rng.randrange(2):
            self._disconnect(client, abort=bool(rng.randrange(2)))
        else:
            command = b"CLIENT KILL ID %d" % client.client_id
            self._administer(client.machine, command, 1, lambda: self._model.remove(client))

    # --- The operator ---

    @action(share=0.2, weight=0.7)
    def pause_clients(self, rng: Random) -> None:
        """Send CLIENT PAUSE. A write, also in a script or a transaction, must wait for its end."""
        client, paused_at = self._choose_client(rng), self.scheduler.now
        pause = b"CLIENT PAUSE %d %b" % (_PAUSE_US // MS, rng.choice((b"WRITE", b"ALL")))
        self._administer(client.machine, pause)
        store = client.machine.process_and_incarnation[1].server.status.store
        assert store is not None, "these servers have keys"
        key_count_before = store.key_count
        writes = self._draw(rng, commands.WRITES)
        self._send(rng, client, rng.choice((writes, [words("MULTI"), *writes, words("EXEC")])))
        self._wait(paused_at + _PAUSE_US * 3 // 4 - self.scheduler.now)
        if store.key_count != key_count_before and self.scheduler.now < paused_at + _PAUSE_US:
            raise client.violation(f"writes after {pause!r}")
        self._wait(_PAUSE_US)

    @action(share=0.3, weight=0.5)
    def transfer(self, rng: Random) -> None:
        """Move the leadership, which no client may notice."""
        self.system.settle()  # an earlier transfer may be under way
        machine = rng.choice(self._cluster.machines)
        if not machine.is_leader:
            # The leader learns from the reply to a heartbeat that a follower has caught up.
            self._wait(2 * self.system.scenario.config.heartbeat_interval_us)
            self._administer(machine, b"RAFT TRANSFER " + machine.name.encode(), ANY_SUCCESS)
            # The reply may come before the election ends, and the model must know the leader.
            self.system.run_until(
                lambda: any(each.is_leader for each in self._cluster.machines), "no node leads"
            )

    @action(share=0.3, weight=0.5)
    def restart(self, rng: Random) -> None:
        """Restart a node, perhaps from a snapshot. Only its own clients may notice.

        While it starts, it must not forget a password, or remember a deleted user.
        """
        machine = rng.choice(self._cluster.machines)
        if rng.randrange(2):
            self._administer(machine, b"SNAPSHOT", ANY_SUCCESS)
        if rng.randrange(2):
            delete_guest = partial(self._model.change_guest, None)
            self._administer(machine, b"ACL DELUSER guest", ANY_SUCCESS, delete_guest)
        for client in [client for client in self._model.clients if client.machine is machine]:
            self._disconnect(client)
        self._cluster.kill(machine)
        if len(self._cluster.machines) > 1 and rng.randrange(2):
            self.system.nemesis.log_and_inject(
                faults.Isolate(
                    self._cluster.machines.index(machine), faults.Direction.BOTH, 2 * _ARRIVAL_US
                )
            )
        self._cluster.start(machine)
        intruders: list[ModelledClient] = []
        for _ in range(_LOGIN_ATTEMPT_COUNT):
            self._wait(rng.randrange(2 * _ARRIVAL_US // _LOGIN_ATTEMPT_COUNT))
            intruders.append(intruder := ModelledClient(self._cluster, machine, None))
            if self._model.initial_user is None:
                self._send_unmodelled(intruder, words("ACL WHOAMI"), ANY_ERROR)
            if self._model.guest_rules is None:
                self._send_unmodelled(intruder, (b"AUTH", b"guest", PASSWORD), ANY_ERROR)
        self.system.nemesis.heal()
        self.system.settle()
        self._wait(_ARRIVAL_US)  # it replies LOADING until it has searched its log for users
        for intruder in intruders:
            intruder.connection.close()
        self._check_settings(machine)

    @action(share=1, weight=1.5)
    def catch_up_by_snapshot(self, rng: Random) -> None:
        """Cut a follower off while keys, users or settings change, and let it get a snapshot.

        It would disconnect its subscribers, so they leave first. It also fails its watches.
        """
        cluster, model = self._cluster, self._model
        self.system.settle()  # a transfer may be under way
        leader = self.system.leaders()[0]
        followers = [machine for machine in cluster.machines if machine is not leader]
        if len(followers) <= 1:
            return  # the others would be no quorum
        in_use = [client.machine for client in model.clients if client.machine is not leader]
        follower, writer = rng.choice(in_use or followers), self._connect(leader)
        for client in [client for client in model.clients if _depends_on_messages(client)]:
            self._disconnect(client)
        cached_or_awaited = self._cache_and_block(rng, self._connect(follower))
        self.system.nemesis.log_and_inject(
            faults.Isolate(
                self._cluster.machines.index(follower), faults.Direction.BOTH, _OUTPUT_TIMEOUT_US
            )
        )
        self.system.nemesis.log_and_inject(
            faults.ResetConnections(cluster.machines.index(follower))
        )
        self._send_guest_change(rng, writer)
        if not rng.randrange(3):
            command = self._configure_model_notifications(rng)
            self._send_unmodelled(writer, tuple(command.split()), OK)
        topic = rng.choice((commands.PUSHES, commands.WRITES))
        self._send(rng, writer, self._draw_on_keys_of(rng, topic, cached_or_awaited))
        self._send_unmodelled(writer, words("SNAPSHOT"), OK)
        self.system.run_until(lambda: writer.has_all_replies, "no snapshot is taken")
        self.system.nemesis.heal()
        self._await_output()
        self._disconnect(writer)
        for client in model.clients:
            client.modes.may_watch_have_failed |= client.machine is follower
        self._check_settings(follower)

    def _cache_and_block(self, rng: Random, client: ModelledClient) -> Sequence[Request]:
        """Let a new client cache keys, and perhaps block on one. Return its requests."""
        reads, blocking = self._draw(rng, commands.READS), self._draw(rng, commands.BLOCKING)
        requests = [*reads[:2], *blocking[: rng.randrange(2)]]
        self._send(rng, client, [words("HELLO 3"), words("CLIENT TRACKING ON"), *requests])
        self._await_output()
        return requests

    @action(share=0.3, weight=2)
    def write_to_slow_disk(self, rng: Random) -> None:
        """Send a pipeline while a disk hangs, so that its commands are long under way together."""
        client, stall_us = self._choose_client(rng), 1 + rng.randrange(_DISK_STALL_MAX_US)
        victim = rng.randrange(len(self._cluster.machines))
        self.system.nemesis.log_and_inject(faults.StallDisk(victim, stall_us))
        topics = (commands.READS, commands.PUSHES, commands.BLOCKING, commands.MODES)
        self._send(rng, client, [*self._draw(rng, commands.PUSHES), *self._draw(rng, *topics)])
        self._wait(stall_us)


def _depends_on_messages(client: ModelledClient) -> bool:
    """Return whether a client subscribes, or gets its invalidations through a subscriber."""
    tracking = client.modes.tracking
    return client.modes.is_subscribed or (tracking is not None and b"REDIRECT" in tracking.options)


def _encode(rng: Random, request: Request) -> bytes:
    """Encode a request. Sometimes its name is in lower case, or it is an inline command."""
    if not rng.randrange(8):
        request = (request[0].lower(), *request[1:])
    if not rng.randrange(8) and all(arg.isalnum() for arg in request):
        return rng.choice((b"", b"\r\n")) + b" ".join(request) + rng.choice((b"\r\n", b"\n"))
    return encode_request(request)
