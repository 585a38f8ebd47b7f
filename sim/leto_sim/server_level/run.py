"""What all runs at server level share: whole servers, their operator, and the history of keys.

The operator founds the cluster. `level` chooses the subclass, which starts the clients.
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
from leto_sim.result import PropertyViolated
from leto_sim.run import Run
from leto_sim.server_level.bounds import check_busy_memory, make_idle_check
from leto_sim.server_level.client_sockets import blocking_timeout_us
from leto_sim.server_level.cluster import ServerCluster
from leto_sim.server_level.history import History
from leto_sim.server_level.key_comparison import describe_key_changes, format_request
from leto_sim.server_level.nemesis import ServerNemesis
from leto_sim.server_level.objects import new_object
from leto_sim.server_level.operator import ServerOperator, is_acknowledged, is_not_rejected
from leto_sim.server_level.redis_client import ClientBehaviour, RedisClient, RequestSource
from leto_sim.server_level.reply_checker import PROGRESS_KEY, ReplyChecker
from leto_sim.server_level.scenario import ALL_HAVE_JOINED_US, ServerScenario
from leto_sim.server_level.workloads import RandomRequests, counter_keys
from leto_sim.system_under_test import (
    KEYS_AND_VALUES,
    SystemUnderTest,
    keys_and_values,
    replicated_object,
)
from leto_sim.text_report import ClientOperation
from leto_sim.trace import KEY_PATTERN
from leto_sim.workloads import check_linearizable
from leto_sim.world.time import SECOND

_NO_REDIRECTS: Final = ClientBehaviour(follows=False)
_BLOCKING_BEHAVIOUR: Final = ClientBehaviour(
    follows=False, idle_us=SECOND, patience_us=3_600 * SECOND
)
_ELECTIONS_TO_RECOVER: Final = 60  # election timeouts: many, since the settings are extreme
_RECOVERY_US: Final = 60 * SECOND  # beside them: for dials, handshakes and clients' patience
NODES_TO_OUTVOTE_ONE: Final = 3  # so many nodes tell which of them is wrong
_LISTED_CHANGES_MAX: Final = 2
_LISTED_ADMIN_COMMANDS_MAX: Final = 3


class ServerLevelRun(Run):
    level = "server"
    _can_join_under_load = False  # with some settings a node never catches up with the clients
    _quorum_only_share = 0.2  # it takes as long as all the rest
    _cluster_kind: Callable[..., ServerCluster] = ServerCluster
    _nemesis_kind: Callable[..., ServerNemesis] = ServerNemesis

    def __init__(
        self,
        scenario: ServerScenario,
        parts: SystemUnderTest = KEYS_AND_VALUES,
        *,
        traced: bool = False,
    ) -> None:
        self._scenario = scenario
        self._progress_timeout_us = _ELECTIONS_TO_RECOVER * scenario.config.election_timeout_max_us
        self._progress_timeout_us += _RECOVERY_US
        own = None if parts.machine in (keys_and_values, replicated_object) else parts
        self._redis_clients: dict[RequestSource, RedisClient] = {}  # by what each asks for
        # What a caller writes by hand may look like the clients' own values.
        promises = None if own or scenario.workload.clients else ReplyChecker(lambda _: ())
        made = new_object if parts.machine is replicated_object else None
        self.cluster = self._cluster_kind(
            scenario, own, traced=traced, reply_checker=promises, new_object=made
        )
        self.server_operator = ServerOperator(self.cluster)
        nemesis = self._nemesis_kind(self.cluster, self.server_operator)
        super().__init__(self.cluster, parts, nemesis, self.server_operator)
        self.key_history = History(self.cluster.reply_checker, lambda: self.scheduler.now)
        self._start_clients()

    @abstractmethod
    def _start_clients(self) -> None: ...  # starts the clients

    def _run_client(
        self, name: str, addresses: Sequence[str], asking: RequestSource, manners: ClientBehaviour
    ) -> None:
        if self._scenario.older_level:
            manners = attrs.evolve(manners, begins_us=ALL_HAVE_JOINED_US)
        self._redis_clients[asking] = self.cluster.run_client(name, addresses, asking, manners)

    # --- what others look at ------------------------------------------------------------

    def compare_contents(self) -> None:
        """Those of a user's machines; keys and values are compared where snapshots are taken."""
        if self.cluster.runs_user_machine:
            super().compare_contents()

    def _describe_node_history(self, fault: PropertyViolated) -> Iterator[str]:
        """Also the last changes of the violation's keys, and of users, settings and databases."""
        yield from super()._describe_node_history(fault)
        panel = self.cluster.checker_set
        for key, number in KEY_PATTERN.findall(fault.explanation):
            entries = filter(None, map(panel.safety.entry_at, range(panel.commits + 1)))
            for change in [*describe_key_changes(key.encode(), int(number), entries)][
                -_LISTED_CHANGES_MAX:
            ]:
                yield from wrap(change, subsequent_indent="  ")
        for event, words in sorted(self.cluster.last_admin_commands.values())[
            -_LISTED_ADMIN_COMMANDS_MAX:
        ]:
            yield f"{format_request(words)[:100]!r} was done at event {event}"

    def _describe_blockers(self) -> Iterator[str]:
        for life in filter(None, [machine.incarnation for machine in self.cluster.machines]):
            if refusal := life.connection_checker.last_rejection:
                yield f"{life.name} answers {format_bytes(format_request(refusal[0]))} with {refusal[1]}"

    def history_lines(self) -> Iterator[str]:
        self.key_history.close()
        return write_history(self.key_history.operations, KeyDialect())

    def operations(self) -> Iterator[ClientOperation]:
        self.key_history.close()
        times_us, dialect = self.key_history.times_us, KeyDialect()
        for one in self.key_history.operations:
            returned = None if one.returned is None else times_us[one.returned]
            asked, told = describe_operation(one, dialect)
            yield ClientOperation(
                client=one.client,
                text=asked,
                position=one.invoked,
                invoked_us=times_us[one.invoked],
                returned_us=returned,
                given_up_us=self.key_history.given_up_us.get(one.invoked),
                result=None if returned is None else told,
            )

    def command(
        self, words: Sequence[bytes], name: str | None, on_reply: Callable[[Reply], None]
    ) -> Callable[[], None]:
        ask = self.server_operator.send_command
        if name is None:
            return ask(self.cluster.addresses, tuple(words), is_not_rejected, on_reply)
        address = self.nemesis.machine(name).client_address
        waits = self._scenario.workload.clients and blocking_timeout_us(tuple(words))
        return ask(
            [address],
            tuple(words),
            lambda _: True,
            on_reply,
            _BLOCKING_BEHAVIOUR if waits else _NO_REDIRECTS,
        )

    # --- the calm -------------------------------------------------------------------------

    def _run_recovery_phase(self) -> None:
        self.cluster.upgrade()
        super()._run_recovery_phase()

    def _await_progress(self) -> None:
        """A client writes something. It prefers healed nodes: the others take seconds to refuse."""
        # Memory may be full by an operator's order.
        write = (
            (b"DEL", PROGRESS_KEY)
            if self._scenario.workload.operators
            else (b"SET", PROGRESS_KEY, b"")
        )
        healed = [
            one.client_address for one in self.cluster.machines if one.name in self._healed_quorum
        ]
        self.execute(write, [*self.cluster.addresses, *healed * len(self.node_names)])

    def _stop_clients(self) -> None:
        for asking in self._redis_clients:
            asking.is_over = True

    def _are_clients_answered(self) -> bool:
        return all(one.is_idle and asking.is_done for asking, one in self._redis_clients.items())

    # --- judgement ----------------------------------------------------------------------

    def _kill_clients(self) -> None:
        for process in self.cluster.clients.values():
            process.kill()

    def _check_when_idle(self) -> None:
        self._check_idle_memory()
        self._invariants.check_all()
        promises = self.cluster.reply_checker
        promises.check_acknowledged_applied()
        for asking in self._redis_clients:
            if isinstance(asking, RandomRequests):
                asking.order_checker.check(promises.log_positions.get)
        self.key_history.close()
        workload = self._scenario.workload
        unknowable = counter_keys(workload) if promises.has_forced_recovery else ()
        for chapter in self.key_history.histories_to_check():
            known = [operation for operation in chapter if operation.key not in unknowable]
            check_linearizable(known, StringKey(), KeyDialect())

    def execute(self, request: Request, addresses: Sequence[str] = ()) -> Reply:
        """What a client is told that tries these addresses, or all."""
        addresses = addresses or self.cluster.addresses
        ask = partial(self.server_operator.send_command, addresses, request, is_acknowledged)
        return self._await_reply(ask, f"{b' '.join(request)!r} is not answered")

    def _await_reply(
        self, ask: Callable[[Callable[[Reply], None]], object], otherwise: str
    ) -> Reply:
        replies: list[Reply] = []
        ask(replies.append)
        self.run_until(lambda: bool(replies), otherwise)
        return replies[0]

    @property
    def node_names(self) -> Sequence[str]:
        return [machine.name for machine in self.cluster.machines]

    def _make_idle_check(self) -> IdleMemoryCheck:
        return make_idle_check(self.cluster)

    def _check_memory(self, number: int) -> None:
        machines = self.cluster.machines
        check_busy_memory(machines[number % len(machines)], self._scenario.limits)

    def _on_violation(self) -> None:
        self.cluster.event_recorder.flush_partial_event()
