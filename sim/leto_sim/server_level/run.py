"""Runs at server level: whole servers, bytes and all (`leto_sim.run`).

The cluster is founded by the operator's way. Of keys and values every key is read from every node
in the end, and the clients' histories are judged; a user's machine has programs for clients.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from random import Random
from textwrap import wrap
from typing import Final, TypeAlias

import attrs

from leto.machine import StateMachine
from leto.raft import Config
from leto.raft.actions import Readable
from leto.raft.config import MIB
from leto.raft.events import ReadPolicy
from leto.raft.types import Micros
from leto.resp import OK, Reply, Request
from leto.server import WriteMode
from leto.server.program import NotDone, NotLeader, Unknown
from leto.server.world import ClockTicked
from leto_sim.checkers.memory import Rest
from leto_sim.checkers.state_machine import shown
from leto_sim.faults import LEADER, ChangeKey, JumpClock, ResetStreams
from leto_sim.habits import Habits
from leto_sim.levels import Level
from leto_sim.lincheck.history import write_history
from leto_sim.lincheck.strings import KeyDialect, StringKey
from leto_sim.lincheck.witness import describe_operation
from leto_sim.parts import (
    CALLED_OBJECT,
    KEYS_AND_VALUES,
    REGISTERS,
    Parts,
    called_object,
    keys_and_values,
)
from leto_sim.result import PropertyViolated
from leto_sim.run import Run, WorkloadRun
from leto_sim.scenario import changed
from leto_sim.screen import Asked
from leto_sim.server_level.applications.any_command import AnyRequests, ways
from leto_sim.server_level.applications.lifetimes import LIVES_MS
from leto_sim.server_level.applications.roster import Applications
from leto_sim.server_level.applications.rules import KNOWN_EVERYWHERE
from leto_sim.server_level.audit import WRITE_BRIEFLY, Audit, check_holdings
from leto_sim.server_level.bounds import check_at_work, rest_of
from leto_sim.server_level.client_sockets import waits_us
from leto_sim.server_level.cluster import OLDER, ServerCluster
from leto_sim.server_level.history import History
from leto_sim.server_level.key_comparison import changes_of, in_words, key_named
from leto_sim.server_level.nemesis import CHANGED, ServerNemesis
from leto_sim.server_level.objects import Callers, FoldedObject, new_object
from leto_sim.server_level.operator import ServerOperator, is_carried_out, is_heard_of
from leto_sim.server_level.program_clients import Clientele, ProgramClient, fate_of_answer
from leto_sim.server_level.promises import FINAL_AFTER_US, PROGRESS, Promises
from leto_sim.server_level.redis_client import Asking, Manners, Questions, RedisClient
from leto_sim.server_level.requests import (
    RandomRequests,
    ReplicaReader,
    SessionRequests,
    Workload,
    replica_manners,
    tally_keys,
)
from leto_sim.server_level.scenario import (
    ALL_HAVE_JOINED_US,
    ServerScenario,
    draw_server_scenario,
)
from leto_sim.simulated_cluster import Answer, MaybeApplied, NotApplied
from leto_sim.trace import KEY
from leto_sim.workloads import Propose, check_order
from leto_sim.world.randomness import stream
from leto_sim.world.time import MS, SECOND, noticing_standstill

READY_TO_LEAD: Final = "a node that can take writes is elected before one that cannot"
LOADED_STAYS: Final = "a script that was loaded stays until it is flushed"

_NO_CLIENTS: Final = Workload(clients=0)
_STAYS: Final = Manners(follows=False)
_WAITS: Final = Manners(follows=False, idle_us=SECOND, patience_us=3_600 * SECOND)
_EMPLOYED: Final = Manners(follows=False, idle_us=50 * MS)
_ELECTIONS_TO_RECOVER: Final = 60  # election timeouts: many, since the settings are extreme
_RECOVERY_US: Final = 60 * SECOND  # beside them: for dials, handshakes and clients' patience
_EXPIRY_SLACK_MS: Final = 500
_CLOCKS_AGREE_MS: Final = 3_000  # so long after they were set, the log follows them
_DISTURBANCES: Final = 6
_EVENTS: Final = (b"Kx", b"Eg$", b"Ee")  # that an operator asks for
_DONE_AT_WORK: Final = 60  # steps of conversations, between two of them
_EVENTS_AT_WORK: Final = 1_000  # at most
_WITH_POWER: Final = 0.5
_FOR_LONG: Final = 0.5  # the share of cuts
_BETWEEN_LOOKS_US: Final = SECOND // 4
_CHANGED: Final = 0.4  # the share of runs in which a node comes to hold something else
_ODD_ONE_OUT: Final = 3  # so many nodes tell which of them is wrong
_BACK_US: Final = 5 * SECOND  # until nodes have dialled each other again
_TRAILING: Final = 10  # entries behind a snapshot
_TRAILING_MAX: Final = 20  # so many are written, so that a node needs a snapshot
_RULE: Final = (b"ACL", b"SETUSER", b"zoe", b"reset", b"on", b">pw")
_USERS: Final = (b"ACL", b"LIST")
_SLOW_ENTRIES: Final = 16  # a slow node applies so many in an election timeout
_CHANGES_SHOWN: Final = 2
_ORDERS_SHOWN: Final = 3
_YEAR_MS: Final = 365 * 86_400_000
_COUNTERS_ABANDON: Final = 0.02  # hang up so often: then they have something to repeat

JudgedRequests: TypeAlias = RandomRequests | SessionRequests
# They have had their time when applications are disturbed at work.
_NOT_AT_WORK: Final = (RandomRequests, SessionRequests, AnyRequests)


class ServerLevelRun(Run):
    """A run with Leto's own keys and values."""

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
            asking.is_over |= isinstance(asking, ReplicaReader) or _gives_orders(asking)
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

    def _work_on(self) -> None:
        """Meanwhile nodes are restarted, restored and not heard of; and another one leads."""
        rng, nemesis = stream(self._scenario.seed, "work"), self.nemesis
        # Where users change all the time, the leader refuses each late batch for that reason.
        if self.cluster.promises.final_after is None and not self._scenario.workload.guests:
            if self._scenario.writes is WriteMode.FORWARD and self._cut_off(self._follower(rng)):
                self._let_work()
                self._outlast()
            nemesis.mend_links()
        if self.cluster.promises.final_after is not None:
            self._run_for(_BACK_US)
            self.cluster.promises.final_after = None
        if self._scenario.workload.operators:
            self._undo_orders()
        if self._scenario.entry_us and len(self.names) >= _ODD_ONE_OUT:
            self._lose_leader_during_a_start()
        self._let_rest(rests=False)
        if not self._scenario.workload.recorded or self.cluster.runs_own_machine:
            return
        for asking in self._asking:
            asking.is_over |= isinstance(asking, _NOT_AT_WORK)
        if len(self.names) >= _ODD_ONE_OUT and rng.random() < _CHANGED:
            nemesis.perform(ChangeKey(rng.randrange(len(self.names))))
        self.answer_to((b"CONFIG", b"SET", b"notify-keyspace-events", rng.choice(_EVENTS)))
        for _ in range(_DISTURBANCES):
            self._disturb(rng)
        self._let_rest(rests=True)
        self._applications.end_shifts(self)
        if self.cluster.panel.safety.may_differ:
            self._heal_content()
        self._return_to_silence(self._follower(rng))
        self._let_rest(rests=False)

    def _follower(self, rng: Random) -> str:
        leader = self.nemesis.pick(LEADER)
        return rng.choice([name for name in self.names if name != leader] or self.names)

    def _cut_off(self, name: str) -> bool:
        """Cut a follower off from the leader, if the others can go on."""
        leader, running = self.nemesis.pick(LEADER), [m for m in self.cluster.machines if m.life]
        has_spare = self.cluster.is_whole and len(running) == len(self.names) >= _ODD_ONE_OUT
        if leader is None or leader == name or not has_spare:
            return False
        self.nemesis.cut(leader, name)
        return True

    def _return_to_silence(self, name: str) -> None:
        """A node comes back by a snapshot, or restarts alone, and no later entry helps it."""
        nemesis = self.nemesis
        shifts = [self._applications.begin_shift(self, [name]) for _ in range(2)]
        self.pause()
        self._write_at(name)
        if was_away := self._cut_off(name):
            for shift in shifts:
                shift.supply()
            self._run_for(self._scenario.limits.reply_within_us + SECOND)  # no write waits there
            for number in range(min(self._scenario.config.trailing_entries, _TRAILING_MAX) + 1):
                self._answer_at(nemesis.pick(LEADER) or name, (*_RULE, b"~%d" % number))
            self._answer_at(nemesis.pick(LEADER) or name, (b"SAVE",))
            for other in self.cluster.machines:  # or the entries would still be on their way
                self.cluster.network.reset(other.host, nemesis.machine(name).host)
            self.pause()
            nemesis.mend_links()
        self._applications.end_shifts(self)
        self.run_until(lambda: self.is_quiet, "the nodes do not come to agree")
        if was_away and (told := self._answer_at(name, (b"AUTH", b"zoe", b"pw"))) != OK:
            what = f"{name} answers {told!r} to a user that was made while the node was cut off"
            raise PropertyViolated(KNOWN_EVERYWHERE, what, node=name)
        self._write_at(name)
        self.answer_to((*_RULE, b">new"))
        self.run_until(lambda: self.is_quiet, "the nodes do not come to agree")
        users = self._answer_at(name, _USERS)
        nemesis.isolate(name)
        nemesis.crash(name)
        nemesis.start(name)
        if (shown := self._answer_at(name, _USERS)) != users:
            what = f"{name} had the users {users!r}, and has {shown!r} after a restart without a leader"
            raise PropertyViolated(KNOWN_EVERYWHERE, what, node=name)
        nemesis.mend_links()

    def _write_at(self, name: str) -> None:
        if self._scenario.writes is WriteMode.FORWARD:
            self._answer_at(name, (b"DEL", PROGRESS))

    def _disturb(self, rng: Random) -> None:
        """One short fault, during which workers that have begun to wait get their jobs."""
        nemesis, kind, leader = self.nemesis, rng.randrange(7), self.nemesis.pick(LEADER)
        name = self._follower(rng) if kind in {4, 5} else rng.choice(self.names)
        shift = self._applications.begin_shift(self, rng.choice(([name], [name], self.names)))
        self._let_work()
        shift.supply()
        match kind:
            case 0:
                nemesis.transfer_leadership()
            case 1:
                nemesis.take_snapshot(name)
                self._let_work()
                nemesis.crash(name, with_power=rng.random() < _WITH_POWER)
                nemesis.start(name)
            case 2:
                nemesis.perform(ResetStreams(self.names.index(name)))
            case 3:
                name = rng.choice((name, leader or name))
                nemesis.fill_disk(name)
                self._let_work()
                nemesis.fill_disk(name, is_full=False)
            case 4 | 5 if leader not in {None, name}:  # what it asks for is done
                nemesis.cut(leader, name, one_way=True)
                self._let_work()
                nemesis.take_snapshot(leader)
                self._let_work()
                if rng.random() < _FOR_LONG:  # so long that clients are told something
                    self._run_for(self._scenario.limits.reply_within_us)
                    self._let_work()
                nemesis.mend_links()
            case _:
                nemesis.take_snapshot(name)

    def _lose_leader_during_a_start(self) -> None:
        """A node that has much of its log to apply is not elected: it would take no writes."""
        self._let_rest(rests=True)
        self.run_until(lambda: self.operator.is_idle and self.is_quiet, "the nodes do not agree")
        nemesis, config, old = self.nemesis, self._scenario.config, self.cluster.leader
        others = [one for one in self.cluster.machines if one.life is not old]
        slow = min(others, key=lambda one: one.node_id or 0)  # the first to campaign
        if old is None or old.status.configuration.lease_us:
            return
        nemesis.crash(slow.name, with_power=False)
        slow.entry_us = config.election_timeout_min_us // _SLOW_ENTRIES
        nemesis.start(slow.name)
        self.run_until(lambda: slow.entries_behind is not None, f"{slow.name} does not start")
        nemesis.crash(old.name, with_power=False)
        self.run_until(lambda: self.cluster.leader is not None, "no node is elected")
        if self.cluster.leader is slow.life and (slow.entries_behind or 0) > 3 * _SLOW_ENTRIES:
            what = f"{slow.name} is elected with {slow.entries_behind} committed entries to apply"
            raise PropertyViolated(READY_TO_LEAD, f"{what}, beside nodes that have none")
        slow.entry_us = 0
        nemesis.heal_all()

    def _heal_content(self) -> None:
        """Nodes that compare what they hold find what a fault has changed on one of them."""
        look = (b"HGET", CHANGED, b"field")

        def is_healed() -> bool:
            self._run_for(_BETWEEN_LOOKS_US)
            values = [self._answer_at(name, look) for name in self.names]
            # A snapshot may have carried the wrong value on. With a tie, no node is healed.
            is_tie = 2 * values.count(b"wrong") == len(values)
            return None not in values and (is_tie or len(set(values)) == 1)

        self.answer_to((b"RAFT", b"COMPARE"))
        self.run_until(is_healed, f"{key_named(CHANGED)}, which differs on one node, is not healed")

    def _undo_orders(self) -> None:
        """Memory has no limit, every node has a vote, and may lead."""
        clients = zip(self._redis_clients, self._asking, strict=True)
        operators = [one for one, asking in clients if _gives_orders(asking)]
        self.run_until(lambda: all(one.is_idle for one in operators), "orders are not answered")
        self.answer_to((b"CONFIG", b"SET", b"maxmemory", b"0"))
        for name in map(str.encode, self.names):
            self.answer_to((b"RAFT", b"ROLE", name, b"VOTER"))
            self.answer_to((b"RAFT", b"PRIORITY", name, b"1"))

    def _let_work(self) -> None:
        """Until applications have done something, or that takes too long."""
        scheduler, journal, done = self.scheduler, self.journal, self._applications.done
        events_max, end = journal.events + _EVENTS_AT_WORK, scheduler.now + SECOND
        while journal.events < events_max and scheduler.now < end:
            if self._applications.done > done + _DONE_AT_WORK:
                return
            scheduler.step()

    def _await_progress(self) -> None:
        """A client that tries everywhere writes something."""
        # Memory may be full by an operator's order.
        write = (b"DEL", PROGRESS) if self._scenario.workload.operators else (b"SET", PROGRESS, b"")
        self.answer_to(write)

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
        # With tiny batches, a write rightly waits behind hundreds of entries of other clients.
        limits = self._scenario.limits
        is_quick = limits.batch_commands_max > 1 and limits.batch_bytes_max >= MIB
        for life in filter(None, [one.life for one in self.cluster.machines if is_quick]):
            life.clients.prompt_us = SECOND + 3 * self._scenario.config.election_timeout_max_us
        with noticing_standstill(self.scheduler):
            self._applications.judge(self)
            self._kill_clients()
            if not self._scenario.workload.is_alone:  # or a late SCRIPT FLUSH may come
                self._look_after_years()
        self._judge_at_rest()
        if self._scenario.joins_all:  # empty machines start, and must wait for the one with data
            self.servers.lose_quorum(self.cluster.machines)
            self._run_for(_BACK_US)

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
        life_ms = max(workload.life_ms_max, max(LIVES_MS) if workload.expiries else 0)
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


