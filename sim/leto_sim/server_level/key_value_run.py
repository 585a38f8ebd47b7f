"""A run with keys and values: after the storm, applications work while single faults strike.

A fault that comes alone, at a chosen moment, shows errors that a storm hides behind retries.
In the end every key is read from every node, and the clients' histories are judged.
"""

from random import Random
from typing import Final

import attrs

from leto.raft.config import KIB, MIB
from leto.raft.types import Micros
from leto.resp import OK, Reply, Request
from leto.server import WriteMode
from leto_sim.faults import LEADER, ChangeKey, JumpClock, ResetStreams
from leto_sim.result import PropertyViolated
from leto_sim.server_level.applications.any_command import AnyRequests
from leto_sim.server_level.applications.lifetimes import LIVES_MS
from leto_sim.server_level.applications.roster import Applications
from leto_sim.server_level.applications.rules import KNOWN_EVERYWHERE
from leto_sim.server_level.audit import WRITE_BRIEFLY, Audit, check_holdings
from leto_sim.server_level.cluster import OLDER
from leto_sim.server_level.key_comparison import key_named
from leto_sim.server_level.nemesis import CHANGED
from leto_sim.server_level.promises import FINAL_AFTER_US, PROGRESS
from leto_sim.server_level.redis_client import Asking, Manners, Questions
from leto_sim.server_level.requests import (
    RandomRequests,
    ReplicaReader,
    SessionRequests,
    replica_manners,
)
from leto_sim.server_level.run import ODD_ONE_OUT, ServerLevelRun
from leto_sim.server_level.scenario import ALL_HAVE_JOINED_US
from leto_sim.world.randomness import stream
from leto_sim.world.time import MS, SECOND, noticing_standstill

READY_TO_LEAD: Final = "a node that can take writes is elected before one that cannot"
LOADED_STAYS: Final = "a script that was loaded stays until it is flushed"

_EMPLOYED: Final = Manners(follows=False, idle_us=50 * MS)
_EXPIRY_SLACK_MS: Final = 500
_CLOCKS_AGREE_MS: Final = 3_000  # so long after they were set, the log follows them
_BACK_US: Final = 5 * SECOND  # until nodes have dialled each other again
_YEAR_MS: Final = 365 * 86_400_000
_COUNTERS_ABANDON: Final = 0.02  # hang up so often: then they have something to repeat
_DISTURBANCES: Final = 6
_EVENTS: Final = (b"Kx", b"Eg$", b"Ee")  # that an operator asks for
_DONE_AT_WORK: Final = 60  # steps of conversations, between two of them
_EVENTS_AT_WORK: Final = 1_000  # at most
_WITH_POWER: Final = 0.5
_FOR_LONG: Final = 0.5  # the share of cuts
_BETWEEN_LOOKS_US: Final = SECOND // 4
_CHANGED: Final = 0.4  # the share of runs in which a node comes to hold something else
_TRAILING_MAX: Final = 20  # so many are written, so that a node needs a snapshot
_RULE: Final = (b"ACL", b"SETUSER", b"zoe", b"reset", b"on", b">pw")
_USERS: Final = (b"ACL", b"LIST")
_SLOW_ENTRIES: Final = 16  # a slow node applies so many in an election timeout
# These clients stop before the single faults begin.
_NOT_AT_WORK: Final = (RandomRequests, SessionRequests, AnyRequests)


