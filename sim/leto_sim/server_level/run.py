"""What all runs at server level share: whole servers, their clients, and the final judgement.

The operator founds the cluster. In the end every key is read from every node, and the clients'
histories are judged. `level` chooses the subclass for a scenario.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from textwrap import wrap
from typing import Final, TypeAlias

import attrs

from leto.raft.config import KIB, MIB
from leto.raft.types import Micros
from leto.resp import OK, Reply, Request
from leto_sim.checkers.memory import Rest
from leto_sim.checkers.state_machine import shown
from leto_sim.faults import JumpClock
from leto_sim.lincheck.history import write_history
from leto_sim.lincheck.strings import KeyDialect, StringKey
from leto_sim.lincheck.witness import describe_operation
from leto_sim.parts import KEYS_AND_VALUES, Parts, called_object, keys_and_values
from leto_sim.result import PropertyViolated
from leto_sim.run import Run
from leto_sim.screen import Asked
from leto_sim.server_level.applications.any_command import AnyRequests
from leto_sim.server_level.applications.lifetimes import LIVES_MS
from leto_sim.server_level.applications.roster import Applications
from leto_sim.server_level.audit import WRITE_BRIEFLY, Audit, check_holdings
from leto_sim.server_level.bounds import check_at_work, rest_of
from leto_sim.server_level.client_sockets import waits_us
from leto_sim.server_level.cluster import OLDER, ServerCluster
from leto_sim.server_level.history import History
from leto_sim.server_level.key_comparison import changes_of, in_words
from leto_sim.server_level.nemesis import ServerNemesis
from leto_sim.server_level.objects import new_object
from leto_sim.server_level.operator import ServerOperator, is_carried_out, is_heard_of
from leto_sim.server_level.promises import FINAL_AFTER_US, PROGRESS, Promises
from leto_sim.server_level.redis_client import Asking, Manners, Questions, RedisClient
from leto_sim.server_level.requests import (
    RandomRequests,
    ReplicaReader,
    SessionRequests,
    replica_manners,
    tally_keys,
)
from leto_sim.server_level.scenario import ALL_HAVE_JOINED_US, ServerScenario
from leto_sim.trace import KEY
from leto_sim.workloads import check_order
from leto_sim.world.randomness import stream
from leto_sim.world.time import MS, SECOND, noticing_standstill

LOADED_STAYS: Final = "a script that was loaded stays until it is flushed"

_STAYS: Final = Manners(follows=False)
_WAITS: Final = Manners(follows=False, idle_us=SECOND, patience_us=3_600 * SECOND)
_EMPLOYED: Final = Manners(follows=False, idle_us=50 * MS)
_ELECTIONS_TO_RECOVER: Final = 60  # election timeouts: many, since the settings are extreme
_RECOVERY_US: Final = 60 * SECOND  # beside them: for dials, handshakes and clients' patience
_EXPIRY_SLACK_MS: Final = 500
_CLOCKS_AGREE_MS: Final = 3_000  # so long after they were set, the log follows them
ODD_ONE_OUT: Final = 3  # so many nodes tell which of them is wrong
BACK_US: Final = 5 * SECOND  # until nodes have dialled each other again
_CHANGES_SHOWN: Final = 2
_ORDERS_SHOWN: Final = 3
_YEAR_MS: Final = 365 * 86_400_000
_COUNTERS_ABANDON: Final = 0.02  # hang up so often: then they have something to repeat

JudgedRequests: TypeAlias = RandomRequests | SessionRequests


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
        self._redis_clients: list[RedisClient] = []
        self._asking: list[Asking] = []  # what each of them asks for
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

    def _employ(self) -> None:
        scenario, workload = self._scenario, self._scenario.workload
        history = self.key_history
        self.servers.on_forced = history.forced
        addresses = self.cluster.addresses
        hurried = attrs.evolve(scenario.manners, abandon_chance=_COUNTERS_ABANDON)
        kinds: Sequence[tuple[str, int, type[JudgedRequests], Manners]] = (
            ("c", workload.clients, RandomRequests, scenario.manners),
            ("s", workload.counters, SessionRequests, hurried),
            ("r", workload.replica_readers, ReplicaReader, replica_manners(scenario.manners)),
        )
        for letter, count, kind, manners in kinds:
            for number in range(count):
                name = f"{letter}{number + 1}"
                asking = kind(name, workload, history, stream(scenario.seed, "errands", name))
                its = addresses if letter != "r" else [addresses[number % scenario.nodes]]
                self._run_client(name, its, asking, manners)
        if scenario.older_level and scenario.nodes > 1:  # it would lead as one that knows all
            words = (b"RAFT", b"PRIORITY", OLDER.encode(), b"0")
            self.scheduler.after(ALL_HAVE_JOINED_US // 2, self._order, words)
        self._applications = Applications(self.cluster, workload)
        for name, application, manners in self._applications.employ():
            self._run_client(name, addresses, application, manners)

    def _order(self, words: Request) -> None:
        self.servers.ask(self.cluster.addresses, words, lambda reply: reply == OK, lambda _: None)

    def _run_client(
        self, name: str, addresses: Sequence[str], asking: Asking, manners: Manners
    ) -> None:
        if self._scenario.older_level:
            manners = attrs.evolve(manners, begins_us=ALL_HAVE_JOINED_US)
        self._redis_clients.append(self.cluster.run_client(name, addresses, asking, manners))
        self._asking.append(asking)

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

    def owes(self, name: str, request: Request) -> bool:
        life = self.nemesis.machine(name).life
        return life is not None and life.clients.owes(request)

    # --- the calm -------------------------------------------------------------------------

    def _calm(self) -> None:
        self.cluster.upgrade()
        for asking in self._asking:
            # Readers of replicas take most of the time.
            asking.is_over |= isinstance(asking, ReplicaReader) or gives_orders(asking)
        super()._calm()

    def _outlast(self) -> None:
        """All clients rest: what they have asked for is final then, also when all nodes are back."""
        if self.cluster.runs_own_machine:
            return
        self._let_rest(rests=True)
        self._run_for(FINAL_AFTER_US)
        self._await_progress()
        self.cluster.promises.final_after = self.cluster.panel.ledger.last.index

    def _let_rest(self, *, rests: bool) -> None:
        for client in self._redis_clients:
            client.is_resting = rests

    def _await_progress(self) -> None:
        """A client writes something. It prefers healed nodes: the others take seconds to refuse."""
        # Memory may be full by an operator's order.
        write = (b"DEL", PROGRESS) if self._scenario.workload.operators else (b"SET", PROGRESS, b"")
        healed = [one.client_address for one in self.cluster.machines if one.name in self._core]
        self.answer_to(write, [*self.cluster.addresses, *healed * len(self.names)])

    def _stop_clients(self) -> None:
        for asking in self._asking:
            asking.is_over = True

    def _are_clients_answered(self) -> bool:
        return all(client.is_idle for client in self._redis_clients) and all(
            asking.is_done for asking in self._asking
        )

    # --- judgement ----------------------------------------------------------------------

    def _judge(self) -> None:
        self._kill_clients()  # they have heard all
        self._await_agreement()
        self._look_at_removed()
        self._audit()
        # With tiny batches or pieces, a write rightly waits for hundreds of entries or disk reads.
        limits, config = self._scenario.limits, self._scenario.config
        is_quick = limits.batch_commands_max > 1 and limits.batch_bytes_max >= MIB
        is_quick &= limits.snapshot_piece_bytes >= KIB
        trips_us = 100 * self._scenario.weather.delay_tail_us  # entries may travel one by one
        for life in filter(None, [one.life for one in self.cluster.machines if is_quick]):
            life.clients.prompt_us = SECOND + 3 * config.election_timeout_max_us + trips_us
        with noticing_standstill(self.scheduler):
            self._applications.judge(self)
            self._kill_clients()
            if not self._scenario.workload.is_alone:  # or a late SCRIPT FLUSH may come
                self._look_after_years()
        self._judge_at_rest()
        if self._scenario.joins_all:  # empty machines start, and must wait for the one with data
            self.servers.lose_quorum(self.cluster.machines)
            self._run_for(BACK_US)

    def _look_after_years(self) -> None:
        """After ten years, all keys and fields with an expiry are gone, but no loaded script."""
        self.answer_to((b"EVAL", b"return 1", b"0"))
        digest = self.answer_to((b"SCRIPT", b"LOAD", b"return 1"))
        self._run_for(self._let_clocks_pass(years=10))  # longer than keys of conversations live
        for machine in self.cluster.machines:
            check_holdings(machine)
        if isinstance(digest, bytes) and self.answer_to((b"SCRIPT", b"EXISTS", digest)) != (1,):
            raise PropertyViolated(
                LOADED_STAYS, "a script is gone ten years after EVAL and SCRIPT LOAD"
            )

    def _kill_clients(self) -> None:
        for process in self.cluster.clients.values():
            process.kill()

    def _judge_at_rest(self) -> None:
        self._come_to_rest()
        self._invariants.look_at_last()
        promises = self.cluster.promises
        promises.settle()
        for asking in self._asking:
            if isinstance(asking, RandomRequests):
                asking.order.check(promises.places.get)
        self.key_history.close()
        workload = self._scenario.workload
        unknowable = tally_keys(workload) if promises.has_forced else ()
        for chapter in self.key_history.judged():
            known = [operation for operation in chapter if operation.key not in unknowable]
            check_order(known, StringKey(), KeyDialect())

    def _look_at_removed(self) -> None:
        """Nodes that have left know it by now: else they would serve old data for ever."""
        removed = self.cluster.removed
        for machine in removed:
            if machine.process is not None:
                machine.process.resume()
        names = ", ".join(machine.name for machine in removed)
        self.run_until(
            lambda: all(machine.process is None for machine in removed),
            f"nodes that were removed, {names}, do not learn it",
        )

    def _answer_at(self, name: str, request: Request) -> Reply:
        return self.answer_to(request, [self.nemesis.machine(name).client_address])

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

    def employ(self, name: str, node: str, asking: Questions) -> None:
        """Has a client ask one node, and hear what it is told."""
        self.cluster.run_client(
            name, [self.nemesis.machine(node).client_address], asking, _EMPLOYED
        )

    def pause(self) -> None:
        """Let the world go on for a while."""
        self._run_for(SECOND // 2)

    @property
    def _has_log_gone_back(self) -> bool:
        """Where most clocks were set back, or others joined a node that was ahead of them."""
        return self.cluster.latest_unix_ms > self.cluster.latest_time_ms()

    def _let_clocks_pass(self, years: int = 1) -> Micros:
        """Keys live on then, as with Redis: until clocks pass them. How long the log needs for it."""
        for machine in self.cluster.machines:
            machine.clock.unix_offset_ms += years * _YEAR_MS
        return _CLOCKS_AGREE_MS * MS

    def _audit(self) -> None:
        workload = self._scenario.workload
        life_ms = max(workload.life_ms_max, *LIVES_MS)
        life_us = (life_ms + _EXPIRY_SLACK_MS) * MS * 11 // 10
        faults = [planned.fault for planned in self._scenario.plan]
        is_set_back = any(isinstance(fault, JumpClock) and fault.by_ms < 0 for fault in faults)
        wait_us = self._let_clocks_pass() if is_set_back or self._has_log_gone_back else 0
        if workload.recorded:
            self.answer_to(WRITE_BRIEFLY)
        self._run_for(wait_us + life_us)
        if self._has_log_gone_back:  # only now
            self._run_for(self._let_clocks_pass() + life_us)
        machines = self.cluster.machines
        for machine in machines:
            check_holdings(machine)
        audits = [Audit(self.cluster, one, workload, self.key_history) for one in machines]
        self.run_until(lambda: all(audit.is_done for audit in audits), "the last requests fail")
        for audit in audits:
            audit.compare_with(audits[0])

    def _rest(self) -> Rest:
        return rest_of(self.cluster)

    def _check_memory(self, number: int) -> None:
        machines = self.cluster.machines
        check_at_work(machines[number % len(machines)], self._scenario.limits)

    def _break_off(self) -> None:
        self.cluster.break_off()


def gives_orders(asking: Asking) -> bool:
    return isinstance(asking, AnyRequests) and asking.orders
