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
from leto_sim.checkers.memory import Rest
from leto_sim.checkers.state_machine import shown
from leto_sim.lincheck.history import write_history
from leto_sim.lincheck.strings import KeyDialect, StringKey
from leto_sim.lincheck.witness import describe_operation
from leto_sim.parts import KEYS_AND_VALUES, Parts, called_object, keys_and_values
from leto_sim.result import PropertyViolated
from leto_sim.run import Run
from leto_sim.screen import Asked
from leto_sim.server_level.bounds import check_at_work, rest_of
from leto_sim.server_level.client_sockets import waits_us
from leto_sim.server_level.cluster import ServerCluster
from leto_sim.server_level.history import History
from leto_sim.server_level.key_comparison import changes_of, in_words
from leto_sim.server_level.nemesis import ServerNemesis
from leto_sim.server_level.objects import new_object
from leto_sim.server_level.operator import ServerOperator, is_carried_out, is_heard_of
from leto_sim.server_level.promises import PROGRESS, Promises
from leto_sim.server_level.redis_client import Asking, Manners, RedisClient
from leto_sim.server_level.requests import RandomRequests, tally_keys
from leto_sim.server_level.scenario import ALL_HAVE_JOINED_US, ServerScenario
from leto_sim.trace import KEY
from leto_sim.workloads import check_order
from leto_sim.world.time import SECOND

_STAYS: Final = Manners(follows=False)
_WAITS: Final = Manners(follows=False, idle_us=SECOND, patience_us=3_600 * SECOND)
_ELECTIONS_TO_RECOVER: Final = 60  # election timeouts: many, since the settings are extreme
_RECOVERY_US: Final = 60 * SECOND  # beside them: for dials, handshakes and clients' patience
ODD_ONE_OUT: Final = 3  # so many nodes tell which of them is wrong
_CHANGES_SHOWN: Final = 2
_ORDERS_SHOWN: Final = 3


