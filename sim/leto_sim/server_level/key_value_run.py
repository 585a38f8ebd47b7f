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
from leto_sim.server_level.applications.acl_rules import USERS_REPLICATED
from leto_sim.server_level.applications.command_fuzzer import CommandFuzzer
from leto_sim.server_level.applications.expiry import TTLS_MS
from leto_sim.server_level.applications.registry import Applications
from leto_sim.server_level.cluster import OLD_VERSION_NODE
from leto_sim.server_level.final_reads import (
    WRITE_SHORT_LIVED_KEY,
    FinalReader,
    check_expiry_and_counters,
)
from leto_sim.server_level.key_comparison import format_key
from leto_sim.server_level.nemesis import CORRUPTED_KEY
from leto_sim.server_level.redis_client import ClientBehaviour, RequestSource, RequestSupplier
from leto_sim.server_level.reply_checker import FINAL_AFTER_US, PROGRESS_KEY
from leto_sim.server_level.run import NODES_TO_OUTVOTE_ONE, ServerLevelRun
from leto_sim.server_level.scenario import ALL_HAVE_JOINED_US
from leto_sim.server_level.workloads import (
    RandomRequests,
    ReplicaReader,
    SessionRequests,
    replica_behaviour,
)
from leto_sim.world.randomness import stream
from leto_sim.world.time import MS, SECOND, detect_stalled_time

READY_NODE_ELECTED: Final = "a node that can take writes is elected before one that cannot"
LOADED_SCRIPT_KEPT: Final = "a script that was loaded stays until it is flushed"

_PINNED_BEHAVIOUR: Final = ClientBehaviour(follows=False, idle_us=50 * MS)
_EXPIRY_SLACK_MS: Final = 500
_CLOCKS_AGREE_MS: Final = 3_000  # so long after they were set, the log follows them
_RECONNECT_US: Final = 5 * SECOND  # until nodes have dialled each other again
_YEAR_MS: Final = 365 * 86_400_000
_COUNTER_ABANDON_PROBABILITY: Final = 0.02  # hang up so often: then they have something to repeat
_SINGLE_FAULT_COUNT: Final = 6
_KEYSPACE_EVENT_FLAGS: Final = (b"Kx", b"Eg$", b"Ee")  # that an operator asks for
_STEPS_BETWEEN_FAULTS: Final = 60  # steps of conversations, between two of them
_EVENTS_BETWEEN_FAULTS_MAX: Final = 1_000  # at most
_POWER_CUT_SHARE: Final = 0.5
_LONG_CUT_SHARE: Final = 0.5  # the share of cuts
_POLL_INTERVAL_US: Final = SECOND // 4
_DIVERGENCE_SHARE: Final = 0.4  # the share of runs in which a node comes to hold something else
_TRAILING_MAX: Final = 20  # so many are written, so that a node needs a snapshot
_SETUSER_COMMAND: Final = (b"ACL", b"SETUSER", b"zoe", b"reset", b"on", b">pw")
_ACL_LIST: Final = (b"ACL", b"LIST")
_SLOW_ENTRIES: Final = 16  # a slow node applies so many in an election timeout
# These clients stop before the single faults begin.
_STOPPED_EARLY: Final = (RandomRequests, SessionRequests, CommandFuzzer)