def _gives_orders(asking: Asking) -> bool:
    return isinstance(asking, AnyRequests) and asking.orders


class MachineRun(WorkloadRun, ServerLevelRun):
    """A run with a user's machine."""

    def _employ(self) -> None:
        workload, manners = self._scenario.workload, self._scenario.manners
        habits = Habits(
            clients=workload.clients,
            keys=workload.keys,
            reads=workload.reads,
            burst_max=workload.pipeline_max,
            thinking_us=manners.think_us,
            patience_us=manners.patience_us,
        )
        self.clientele = Clientele(self.cluster, self.parts, habits)
        self.history = self.clientele.history
        self._clients = [
            ProgramClient(f"p{number + 1}", self.clientele) for number in range(habits.clients)
        ]
        for client in self._clients:
            client.think()

    def _await_progress(self) -> None:
        """Something is committed, if clients write anything."""
        panel, before = self.cluster.panel, self.cluster.panel.commits
        self.run_until(
            lambda: panel.commits > before or not self.clientele.has_proposed,
            "nothing is committed",
        )

    def _work_on(self) -> None:
        """The program of one host comes to other results: that host stops, also if it leads."""
        machines, rng = self.cluster.machines, stream(self._scenario.seed, "work")
        if len(machines) < _ODD_ONE_OUT or not (
            self.clientele.has_proposed and self.cluster.is_whole
        ):
            return
        if not self._catch_up():  # without a majority, a right host would stop
            return
        machine = self.nemesis.machine(self.nemesis.pick(LEADER) or rng.choice(self.names))
        life, machine.may_stop = machine.life, True
        if life is not None and life.own_machine is not None:
            life.own_machine.is_other = True
            self.run_until(
                lambda: machine.life is not life,
                f"{machine.name}, whose results differ, does not stop",
            )

    def _are_clients_answered(self) -> bool:
        return self.clientele.is_answered and super()._are_clients_answered()

    def _judge(self) -> None:
        super()._judge()
        self.cluster.promises.settle()

    # --- requests by hand: calls of the program in whose process the server runs ------------

    def propose(self, name: str, command: bytes, answered: Callable[[Answer], None]) -> None:
        clientele, promises = self.clientele, self.cluster.promises
        process, life = self.nemesis.machine(name).running
        number = clientele.asked(process)
        data = self.parts.workload.encode(Propose(command), number)
        promises.asked(data)

        def told(answer: bytes | NotDone) -> None:
            clientele.answered(number)
            promises.told(data, fate_of_answer(answer))
            answered(answer if isinstance(answer, bytes) else self._failure(answer))

        process.at_end.append(partial(answered, MaybeApplied(f"{name} ended")))
        life.server.program.propose(data, told)
        process.tell(ClockTicked())  # the program's turn

    def read(self, name: str, told: Callable[[StateMachine | NotApplied], None]) -> None:
        clientele, (process, life) = self.clientele, self.nemesis.machine(name).running
        number = clientele.asked(process)

        def readable(answer: Readable | NotDone) -> None:
            clientele.answered(number)
            if isinstance(answer, Readable) and life.own_machine is not None:
                told(life.own_machine.machine)
            else:
                told(NotApplied(f"{name} cannot tell: {answer}", None))

        life.server.program.read(ReadPolicy.INDEX, readable)
        process.tell(ClockTicked())

    def _failure(self, failure: NotDone) -> NotApplied | MaybeApplied:
        if isinstance(failure, Unknown):
            return MaybeApplied(str(failure))
        if not isinstance(failure, NotLeader):
            return NotApplied(str(failure))
        names = (m.name for m in self.cluster.machines if m.client_address == failure.leader)
        return NotApplied("it does not lead", next(names, None))


