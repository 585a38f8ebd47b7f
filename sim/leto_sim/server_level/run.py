"""The base class of simulation runs of complete servers, with the cluster, its simulated
administrator (operator) and the history of the clients' operations.

`level` chooses the subclass, which starts the clients.
"""

from abc import abstractmethod
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from textwrap import wrap
from typing import Final

import attrs

from leto.resp import Reply, Request
from leto_sim.checkers.memory import IdleMemoryCheck
from leto_sim.checkers.state_machine import format_bytes
from leto_sim.lincheck.history import write_history
from leto_sim.lincheck.strings import KeyDialect, StringKey
from leto_sim.lincheck.witness import describe_operation
from leto_sim.reports.text import ClientOperation
from leto_sim.reports.trace import KEY_PATTERN
from leto_sim.runs.cluster_system import ClusterSystem
from leto_sim.runs.system_under_test import (
    KEYS_AND_VALUES,
    SystemUnderTest,
    keys_and_values,
    replicated_object,
)
from leto_sim.server_level.bounds import check_busy_memory, make_idle_check
from leto_sim.server_level.client_sockets import blocking_timeout_us
from leto_sim.server_level.cluster import ServerCluster
from leto_sim.server_level.history import History
from leto_sim.server_level.key_comparison import describe_key_changes, format_request
from leto_sim.server_level.nemesis import ServerNemesis
from leto_sim.server_level.objects import new_object
from leto_sim.server_level.operator import ServerOperator, is_acknowledged, is_not_rejected
from leto_sim.server_level.redis_client import ClientBehaviour, RedisClient, RequestSource
from leto_sim.server_level.reply_checker import ReplyChecker
from leto_sim.server_level.scenario import ALL_HAVE_JOINED_US, ServerScenario
from leto_sim.server_level.workloads import RandomKeyClient, counter_keys
from leto_sim.workloads import check_linearizable
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import SECOND

_PROGRESS_KEY: Final = b"progress"
_NO_REDIRECTS: Final = ClientBehaviour(follows=False)
_BLOCKING_BEHAVIOUR: Final = ClientBehaviour(
    follows=False, idle_us=SECOND, patience_us=3_600 * SECOND
)
_ELECTIONS_TO_RECOVER: Final = 60  # in election timeouts; generous, because settings are extreme
_RECOVERY_US: Final = 60 * SECOND  # extra time for dials, handshakes and client timeouts
NODES_TO_OUTVOTE_ONE: Final = 3  # the fewest nodes that can identify a diverged one
_LISTED_CHANGES_MAX: Final = 2
_LISTED_ADMIN_COMMANDS_MAX: Final = 3


