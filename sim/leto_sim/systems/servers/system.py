"""The base class of clusters of whole servers, with their simulated administrator."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from textwrap import wrap
from typing import Final

from leto.resp import Reply, Request
from leto.server.log.repair import file_check
from leto_sim.checkers.memory import IdleMemoryCheck
from leto_sim.checkers.state_machine import format_bytes
from leto_sim.reports.trace import KEY_PATTERN
from leto_sim.runs.cluster_system import ALL_CHECKS, ClusterSystem, SlowChecks
from leto_sim.runs.system_under_test import (
    KEYS_AND_VALUES,
    SystemUnderTest,
    keys_and_values,
    replicated_object,
)
from leto_sim.systems.servers.checks.bounds import check_busy_memory, make_idle_check
from leto_sim.systems.servers.checks.client_sockets import blocking_timeout_us
from leto_sim.systems.servers.checks.key_comparison import describe_key_changes, format_request
from leto_sim.systems.servers.checks.reply_checker import ReplyChecker
from leto_sim.systems.servers.clients.objects import ObjectFactory
from leto_sim.systems.servers.clients.redis_client import ClientBehaviour
from leto_sim.systems.servers.cluster import ServerCluster, ServerMachine
from leto_sim.systems.servers.nemesis import ServerNemesis
from leto_sim.systems.servers.operator import (
    OPERATOR_BEHAVIOUR,
    ServerOperator,
    is_acknowledged,
    is_not_rejected,
)
from leto_sim.systems.servers.scenario import ServerScenario
from leto_sim.world.randomness import stream
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import SECOND

_QUORUM_FIRST_PROBABILITY: Final = 0.2  # low, because that stage takes as long as all the others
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
    """Whole servers on simulated machines. A subclass says what they replicate."""

    level = "server"
    scenario: ServerScenario
    _calls_per_poll = 6
    _cluster_kind: Callable[..., ServerCluster] = ServerCluster
    _nemesis_kind: Callable[..., ServerNemesis] = ServerNemesis

    def __init__(
        self,
        scenario: ServerScenario,
        under_test: SystemUnderTest = KEYS_AND_VALUES,
        *,
        traced: bool = False,
        slow_checks: SlowChecks = ALL_CHECKS,
        operator_kind: Callable[..., ServerOperator] = ServerOperator,
    ) -> None:
        """Create and start the servers, which replicate the state machine of `under_test`."""
        election_us = scenario.config.election_timeout_max_us
        self.progress_timeout_us = _ELECTIONS_TO_RECOVER * election_us + _RECOVERY_US
        is_built_in = under_test.machine in (keys_and_values, replicated_object)
        # The reply checker finds writes in the log by unique strings (tokens). Without simulated
        # clients it must find none, because a user's own values may look like tokens.
        has_tokens = not is_built_in or scenario.workload.clients
        self.cluster = self._cluster_kind(
            scenario,
            None if is_built_in else under_test,
            traced=traced,
            reply_checker=None if has_tokens else ReplyChecker(lambda _: ()),
            new_object=ObjectFactory(scenario.seed, scenario.nodes)
            if under_test.machine is replicated_object
            else None,
        )
        self.server_operator = operator_kind(self.cluster)
        nemesis = self._nemesis_kind(self.cluster, self.server_operator)
        super().__init__(self.cluster, under_test, nemesis, slow_checks)
        self.heals_quorum_first = stream(self.seed, "core").random() < _QUORUM_FIRST_PROBABILITY

    def leaders(self) -> Sequence[ServerMachine]:
        """Return the machines that believe that they lead."""
        return [machine for machine in self.cluster.machines if machine.is_leader]

    def form_cluster(self) -> None:
        """Run the simulation until all nodes have joined the cluster."""
        self.run_until(lambda: self.operator.is_idle, "no cluster is formed")

    # --- Inspection and reports ---

    def compare_contents(self) -> None:
        """Compare the nodes' user state machines. Key-value data is compared at each snapshot."""
        if self.cluster.runs_user_machine:
            super().compare_contents()

    def _describe_node_history(self, fault: PropertyViolated) -> Iterator[str]:
        """Yield the lines of a failure report.

        They describe the node, the last writes to the keys that the violation names, and the last
        cluster-wide commands.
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
        is_blocking = self.scenario.workload.clients and blocking_timeout_us(tuple(words))
        return send(
            [address],
            tuple(words),
            lambda _: True,
            on_reply,
            _BLOCKING_BEHAVIOUR if is_blocking else _NO_REDIRECTS,
        )

    # --- The ending ---

    def recover(self) -> None:
        """Restart the servers if they still write an old log, and then heal the cluster."""
        self.cluster.upgrade()
        super().recover()

    def settle(self) -> None:
        """Wait until all repairs have ended, and all machines have applied the whole log."""
        self.run_until(self._have_repairs_ended, "a server does not repair its data")
        super().settle()

    def _have_repairs_ended(self) -> bool:
        """Return whether no server is being repaired, or has damage that it should have found.

        Undetected damage counts only if the periodic check of the files runs within the test's
        time.
        """
        if not self.cluster.scenario.repairs:
            return True
        checks_files_soon = self.progress_timeout_us > file_check.FILE_CHECK_INTERVAL_US
        return not any(
            machine.needs_repair if checks_files_soon else machine.is_under_repair
            for machine in self.cluster.machines
        )

    def check_nodes(self) -> None:
        """Also check that removed nodes stop, and that each acknowledged write was applied."""
        for process in self.cluster.clients.values():
            process.kill()  # this closes their connections
        self._check_removed_nodes_stop()
        super().check_nodes()
        self.cluster.reply_checker.check_acknowledged_applied()

    def _check_removed_nodes_stop(self) -> None:
        """Wait for the removed nodes to stop; otherwise they would serve stale data forever."""
        removed = self.cluster.removed
        for process in filter(None, [machine.process for machine in removed]):
            process.resume()
        names = ", ".join(machine.name for machine in removed)
        self.run_until(
            lambda: all(machine.process is None for machine in removed),
            f"the nodes {names} do not learn that they were removed",
        )

    def execute(
        self,
        request: Request,
        addresses: Sequence[str] = (),
        behaviour: ClientBehaviour = OPERATOR_BEHAVIOUR,
    ) -> Reply:
        """Send a request to `addresses`, or to any node, until it is executed; return the reply."""
        addresses = addresses or self.cluster.addresses
        send = partial(
            self.server_operator.send_command,
            addresses,
            request,
            is_acknowledged,
            behaviour=behaviour,
        )
        return self.await_reply(send, f"{b' '.join(request)!r} is not answered")

    def await_reply(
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
        check_busy_memory(machines[number % len(machines)], self.scenario.limits)

    def _on_violation(self) -> None:
        """Add the interrupted event to the trace, because a failed check is ending the run."""
        self.cluster.event_recorder.flush_partial_event()