class ObjectRun(ServerLevelRun):
    """A run with a replicated object."""

    def __init__(self, scenario: ServerScenario, parts: Parts, *, traced: bool = False) -> None:
        # A node repeats its open calls after each snapshot that it gets: that has to end.
        trailing = {"trailing_entries": _TRAILING, "trailing_bytes": Config().trailing_bytes}
        super().__init__(changed(scenario, {"config": trailing}), parts, traced=traced)

    def _employ(self) -> None:
        self.cluster.panel.safety.compare_with(FoldedObject)
        self._callers = Callers(self.cluster, stream(self._scenario.seed, "callers"))

    def _await_progress(self) -> None:
        answers = self._callers.answers
        self.run_until(lambda: self._callers.answers > answers, "no call is done")

    def _work_on(self) -> None:
        """A node starts again from a snapshot."""
        self._run_for(SECOND)
        self.nemesis.take_snapshot(self.names[0])
        self._run_for(SECOND)
        self.nemesis.crash(self.names[0])
        self.nemesis.heal_all()

    def _stop_clients(self) -> None:
        self._callers.is_over = True

    def _are_clients_answered(self) -> bool:
        return self._callers.is_answered

    def compare_contents(self) -> None:
        for machine in self.cluster.machines:
            if machine.life is not None:
                self._callers.judge(machine.life)

    def _judge(self) -> None:
        self._await_agreement()
        self.compare_contents()


def _usual_parts(scenario: ServerScenario) -> Parts:
    if not scenario.replicates_registers:
        return KEYS_AND_VALUES
    return CALLED_OBJECT if scenario.calls_object else REGISTERS


_RUNS: Final[Mapping[object, type[ServerLevelRun]]] = {
    keys_and_values: ServerLevelRun,
    called_object: ObjectRun,
}
LEVEL: Final = Level(
    name=ServerLevelRun.level,
    scenario_type=ServerScenario,
    draw=draw_server_scenario,
    without_clients=lambda scenario: attrs.evolve(scenario, workload=_NO_CLIENTS),
    usual_parts=_usual_parts,
    ways=ways,
    new_run=lambda scenario, parts, *, traced: _RUNS.get(parts.machine, MachineRun)(
        scenario, parts, traced=traced
    ),
)