class ServerLevelRun(Run):
    level = "server"
    _can_join_under_load = False  # with some settings a node never catches up with the clients
    _core_share = 0.2  # it takes as long as all the rest
    _cluster_kind: Callable[..., ServerCluster] = ServerCluster
    _nemesis_kind: Callable[..., ServerNemesis] = ServerNemesis

    def __init__(
        self, scenario: ServerScenario, parts: Parts = KEYS_AND_VALUES, *, traced: bool = False
    ) -> None:
        self._scenario = scenario
        self._patience_us = _ELECTIONS_TO_RECOVER * scenario.config.election_timeout_max_us
        self._patience_us += _RECOVERY_US
        own = None if parts.machine in (keys_and_values, called_object) else parts
        self._redis_clients: dict[Asking, RedisClient] = {}  # by what each asks for
        # What a caller writes by hand may look like the clients' own values.
        promises = None if own or scenario.workload.clients else Promises(lambda _: ())
        made = new_object if parts.machine is called_object else None
        self.cluster = self._cluster_kind(
            scenario, own, traced=traced, promises=promises, new_object=made
        )
        self.servers = ServerOperator(self.cluster)
        nemesis = self._nemesis_kind(self.cluster, self.servers)
        super().__init__(self.cluster, parts, nemesis, self.servers)
        self.key_history = History(self.cluster.promises, lambda: self.scheduler.now)
        self._employ()

    @abstractmethod
    def _employ(self) -> None: ...  # starts the clients

    def _run_client(
        self, name: str, addresses: Sequence[str], asking: Asking, manners: Manners
    ) -> None:
        if self._scenario.older_level:
            manners = attrs.evolve(manners, begins_us=ALL_HAVE_JOINED_US)
        self._redis_clients[asking] = self.cluster.run_client(name, addresses, asking, manners)

    # --- what others look at ------------------------------------------------------------

    def compare_contents(self) -> None:
        """Those of a user's machines; keys and values are compared where snapshots are taken."""
        if self.cluster.runs_own_machine:
            super().compare_contents()

    def _past(self, fault: PropertyViolated) -> Iterator[str]:
        """Also the last changes of the violation's keys, and of users, settings and databases."""
        yield from super()._past(fault)
        panel = self.cluster.panel
        for key, number in KEY.findall(fault.explanation):
            entries = filter(None, map(panel.safety.entry_at, range(panel.commits + 1)))
            for change in [*changes_of(key.encode(), int(number), entries)][-_CHANGES_SHOWN:]:
                yield from wrap(change, subsequent_indent="  ")
        for event, words in sorted(self.cluster.last_orders.values())[-_ORDERS_SHOWN:]:
            yield f"{in_words(words)[:100]!r} was done at event {event}"

    def _hold_ups(self) -> Iterator[str]:
        for life in filter(None, [machine.life for machine in self.cluster.machines]):
            if refusal := life.clients.refusal:
                yield f"{life.name} answers {shown(in_words(refusal[0]))} with {refusal[1]}"

    def history_lines(self) -> Iterator[str]:
        self.key_history.close()
        return write_history(self.key_history.operations, KeyDialect())

    def operations(self) -> Iterator[Asked]:
        self.key_history.close()
        times_us, dialect = self.key_history.times_us, KeyDialect()
        for one in self.key_history.operations:
            returned = None if one.returned is None else times_us[one.returned]
            asked, told = describe_operation(one, dialect)
            yield Asked(
                client=one.client,
                text=asked,
                place=one.invoked,
                invoked_us=times_us[one.invoked],
                returned_us=returned,
                given_up_us=self.key_history.given_up_us.get(one.invoked),
                result=None if returned is None else told,
            )

    def command(
        self, words: Sequence[bytes], name: str | None, told: Callable[[Reply], None]
    ) -> Callable[[], None]:
        ask = self.servers.ask
        if name is None:
            return ask(self.cluster.addresses, tuple(words), is_heard_of, told)
        address = self.nemesis.machine(name).client_address
        waits = self._scenario.workload.clients and waits_us(tuple(words))
        return ask([address], tuple(words), lambda _: True, told, _WAITS if waits else _STAYS)

    # --- the calm -------------------------------------------------------------------------

    def _calm(self) -> None:
        self.cluster.upgrade()
        super()._calm()

    def _await_progress(self) -> None:
        """A client writes something. It prefers healed nodes: the others take seconds to refuse."""
        # Memory may be full by an operator's order.
        write = (b"DEL", PROGRESS) if self._scenario.workload.operators else (b"SET", PROGRESS, b"")
        healed = [one.client_address for one in self.cluster.machines if one.name in self._core]
        self.answer_to(write, [*self.cluster.addresses, *healed * len(self.names)])

    def _stop_clients(self) -> None:
        for asking in self._redis_clients:
            asking.is_over = True

    def _are_clients_answered(self) -> bool:
        return all(one.is_idle and asking.is_done for asking, one in self._redis_clients.items())

    # --- judgement ----------------------------------------------------------------------

    def _kill_clients(self) -> None:
        for process in self.cluster.clients.values():
            process.kill()

    def _judge_at_rest(self) -> None:
        self._come_to_rest()
        self._invariants.look_at_last()
        promises = self.cluster.promises
        promises.settle()
        for asking in self._redis_clients:
            if isinstance(asking, RandomRequests):
                asking.order.check(promises.places.get)
        self.key_history.close()
        workload = self._scenario.workload
        unknowable = tally_keys(workload) if promises.has_forced else ()
        for chapter in self.key_history.judged():
            known = [operation for operation in chapter if operation.key not in unknowable]
            check_order(known, StringKey(), KeyDialect())

    def answer_to(self, request: Request, addresses: Sequence[str] = ()) -> Reply:
        """What a client is told that tries these addresses, or all."""
        addresses = addresses or self.cluster.addresses
        ask = partial(self.servers.ask, addresses, request, is_carried_out)
        return self._awaited(ask, f"{b' '.join(request)!r} is not answered")

    def _awaited(self, ask: Callable[[Callable[[Reply], None]], object], otherwise: str) -> Reply:
        replies: list[Reply] = []
        ask(replies.append)
        self.run_until(lambda: bool(replies), otherwise)
        return replies[0]

    @property
    def names(self) -> Sequence[str]:
        return [machine.name for machine in self.cluster.machines]

    def _rest(self) -> Rest:
        return rest_of(self.cluster)

    def _check_memory(self, number: int) -> None:
        machines = self.cluster.machines
        check_at_work(machines[number % len(machines)], self._scenario.limits)

    def _break_off(self) -> None:
        self.cluster.diary.break_off()