class ServerSystem(ClusterSystem):
    """A simulation run of complete servers. See `leto_sim.runs.run` for its phases."""

    level = "server"
    _can_join_under_load = False  # with some settings, a new node never catches up under load
    _quorum_only_probability = 0.2  # low, because that phase takes as long as all the others
    _cluster_kind: Callable[..., ServerCluster] = ServerCluster
    _nemesis_kind: Callable[..., ServerNemesis] = ServerNemesis
    _operator_kind: Callable[..., ServerOperator] = ServerOperator

    def __init__(
        self,
        scenario: ServerScenario,
        parts: SystemUnderTest = KEYS_AND_VALUES,
        *,
        traced: bool = False,
    ) -> None:
        """Set up the cluster and start the clients. `parts` has the replicated state machine.

        `user_system` is None for the two built-in ones, the key-value store and the replicated
        object. Subclasses choose the classes of the cluster, operator and nemesis through the
        `_kind` attributes.
        """
        self._scenario = scenario
        self._progress_timeout_us = _ELECTIONS_TO_RECOVER * scenario.config.election_timeout_max_us
        self._progress_timeout_us += _RECOVERY_US
        user_system = None if parts.machine in (keys_and_values, replicated_object) else parts
        self._redis_clients: dict[RequestSource, RedisClient] = {}  # by their request sources
        # The reply checker finds writes in the log by unique strings (tokens). Without simulated
        # clients it must find none, because a user's own values may look like tokens.
        reply_checker = (
            None if user_system or scenario.workload.clients else ReplyChecker(lambda _: ())
        )
        object_factory = new_object if parts.machine is replicated_object else None
        self.cluster = self._cluster_kind(
            scenario,
            user_system,
            traced=traced,
            reply_checker=reply_checker,
            new_object=object_factory,
        )
        self.server_operator = self._operator_kind(self.cluster)
        nemesis = self._nemesis_kind(self.cluster, self.server_operator)
        super().__init__(self.cluster, parts, nemesis, self.server_operator)
        self.key_history = History(self.cluster.reply_checker, lambda: self.scheduler.now)
        self._start_clients()

    @abstractmethod
    def _start_clients(self) -> None:
        """Start the run's clients. The constructor calls this last."""

    def _run_client(
        self, name: str, addresses: Sequence[str], source: RequestSource, behaviour: ClientBehaviour
    ) -> None:
        """Start a Redis client.

        If one node runs an old release (`older_level`), the client waits until all nodes have
        joined.
        """
        if self._scenario.older_level:
            behaviour = attrs.evolve(behaviour, begins_us=ALL_HAVE_JOINED_US)
        self._redis_clients[source] = self.cluster.run_client(name, addresses, source, behaviour)

    # --- Inspection and reports ---

    def compare_contents(self) -> None:
        """Compare the nodes' user state machines. Key-value data is compared at each snapshot."""
        if self.cluster.runs_user_machine:
            super().compare_contents()

    def _describe_node_history(self, fault: PropertyViolated) -> Iterator[str]:
        """Yield the failure report's lines about the node, the last writes to the keys that the
        violation names, and the last cluster-wide commands.
        """
        yield from super()._describe_node_history(fault)
        checkers = self.cluster.checker_set
        for key, db_index in KEY_PATTERN.findall(fault.explanation):
            entries = filter(None, map(checkers.safety.entry_at, range(checkers.commits + 1)))
            for change in [*describe_key_changes(key.encode(), int(db_index), entries)][
                -_LISTED_CHANGES_MAX:
            ]:
                yield from wrap(change, subsequent_indent="  ")
        for event, args in sorted(self.cluster.last_admin_commands.values())[
            -_LISTED_ADMIN_COMMANDS_MAX:
        ]:
            yield f"{format_request(args)[:100]!r} was executed at event {event}"

    def _describe_blockers(self) -> Iterator[str]:
        """Yield each node's last reply if it was an error, as a hint on why progress stopped."""
        for incarnation in filter(None, [machine.incarnation for machine in self.cluster.machines]):
            if rejection := incarnation.connection_checker.last_rejection:
                yield f"{incarnation.name} answers {format_bytes(format_request(rejection[0]))} with {rejection[1]}"

    def history_lines(self) -> Iterator[str]:
        """Complete the history of the clients' operations, and return it as lines of text."""
        self.key_history.close()
        return write_history(self.key_history.operations, KeyDialect())

    def operations(self) -> Iterator[ClientOperation]:
        """Yield the operations of the key history, for display."""
        self.key_history.close()
        times_us, dialect = self.key_history.times_us, KeyDialect()
        for operation in self.key_history.operations:
            returned = None if operation.returned is None else times_us[operation.returned]
            request_text, result_text = describe_operation(operation, dialect)
            yield ClientOperation(
                client=operation.client,
                text=request_text,
                position=operation.invoked,
                invoked_us=times_us[operation.invoked],
                returned_us=returned,
                given_up_us=self.key_history.given_up_us.get(operation.invoked),
                result=None if returned is None else result_text,
            )

    def command(
        self, words: Sequence[bytes], name: str | None, on_reply: Callable[[Reply], None]
    ) -> Callable[[], None]:
        """Send a command from a new client, and return a function that disconnects it.

        `words` are the command's arguments. With `name`, send it once to that node, whatever the
        reply. Otherwise try any node until it is not rejected. In runs with simulated clients, a
        blocking command gets a long reply timeout.
        """
        send = self.server_operator.send_command
        if name is None:
            return send(self.cluster.addresses, tuple(words), is_not_rejected, on_reply)
        address = self.nemesis.machine(name).client_address
        is_blocking = self._scenario.workload.clients and blocking_timeout_us(tuple(words))
        return send(
            [address],
            tuple(words),
            lambda _: True,
            on_reply,
            _BLOCKING_BEHAVIOUR if is_blocking else _NO_REDIRECTS,
        )

    # --- After the fault phase ---

    def _run_recovery_phase(self) -> None:
        """Upgrade any node that runs an old release, then heal the cluster."""
        self.cluster.upgrade()
        super()._run_recovery_phase()

    def _await_progress(self) -> None:
        """Run until a write succeeds.

        The client picks a random address, so the healed nodes are listed several times; the others
        take seconds to reject a write. `workload.operators` counts the administrative clients.
        """
        # An administrative client may have set maxmemory, which rejects SET but not DEL.
        write = (
            (b"DEL", _PROGRESS_KEY)
            if self._scenario.workload.operators
            else (b"SET", _PROGRESS_KEY, b"")
        )
        healed_addresses = [
            machine.client_address
            for machine in self.cluster.machines
            if machine.name in self._healed_quorum
        ]
        self.execute(write, [*self.cluster.addresses, *healed_addresses * len(self.node_names)])

    def _stop_clients(self) -> None:
        """Make all Redis clients start no further requests; they may still retry pending ones."""
        for source in self._redis_clients:
            source.is_over = True

    def _are_clients_answered(self) -> bool:
        """Return whether no Redis client awaits a reply, or has a request to retry."""
        return all(
            client.is_idle and source.is_done for source, client in self._redis_clients.items()
        )

    # --- Final checks ---

    def _kill_clients(self) -> None:
        """End the processes of all clients, which closes their connections."""
        for process in self.cluster.clients.values():
            process.kill()

    def _check_when_idle(self) -> None:
        """Check idle memory use, the invariants, acknowledged writes and linearizability.

        A forced recovery, after the loss of a quorum, may discard increments, so counters are then
        not checked for linearizability.
        """
        self._check_idle_memory()
        self._invariants.check_all()
        reply_checker = self.cluster.reply_checker
        reply_checker.check_acknowledged_applied()
        for source in self._redis_clients:
            if isinstance(source, RandomKeyClient):
                source.order_checker.check(reply_checker.log_positions.get)
        self.key_history.close()
        workload = self._scenario.workload
        unchecked_keys = counter_keys(workload) if reply_checker.has_forced_recovery else ()
        for history in self.key_history.histories_to_check():
            checked_operations = [
                operation for operation in history if operation.key not in unchecked_keys
            ]
            narrowed = self.key_history.narrow_to_log(checked_operations)
            check_linearizable(checked_operations, StringKey(), KeyDialect(), narrowed=narrowed)

    def execute(self, request: Request, addresses: Sequence[str] = ()) -> Reply:
        """Send a request to `addresses`, or to any node, until it is executed; return the reply."""
        addresses = addresses or self.cluster.addresses
        send = partial(self.server_operator.send_command, addresses, request, is_acknowledged)
        return self._await_reply(send, f"{b' '.join(request)!r} is not answered")

    def _await_reply(
        self, send: Callable[[Callable[[Reply], None]], object], timeout_message: str
    ) -> Reply:
        """Call `send` with a reply callback, and run the simulation until the reply arrives."""
        replies: list[Reply] = []
        send(replies.append)
        self.run_until(lambda: bool(replies), timeout_message)
        return replies[0]

    @property
    def node_names(self) -> Sequence[str]:
        return [machine.name for machine in self.cluster.machines]

    def _make_idle_check(self) -> IdleMemoryCheck:
        """Return the check that idle servers keep no excess memory or obsolete files."""
        return make_idle_check(self.cluster)

    def _check_memory(self, number: int) -> None:
        """Check the memory bounds of one server; increasing `number` rotates through them."""
        machines = self.cluster.machines
        check_busy_memory(machines[number % len(machines)], self._scenario.limits)

    def _on_violation(self) -> None:
        """Add the interrupted event to the trace, because a failed check is ending the run."""
        self.cluster.event_recorder.flush_partial_event()