class KeyValueRun(ServerLevelRun):
    def _start_clients(self) -> None:
        scenario, workload, history = self._scenario, self._scenario.workload, self.key_history
        self.server_operator.on_forced = history.on_forced_recovery
        addresses = self.cluster.addresses
        hurried = attrs.evolve(scenario.manners, abandon_chance=_COUNTER_ABANDON_PROBABILITY)
        kinds: tuple[
            tuple[str, int, type[RandomRequests | SessionRequests], ClientBehaviour], ...
        ] = (
            ("c", workload.clients, RandomRequests, scenario.manners),
            ("s", workload.counters, SessionRequests, hurried),
            ("r", workload.replica_readers, ReplicaReader, replica_behaviour(scenario.manners)),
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
        for name, application, manners in self._applications.create_clients():
            self._run_client(name, addresses, application, manners)

    def _keep_older_from_leading(self) -> None:
        """The older node only says that it is old: as the leader it would accept new commands."""
        words = (b"RAFT", b"PRIORITY", OLD_VERSION_NODE.encode(), b"0")
        self.server_operator.send_command(
            self.cluster.addresses, words, lambda reply: reply == OK, lambda _: None
        )

    # --- what applications ask of the run ---------------------------------------------------

    def has_pending(self, name: str, request: Request) -> bool:
        life = self.nemesis.machine(name).incarnation
        return life is not None and life.connection_checker.has_pending(request)

    def start_client(self, name: str, node: str, asking: RequestSupplier) -> None:
        """Start a client that stays at one node."""
        address = self.nemesis.machine(node).client_address
        self.cluster.run_client(name, [address], asking, _PINNED_BEHAVIOUR)

    def run_briefly(self) -> None:
        """Let the world go on for a while."""
        self._run_for(SECOND // 2)

    # --- the calm -------------------------------------------------------------------------

    def _run_recovery_phase(self) -> None:
        for asking in self._redis_clients:
            # Readers of replicas take most of the time.
            asking.is_over |= isinstance(asking, ReplicaReader) or _is_admin_client(asking)
        super()._run_recovery_phase()

    def _await_final_outcomes(self) -> None:
        """All clients rest: what they have asked for is final then, also when all nodes are back."""
        self._set_clients_paused(paused=True)
        self._run_for(FINAL_AFTER_US)
        self._await_progress()
        self.cluster.reply_checker.final_after_index = self.cluster.checker_set.ledger.last.index

    def _end_finality_check(self) -> None:
        if self.cluster.reply_checker.final_after_index is not None:
            self._run_for(_RECONNECT_US)
            self.cluster.reply_checker.final_after_index = None

    def _set_clients_paused(self, *, paused: bool) -> None:
        for client in self._redis_clients.values():
            client.is_paused = paused

    def _run_after_healing(self) -> None:
        """Meanwhile nodes restart, get snapshots and are cut off, and the leader changes."""
        rng, nemesis = stream(self._scenario.seed, "work"), self.nemesis
        has_outlasted = self.cluster.reply_checker.final_after_index is not None
        self._end_finality_check()
        if self._scenario.workload.operators:
            self._undo_admin_commands()
        if not has_outlasted and self._scenario.writes is WriteMode.FORWARD:
            self._check_finality_after_partition(rng)
            self._end_finality_check()
        if self._scenario.entry_us and len(self.node_names) >= NODES_TO_OUTVOTE_ONE:
            self._check_slow_starter_not_elected()
        self._set_clients_paused(paused=False)
        if not self._scenario.workload.recorded:
            return
        for asking in self._redis_clients:
            asking.is_over |= isinstance(asking, _STOPPED_EARLY)
        if len(self.node_names) >= NODES_TO_OUTVOTE_ONE and rng.random() < _DIVERGENCE_SHARE:
            nemesis.inject(ChangeKey(rng.randrange(len(self.node_names))))
        self.execute(
            (b"CONFIG", b"SET", b"notify-keyspace-events", rng.choice(_KEYSPACE_EVENT_FLAGS))
        )
        for _ in range(_SINGLE_FAULT_COUNT):
            self._inject_single_fault(rng)
        self._set_clients_paused(paused=True)
        self._applications.finish_worker_rounds(self)
        if self.cluster.checker_set.safety.may_differ:
            self._await_divergence_repair()
        self._check_rejoin_when_idle(self._pick_follower(rng))
        self._set_clients_paused(paused=False)

    def _check_finality_after_partition(self, rng: Random) -> None:
        """A follower takes writes while it is cut off, and returns when these must be final."""
        self._settle()
        if self._try_cut_off(name := self._pick_follower(rng)):
            self.command((b"DEL", b"cut-off"), name, lambda _: None)
            # If users changed now, the leader would refuse a late batch for that reason.
            self._set_clients_paused(paused=self._scenario.workload.guests > 0)
            self._run_applications()
            self._await_final_outcomes()
            self.nemesis.heal_links()

    def _settle(self) -> None:
        self._set_clients_paused(paused=True)
        self.run_until(lambda: self.is_converged, "the nodes do not agree")

    def _pick_follower(self, rng: Random) -> str:
        leader = self.nemesis.resolve_victim(LEADER)
        return rng.choice([name for name in self.node_names if name != leader] or self.node_names)

    def _try_cut_off(self, name: str) -> bool:
        """Cut a follower off from the leader, if the others can go on."""
        leader, running = (
            self.nemesis.resolve_victim(LEADER),
            [m for m in self.cluster.machines if m.incarnation],
        )
        has_spare = (
            self.cluster.is_fully_formed
            and len(running) == len(self.node_names) >= NODES_TO_OUTVOTE_ONE
        )
        if leader is None or leader == name or not has_spare:
            return False
        self.nemesis.cut(leader, name)
        return True

    def _check_rejoin_when_idle(self, name: str) -> None:
        """A node comes back by a snapshot, or restarts alone, and no later entry helps it."""
        nemesis = self.nemesis
        shifts = [self._applications.start_worker_round(self, [name]) for _ in range(2)]
        self.run_briefly()
        self._write_at(name)
        if was_away := self._try_cut_off(name):
            for shift in shifts:
                shift.schedule_jobs()
            self._run_for(self._scenario.limits.reply_within_us + SECOND)  # no write waits there
            for number in range(min(self._scenario.config.trailing_entries, _TRAILING_MAX) + 1):
                self._execute_at(
                    nemesis.resolve_victim(LEADER) or name, (*_SETUSER_COMMAND, b"~%d" % number)
                )
            self._execute_at(nemesis.resolve_victim(LEADER) or name, (b"SAVE",))
            for other in self.cluster.machines:  # or the entries would still be on their way
                self.cluster.network.reset(other.host, nemesis.machine(name).host)
            self.run_briefly()
            nemesis.heal_links()
        self._applications.finish_worker_rounds(self)
        self.run_until(lambda: self.is_converged, "the nodes do not come to agree")
        if was_away and (told := self._execute_at(name, (b"AUTH", b"zoe", b"pw"))) != OK:
            what = f"{name} answers {told!r} to a user that was made while the node was cut off"
            raise PropertyViolated(USERS_REPLICATED, what, node=name)
        self._write_at(name)
        self.execute((*_SETUSER_COMMAND, b">new"))
        self.run_until(lambda: self.is_converged, "the nodes do not come to agree")
        users = self._execute_at(name, _ACL_LIST)
        nemesis.isolate(name)
        nemesis.crash(name)
        nemesis.start(name)
        if (shown := self._execute_at(name, _ACL_LIST)) != users:
            what = f"{name} had the users {users!r}, and has {shown!r} after a restart without a leader"
            raise PropertyViolated(USERS_REPLICATED, what, node=name)
        nemesis.heal_links()

    def _write_at(self, name: str) -> None:
        if self._scenario.writes is WriteMode.FORWARD:
            self._execute_at(name, (b"DEL", PROGRESS_KEY))

    def _inject_single_fault(self, rng: Random) -> None:
        """One short fault, during which workers that have begun to wait get their jobs."""
        nemesis, kind, leader = self.nemesis, rng.randrange(7), self.nemesis.resolve_victim(LEADER)
        name = self._pick_follower(rng) if kind in {4, 5} else rng.choice(self.node_names)
        shift = self._applications.start_worker_round(
            self, rng.choice(([name], [name], self.node_names))
        )
        self._run_applications()
        shift.schedule_jobs()
        match kind:
            case 0:
                nemesis.transfer_leadership()
            case 1:
                nemesis.take_snapshot(name)
                self._run_applications()
                nemesis.crash(name, with_power=rng.random() < _POWER_CUT_SHARE)
                nemesis.start(name)
            case 2:
                nemesis.inject(ResetStreams(self.node_names.index(name)))
            case 3:
                name = rng.choice((name, leader or name))
                nemesis.fill_disk(name)
                self._run_applications()
                nemesis.fill_disk(name, is_full=False)
            case 4 | 5 if leader not in {None, name}:  # what it asks for is done
                nemesis.cut(leader, name, one_way=True)
                self._run_applications()
                nemesis.take_snapshot(leader)
                self._run_applications()
                if rng.random() < _LONG_CUT_SHARE:  # so long that clients are told something
                    self._run_for(self._scenario.limits.reply_within_us)
                    self._run_applications()
                nemesis.heal_links()
            case _:
                nemesis.take_snapshot(name)

    def _check_slow_starter_not_elected(self) -> None:
        """A node that has much of its log to apply is not elected: it would take no writes."""
        self._settle()
        nemesis, config, old = self.nemesis, self._scenario.config, self.cluster.leader
        others = [one for one in self.cluster.machines if one.incarnation is not old]
        slow = min(others, key=lambda one: one.node_id or 0)  # the first to campaign
        if old is None or old.status.configuration.lease_us:
            return
        nemesis.crash(slow.name, with_power=False)
        slow.entry_us = config.election_timeout_min_us // _SLOW_ENTRIES
        nemesis.start(slow.name)
        self.run_until(lambda: slow.entries_behind is not None, f"{slow.name} does not start")
        nemesis.crash(old.name, with_power=False)
        self.run_until(lambda: self.cluster.leader is not None, "no node is elected")
        if (
            self.cluster.leader is slow.incarnation
            and (slow.entries_behind or 0) > 3 * _SLOW_ENTRIES
        ):
            what = f"{slow.name} is elected with {slow.entries_behind} committed entries to apply"
            raise PropertyViolated(READY_NODE_ELECTED, f"{what}, beside nodes that have none")
        slow.entry_us = 0
        nemesis.heal_all()

    def _await_divergence_repair(self) -> None:
        """Nodes that compare what they hold find what a fault has changed on one of them."""
        look = (b"HGET", CORRUPTED_KEY, b"field")

        def is_healed() -> bool:
            self._run_for(_POLL_INTERVAL_US)
            values = [self._execute_at(name, look) for name in self.node_names]
            # A snapshot may have carried the wrong value on. With a tie, no node is healed.
            is_tie = 2 * values.count(b"wrong") == len(values)
            return None not in values and (is_tie or len(set(values)) == 1)

        self.execute((b"RAFT", b"COMPARE"))
        self.run_until(
            is_healed, f"{format_key(CORRUPTED_KEY)}, which differs on one node, is not healed"
        )

    def _undo_admin_commands(self) -> None:
        """Lift the memory limit, and let each node vote and lead. A node that lags may refuse."""
        operators = [one for asking, one in self._redis_clients.items() if _is_admin_client(asking)]
        self.run_until(lambda: all(one.is_idle for one in operators), "orders are not answered")
        self._set_clients_paused(paused=True)
        self.run_until(lambda: self._are_nodes_caught_up, "the nodes do not agree")
        self.execute((b"CONFIG", b"SET", b"maxmemory", b"0"))
        for name in map(str.encode, self.node_names):
            self.execute((b"RAFT", b"ROLE", name, b"VOTER"))
            self.execute((b"RAFT", b"PRIORITY", name, b"1"))

    def _run_applications(self) -> None:
        """Until applications have done something, or that takes too long."""
        scheduler, journal, done = self.scheduler, self.journal, self._applications.steps_done
        events_max, end = journal.events + _EVENTS_BETWEEN_FAULTS_MAX, scheduler.now + SECOND
        while journal.events < events_max and scheduler.now < end:
            if self._applications.steps_done > done + _STEPS_BETWEEN_FAULTS:
                return
            scheduler.step()

    # --- judgement ------------------------------------------------------------------------

    def _run_final_checks(self) -> None:
        self._kill_clients()  # they have heard all
        self._await_agreement()
        self._check_removed_nodes_stop()
        self._run_final_reads()
        # With tiny batches or pieces, a write rightly waits for hundreds of entries or disk reads.
        limits, config = self._scenario.limits, self._scenario.config
        is_closed_loop = limits.batch_commands_max > 1 and limits.batch_bytes_max >= MIB
        is_closed_loop &= limits.snapshot_piece_bytes >= KIB
        trips_us = 100 * self._scenario.weather.delay_tail_us  # entries may travel one by one
        for life in filter(
            None, [one.incarnation for one in self.cluster.machines if is_closed_loop]
        ):
            life.connection_checker.key_command_timeout_us = (
                SECOND + 3 * config.election_timeout_max_us + trips_us
            )
        with detect_stalled_time(self.scheduler):
            self._applications.run_final_checks(self)
            self._kill_clients()
            if not self._scenario.workload.is_alone:  # or a late SCRIPT FLUSH may come
                self._check_after_ten_years()
        self._check_when_idle()
        if self._scenario.joins_all:  # empty machines start, and must wait for the one with data
            self.server_operator.lose_quorum(self.cluster.machines)
            self._run_for(_RECONNECT_US)

    def _check_after_ten_years(self) -> None:
        """After ten years, all keys and fields with an expiry are gone, but no loaded script."""
        self.execute((b"EVAL", b"return 1", b"0"))
        digest = self.execute((b"SCRIPT", b"LOAD", b"return 1"))
        self._run_for(self._advance_wall_clocks(years=10))  # longer than keys of conversations live
        for machine in self.cluster.machines:
            check_expiry_and_counters(machine)
        if isinstance(digest, bytes) and self.execute((b"SCRIPT", b"EXISTS", digest)) != (1,):
            raise PropertyViolated(
                LOADED_SCRIPT_KEPT, "a script is gone ten years after EVAL and SCRIPT LOAD"
            )

    def _check_removed_nodes_stop(self) -> None:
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
    def _has_log_time_gone_back(self) -> bool:
        """Where most clocks were set back, or others joined a node that was ahead of them."""
        return self.cluster.latest_unix_ms > self.cluster.latest_time_ms()

    def _advance_wall_clocks(self, years: int = 1) -> Micros:
        """Set all clocks ahead, so that keys expire; return how long the log takes to follow."""
        for machine in self.cluster.machines:
            machine.clock.unix_offset_ms += years * _YEAR_MS
        return _CLOCKS_AGREE_MS * MS

    def _run_final_reads(self) -> None:
        workload = self._scenario.workload
        life_ms = max(workload.life_ms_max, *TTLS_MS)
        life_us = (life_ms + _EXPIRY_SLACK_MS) * MS * 11 // 10
        faults = [planned.fault for planned in self._scenario.plan]
        is_set_back = any(isinstance(fault, JumpClock) and fault.by_ms < 0 for fault in faults)
        wait_us = self._advance_wall_clocks() if is_set_back or self._has_log_time_gone_back else 0
        if workload.recorded:
            self.execute(WRITE_SHORT_LIVED_KEY)
        self._run_for(wait_us + life_us)
        if self._has_log_time_gone_back:  # only now
            self._run_for(self._advance_wall_clocks() + life_us)
        machines = self.cluster.machines
        for machine in machines:
            check_expiry_and_counters(machine)
        audits = [FinalReader(self.cluster, one, workload, self.key_history) for one in machines]
        self.run_until(lambda: all(audit.is_done for audit in audits), "the last requests fail")
        for audit in audits:
            audit.compare_with(audits[0])

    def _execute_at(self, name: str, request: Request) -> Reply:
        return self.execute(request, [self.nemesis.machine(name).client_address])


def _is_admin_client(asking: RequestSource) -> bool:
    return isinstance(asking, CommandFuzzer) and asking.is_admin