class KeyValueRun(ServerLevelRun):
    def _employ(self) -> None:
        scenario, workload, history = self._scenario, self._scenario.workload, self.key_history
        self.servers.on_forced = history.forced
        addresses = self.cluster.addresses
        hurried = attrs.evolve(scenario.manners, abandon_chance=_COUNTERS_ABANDON)
        kinds: tuple[tuple[str, int, type[RandomRequests | SessionRequests], Manners], ...] = (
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
        if scenario.older_level and scenario.nodes > 1:
            self.scheduler.after(ALL_HAVE_JOINED_US // 2, self._keep_older_from_leading)
        self._applications = Applications(self.cluster)
        for name, application, manners in self._applications.employ():
            self._run_client(name, addresses, application, manners)

    def _keep_older_from_leading(self) -> None:
        """The older node only says that it is old: as the leader it would accept new commands."""
        words = (b"RAFT", b"PRIORITY", OLDER.encode(), b"0")
        self.servers.ask(self.cluster.addresses, words, lambda reply: reply == OK, lambda _: None)

    # --- what applications ask of the run ---------------------------------------------------

    def owes(self, name: str, request: Request) -> bool:
        life = self.nemesis.machine(name).life
        return life is not None and life.clients.owes(request)

    def employ(self, name: str, node: str, asking: Questions) -> None:
        """Start a client that stays at one node."""
        address = self.nemesis.machine(node).client_address
        self.cluster.run_client(name, [address], asking, _EMPLOYED)

    def pause(self) -> None:
        """Let the world go on for a while."""
        self._run_for(SECOND // 2)

    # --- the calm -------------------------------------------------------------------------

    def _calm(self) -> None:
        for asking in self._redis_clients:
            # Readers of replicas take most of the time.
            asking.is_over |= isinstance(asking, ReplicaReader) or _gives_orders(asking)
        super()._calm()

    def _outlast(self) -> None:
        """All clients rest: what they have asked for is final then, also when all nodes are back."""
        self._let_rest(rests=True)
        self._run_for(FINAL_AFTER_US)
        self._await_progress()
        self.cluster.promises.final_after = self.cluster.panel.ledger.last.index

    def _end_silence(self) -> None:
        if self.cluster.promises.final_after is not None:
            self._run_for(_BACK_US)
            self.cluster.promises.final_after = None

    def _let_rest(self, *, rests: bool) -> None:
        for client in self._redis_clients.values():
            client.is_resting = rests

    def _work_on(self) -> None:
        """Meanwhile nodes restart, get snapshots and are cut off, and the leader changes."""
        rng, nemesis = stream(self._scenario.seed, "work"), self.nemesis
        has_outlasted = self.cluster.promises.final_after is not None
        self._end_silence()
        if self._scenario.workload.operators:
            self._undo_orders()
        if not has_outlasted and self._scenario.writes is WriteMode.FORWARD:
            self._outlast_a_cut(rng)
            self._end_silence()
        if self._scenario.entry_us and len(self.names) >= ODD_ONE_OUT:
            self._lose_leader_during_a_start()
        self._let_rest(rests=False)
        if not self._scenario.workload.recorded:
            return
        for asking in self._redis_clients:
            asking.is_over |= isinstance(asking, _NOT_AT_WORK)
        if len(self.names) >= ODD_ONE_OUT and rng.random() < _CHANGED:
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

    def _outlast_a_cut(self, rng: Random) -> None:
        """A follower takes writes while it is cut off, and returns when these must be final."""
        self._settle()
        if self._cut_off(name := self._follower(rng)):
            self.command((b"DEL", b"cut-off"), name, lambda _: None)
            # If users changed now, the leader would refuse a late batch for that reason.
            self._let_rest(rests=self._scenario.workload.guests > 0)
            self._let_work()
            self._outlast()
            self.nemesis.mend_links()

    def _settle(self) -> None:
        self._let_rest(rests=True)
        self.run_until(lambda: self.is_quiet, "the nodes do not agree")

    def _follower(self, rng: Random) -> str:
        leader = self.nemesis.pick(LEADER)
        return rng.choice([name for name in self.names if name != leader] or self.names)

    def _cut_off(self, name: str) -> bool:
        """Cut a follower off from the leader, if the others can go on."""
        leader, running = self.nemesis.pick(LEADER), [m for m in self.cluster.machines if m.life]
        has_spare = self.cluster.is_whole and len(running) == len(self.names) >= ODD_ONE_OUT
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
        self._settle()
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
        """Lift the memory limit, and let each node vote and lead. A node that lags may refuse."""
        operators = [one for asking, one in self._redis_clients.items() if _gives_orders(asking)]
        self.run_until(lambda: all(one.is_idle for one in operators), "orders are not answered")
        self._let_rest(rests=True)
        self.run_until(lambda: self._are_in_step, "the nodes do not agree")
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

    # --- judgement ------------------------------------------------------------------------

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

    def _look_at_removed(self) -> None:
        """Removed nodes must stop by now, or they would serve old data without end."""
        removed = self.cluster.removed
        for process in filter(None, [machine.process for machine in removed]):
            process.resume()
        names = ", ".join(machine.name for machine in removed)
        self.run_until(
            lambda: all(machine.process is None for machine in removed),
            f"nodes that were removed, {names}, do not learn it",
        )

    @property
    def _has_log_gone_back(self) -> bool:
        """Where most clocks were set back, or others joined a node that was ahead of them."""
        return self.cluster.latest_unix_ms > self.cluster.latest_time_ms()

    def _let_clocks_pass(self, years: int = 1) -> Micros:
        """Set all clocks ahead, so that keys expire; return how long the log takes to follow."""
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

    def _answer_at(self, name: str, request: Request) -> Reply:
        return self.answer_to(request, [self.nemesis.machine(name).client_address])


def _gives_orders(asking: Asking) -> bool:
    return isinstance(asking, AnyRequests) and asking.orders
