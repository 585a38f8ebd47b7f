"""A simulation run of complete key-value servers. After the phase of random faults the cluster is
healed, and applications (simulated clients that each check one feature) keep working while single
faults are injected. `run_until` fails the run with the given message if its condition is not
reached in time.

An isolated, well-timed fault exposes bugs that retries hide when faults are frequent. Finally every
key is read from every node, and the clients' histories are checked.
"""

from random import Random
from typing import Final

import attrs

from leto.raft.config import KIB, MIB
from leto.raft.types import Micros
from leto.resp import OK, Reply, Request
from leto.server import WriteMode
from leto_sim.faults import LEADER, CorruptKey, JumpClock, ResetConnections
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
from leto_sim.server_level.reply_checker import PROGRESS_KEY, WRITE_DEADLINE_US
from leto_sim.server_level.run import NODES_TO_OUTVOTE_ONE, ServerLevelRun
from leto_sim.server_level.scenario import ALL_HAVE_JOINED_US
from leto_sim.server_level.workloads import (
    RandomKeyClient,
    ReplicaReader,
    SessionCounterClient,
    replica_behaviour,
)
from leto_sim.world.randomness import stream
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import MS, SECOND, detect_stalled_time

READY_NODE_ELECTED: Final = "elections prefer nodes that have applied their log"
LOADED_SCRIPT_KEPT: Final = "a loaded script stays cached until SCRIPT FLUSH"

_PINNED_BEHAVIOUR: Final = ClientBehaviour(follows=False, idle_us=50 * MS)
_EXPIRY_SLACK_MS: Final = 500
_CLOCKS_AGREE_MS: Final = 3_000  # how long the log's time takes to follow a clock change
_RECONNECT_US: Final = 5 * SECOND  # how long nodes take to reconnect to each other
_YEAR_MS: Final = 365 * 86_400_000
_COUNTER_ABANDON_PROBABILITY: Final = 0.02  # session clients disconnect this often, forcing retries
_SINGLE_FAULT_COUNT: Final = 6
_KEYSPACE_EVENT_FLAGS: Final = (b"Kx", b"Eg$", b"Ee")  # values of notify-keyspace-events
_STEPS_BETWEEN_FAULTS: Final = 60  # transcript steps
_EVENTS_BETWEEN_FAULTS_MAX: Final = 1_000
_POWER_CUT_SHARE: Final = 0.5
_LONG_CUT_SHARE: Final = 0.5  # probability that a partition outlasts the reply timeout
_POLL_INTERVAL_US: Final = SECOND // 4
_DIVERGENCE_SHARE: Final = 0.4  # probability that a run corrupts a key on one node
_TRAILING_MAX: Final = 20  # the most writes made to force a snapshot transfer
_SETUSER_COMMAND: Final = (b"ACL", b"SETUSER", b"zoe", b"reset", b"on", b">pw")
_ACL_LIST: Final = (b"ACL", b"LIST")
_SLOW_ENTRIES: Final = 16  # entries that a slow node applies per election timeout
# These clients stop before the single faults are injected.
_EARLY_STOPPING_CLIENT_TYPES: Final = (RandomKeyClient, SessionCounterClient, CommandFuzzer)


class KeyValueRun(ServerLevelRun):
    """A run in which Redis clients and applications use the key-value store."""

    def _start_clients(self) -> None:
        """Start the workload's random (c), session (s) and replica (r) clients, and applications.

        A nonzero `older_level` means that one node simulates an old release.
        """
        scenario, workload, history = self._scenario, self._scenario.workload, self.key_history
        self.server_operator.on_forced = history.on_forced_recovery
        addresses = self.cluster.addresses
        disconnecting_behaviour = attrs.evolve(
            scenario.client_behaviour, abandon_chance=_COUNTER_ABANDON_PROBABILITY
        )
        client_types: tuple[
            tuple[str, int, type[RandomKeyClient | SessionCounterClient], ClientBehaviour], ...
        ] = (
            ("c", workload.clients, RandomKeyClient, scenario.client_behaviour),
            ("s", workload.counters, SessionCounterClient, disconnecting_behaviour),
            (
                "r",
                workload.replica_readers,
                ReplicaReader,
                replica_behaviour(scenario.client_behaviour),
            ),
        )
        for prefix, count, source_type, behaviour in client_types:
            for index in range(count):
                name = f"{prefix}{index + 1}"
                source = source_type(
                    name, workload, history, stream(scenario.seed, "errands", name)
                )
                client_addresses = (
                    addresses if prefix != "r" else [addresses[index % scenario.nodes]]
                )
                self._run_client(name, client_addresses, source, behaviour)
        if scenario.older_level and scenario.nodes > 1:
            self.scheduler.after(ALL_HAVE_JOINED_US // 2, self._keep_old_release_from_leading)
        self._applications = Applications(self.cluster)
        for name, application, behaviour in self._applications.create_clients():
            self._run_client(name, addresses, application, behaviour)

    def _keep_old_release_from_leading(self) -> None:
        """Give the node that simulates an old release priority 0, so that it is not elected.

        It differs from the others only in its command level, so it cannot stand for an old leader.
        """
        args = (b"RAFT", b"PRIORITY", OLD_VERSION_NODE.encode(), b"0")
        self.server_operator.send_command(
            self.cluster.addresses, args, lambda reply: reply == OK, lambda _: None
        )

    # --- Services for the applications ---

    def has_pending(self, node_name: str, request: Request) -> bool:
        """Return whether the named node has received `request` and not yet answered it."""
        incarnation = self.nemesis.machine(node_name).incarnation
        return incarnation is not None and incarnation.connection_checker.has_pending(request)

    def start_client(self, name: str, node: str, source: RequestSupplier) -> None:
        """Start a client that connects only to the given node."""
        address = self.nemesis.machine(node).client_address
        self.cluster.run_client(name, [address], source, _PINNED_BEHAVIOUR)

    def run_briefly(self) -> None:
        """Run the simulation for half a second."""
        self._run_for(SECOND // 2)

    # --- After the fault phase ---

    def _run_recovery_phase(self) -> None:
        """Stop the replica readers and administrative clients, then heal the cluster."""
        for source in self._redis_clients:
            # Replica readers would take most of the run time.
            source.is_over |= isinstance(source, ReplicaReader) or _is_admin_client(source)
        super()._run_recovery_phase()

    def _await_final_outcomes(self) -> None:
        """Pause all clients until each of their writes is in the log or never will be.

        A write that enters the log after that deadline is late, and fails the run. This ban stays
        in force while the remaining nodes are healed, until `_lift_late_write_ban`.
        """
        self._set_clients_paused(paused=True)
        self._run_for(WRITE_DEADLINE_US)
        self._await_progress()
        self.cluster.reply_checker.writes_banned_after_index = (
            self.cluster.checker_set.committed_log.last.index
        )

    def _lift_late_write_ban(self) -> None:
        """Allow client writes in the log again, if `_await_final_outcomes` has banned them.

        During the ban all clients are paused, so any write that enters the log is late: it was sent
        before the deadline for writes. First run long enough for all nodes to reconnect, so that a
        node which still holds such a write forwards it and fails the run.
        """
        if self.cluster.reply_checker.writes_banned_after_index is not None:
            self._run_for(_RECONNECT_US)
            self.cluster.reply_checker.writes_banned_after_index = None

    def _set_clients_paused(self, *, paused: bool) -> None:
        """Stop or resume the sending of requests by all Redis clients."""
        for client in self._redis_clients.values():
            client.is_paused = paused

    def _run_after_healing(self) -> None:
        """Run the applications through restarts, snapshots, partitions and leader changes.

        First check that no write is late, that is, enters the log long after it was sent. The
        workload's `operators` are clients that send administrative commands, and `recorded` those
        that replay redis-server sessions; without the latter, no single faults are injected. A
        nonzero `entry_us` makes applying entries take time. `may_differ` is set once a key has been
        corrupted on one node.
        """
        rng, nemesis = stream(self._scenario.seed, "work"), self.nemesis
        has_checked_late_writes = self.cluster.reply_checker.writes_banned_after_index is not None
        self._lift_late_write_ban()
        if self._scenario.workload.operators:
            self._undo_admin_commands()
        if not has_checked_late_writes and self._scenario.writes is WriteMode.FORWARD:
            self._check_no_late_write_after_partition(rng)
            self._lift_late_write_ban()
        if self._scenario.entry_us and len(self.node_names) >= NODES_TO_OUTVOTE_ONE:
            self._check_slow_starter_not_elected()
        self._set_clients_paused(paused=False)
        if not self._scenario.workload.recorded:
            return
        for source in self._redis_clients:
            source.is_over |= isinstance(source, _EARLY_STOPPING_CLIENT_TYPES)
        if len(self.node_names) >= NODES_TO_OUTVOTE_ONE and rng.random() < _DIVERGENCE_SHARE:
            nemesis.inject(CorruptKey(rng.randrange(len(self.node_names))))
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

    def _check_no_late_write_after_partition(self, rng: Random) -> None:
        """Check that a write sent to a partitioned follower does not enter the log long afterwards.

        The partition is healed only after the write's deadline, and from then on any client write
        in the log fails the run, until the caller lifts that ban. If the workload has ACL clients
        (`guests`), the clients stay paused throughout.
        """
        self._pause_clients_and_converge()
        if self._try_cut_off(name := self._pick_follower(rng)):
            self.command((b"DEL", b"cut-off"), name, lambda _: None)
            # An ACL change would make the leader reject the late batch anyway, and hide a bug.
            self._set_clients_paused(paused=self._scenario.workload.guests > 0)
            self._run_applications()
            self._await_final_outcomes()
            self.nemesis.heal_links()

    def _pause_clients_and_converge(self) -> None:
        """Pause all clients, and run until the nodes have converged."""
        self._set_clients_paused(paused=True)
        self.run_until(lambda: self.is_converged, "the nodes do not converge")

    def _pick_follower(self, rng: Random) -> str:
        """Return the name of a random node that is not the leader, unless there is no other."""
        leader = self.nemesis.resolve_victim(LEADER)
        return rng.choice([name for name in self.node_names if name != leader] or self.node_names)

    def _try_cut_off(self, follower_name: str) -> bool:
        """Cut a follower off from the leader if a quorum remains; return whether it was cut."""
        leader, running_machines = (
            self.nemesis.resolve_victim(LEADER),
            [machine for machine in self.cluster.machines if machine.incarnation],
        )
        can_spare_node = (
            self.cluster.is_fully_formed
            and len(running_machines) == len(self.node_names) >= NODES_TO_OUTVOTE_ONE
        )
        if leader is None or leader == follower_name or not can_spare_node:
            return False
        self.nemesis.cut(leader, follower_name)
        return True

    def _check_rejoin_when_idle(self, node_name: str) -> None:
        """Check that a node recovers its state without the help of any later log entry.

        First partition the node while workers block on it, and change an ACL user more often than
        the leader keeps entries after a snapshot. The node must catch up by snapshot, serve its
        workers and know the user. Then restart it in isolation; it must still know all users.
        """
        nemesis = self.nemesis
        worker_rounds = [self._applications.start_worker_round(self, [node_name]) for _ in range(2)]
        self.run_briefly()
        self._write_at(node_name)
        if was_cut_off := self._try_cut_off(node_name):
            for worker_round in worker_rounds:
                worker_round.schedule_jobs()
            self._run_for(self._scenario.limits.reply_within_us + SECOND)  # its writes time out
            for index in range(min(self._scenario.config.trailing_entries, _TRAILING_MAX) + 1):
                self._execute_at(
                    nemesis.resolve_victim(LEADER) or node_name, (*_SETUSER_COMMAND, b"~%d" % index)
                )
            self._execute_at(nemesis.resolve_victim(LEADER) or node_name, (b"SAVE",))
            for peer_machine in self.cluster.machines:  # drop the entries that are still in flight
                self.cluster.network.reset(peer_machine.host, nemesis.machine(node_name).host)
            self.run_briefly()
            nemesis.heal_links()
        self._applications.finish_worker_rounds(self)
        self.run_until(lambda: self.is_converged, "the nodes do not converge")
        if was_cut_off and (reply := self._execute_at(node_name, (b"AUTH", b"zoe", b"pw"))) != OK:
            message = f"{node_name} answers {reply!r} to a user that was created while the node was cut off"
            raise PropertyViolated(USERS_REPLICATED, message, node=node_name)
        self._write_at(node_name)
        self.execute((*_SETUSER_COMMAND, b">new"))
        self.run_until(lambda: self.is_converged, "the nodes do not converge")
        users = self._execute_at(node_name, _ACL_LIST)
        nemesis.isolate(node_name)
        nemesis.crash(node_name)
        nemesis.start(node_name)
        if (users_after_restart := self._execute_at(node_name, _ACL_LIST)) != users:
            message = f"{node_name} had the users {users!r}, and has {users_after_restart!r} after a restart without a leader"
            raise PropertyViolated(USERS_REPLICATED, message, node=node_name)
        nemesis.heal_links()

    def _write_at(self, node_name: str) -> None:
        """Send a write through the named node, if nodes forward writes."""
        if self._scenario.writes is WriteMode.FORWARD:
            self._execute_at(node_name, (b"DEL", PROGRESS_KEY))

    def _inject_single_fault(self, rng: Random) -> None:
        """Inject one short random fault while blocked workers receive their jobs.

        By `fault_kind`, that is a leadership transfer (0), a restart from a snapshot (1), reset
        connections (2), a full disk (3), a follower that misses entries while the leader takes a
        snapshot (4 and 5), or just a snapshot.
        """
        nemesis, fault_kind, leader = (
            self.nemesis,
            rng.randrange(7),
            self.nemesis.resolve_victim(LEADER),
        )
        victim_name = (
            self._pick_follower(rng) if fault_kind in {4, 5} else rng.choice(self.node_names)
        )
        worker_round = self._applications.start_worker_round(
            self, rng.choice(([victim_name], [victim_name], self.node_names))
        )
        self._run_applications()
        worker_round.schedule_jobs()
        match fault_kind:
            case 0:
                nemesis.transfer_leadership()
            case 1:
                nemesis.take_snapshot(victim_name)
                self._run_applications()
                nemesis.crash(victim_name, with_power=rng.random() < _POWER_CUT_SHARE)
                nemesis.start(victim_name)
            case 2:
                nemesis.inject(ResetConnections(self.node_names.index(victim_name)))
            case 3:
                victim_name = rng.choice((victim_name, leader or victim_name))
                nemesis.fill_disk(victim_name)
                self._run_applications()
                nemesis.fill_disk(victim_name, is_full=False)
            case 4 | 5 if leader not in {None, victim_name}:  # its forwarded writes still arrive
                nemesis.cut(leader, victim_name, one_way=True)
                self._run_applications()
                nemesis.take_snapshot(leader)
                self._run_applications()
                if rng.random() < _LONG_CUT_SHARE:  # long enough for requests to time out
                    self._run_for(self._scenario.limits.reply_within_us)
                    self._run_applications()
                nemesis.heal_links()
            case _:
                nemesis.take_snapshot(victim_name)

    def _check_slow_starter_not_elected(self) -> None:
        """Check that a node with many unapplied entries, which delay writes, is not elected.

        Restart a follower with a long time to apply each entry (`entry_us`), and crash the leader
        while that follower is still replaying its log. Skip the check if leases are in use.
        """
        self._pause_clients_and_converge()
        nemesis, config, old_leader = self.nemesis, self._scenario.config, self.cluster.leader
        followers = [
            machine for machine in self.cluster.machines if machine.incarnation is not old_leader
        ]
        slow_machine = min(
            followers, key=lambda machine: machine.node_id or 0
        )  # the lowest ID campaigns first
        if old_leader is None or old_leader.status.configuration.lease_us:
            return
        nemesis.crash(slow_machine.name, with_power=False)
        slow_machine.entry_us = config.election_timeout_min_us // _SLOW_ENTRIES
        nemesis.start(slow_machine.name)
        self.run_until(
            lambda: slow_machine.entries_behind is not None, f"{slow_machine.name} does not start"
        )
        nemesis.crash(old_leader.name, with_power=False)
        self.run_until(lambda: self.cluster.leader is not None, "no node is elected")
        if (
            self.cluster.leader is slow_machine.incarnation
            and (slow_machine.entries_behind or 0) > 3 * _SLOW_ENTRIES
        ):
            message = f"{slow_machine.name} is elected with {slow_machine.entries_behind} committed entries to apply"
            raise PropertyViolated(READY_NODE_ELECTED, f"{message}, although other nodes have none")
        slow_machine.entry_us = 0
        nemesis.heal_all()

    def _await_divergence_repair(self) -> None:
        """Start a consistency check, and wait until it repairs the key corrupted on one node."""
        read_request = (b"HGET", CORRUPTED_KEY, b"field")

        def is_healed() -> bool:
            """Run briefly; return whether all nodes now agree on the corrupted key, or are tied."""
            self._run_for(_POLL_INTERVAL_US)
            values = [self._execute_at(name, read_request) for name in self.node_names]
            # A snapshot may have spread the wrong value. In a tie, no node is repaired.
            is_tie = 2 * values.count(b"wrong") == len(values)
            return None not in values and (is_tie or len(set(values)) == 1)

        self.execute((b"RAFT", b"COMPARE"))
        self.run_until(
            is_healed, f"{format_key(CORRUPTED_KEY)}, which differs on one node, is not repaired"
        )

    def _undo_admin_commands(self) -> None:
        """Remove the memory limit, and make every node a voter that may lead.

        Wait for all nodes to catch up first, because a lagging node may refuse.
        """
        admin_clients = [
            client for source, client in self._redis_clients.items() if _is_admin_client(source)
        ]
        self.run_until(
            lambda: all(client.is_idle for client in admin_clients),
            "the operator's commands are not answered",
        )
        self._set_clients_paused(paused=True)
        self.run_until(lambda: self._are_nodes_caught_up, "the nodes do not converge")
        self.execute((b"CONFIG", b"SET", b"maxmemory", b"0"))
        for name in map(str.encode, self.node_names):
            self.execute((b"RAFT", b"ROLE", name, b"VOTER"))
            self.execute((b"RAFT", b"PRIORITY", name, b"1"))

    def _run_applications(self) -> None:
        """Run until the applications have made some progress, or up to a time or event limit."""
        scheduler, journal, steps_before = (
            self.scheduler,
            self.journal,
            self._applications.steps_done,
        )
        events_max, end = journal.events + _EVENTS_BETWEEN_FAULTS_MAX, scheduler.now + SECOND
        while journal.events < events_max and scheduler.now < end:
            if self._applications.steps_done > steps_before + _STEPS_BETWEEN_FAULTS:
                return
            scheduler.step()

    # --- Final checks ---

    def _run_final_checks(self) -> None:
        """Check the healed cluster: agreement, final reads, applications, and idle state."""
        self._kill_clients()  # they have received all their replies
        self._await_agreement()
        self._check_removed_nodes_stop()
        self._run_final_reads()
        # With tiny batches or chunks, a write may rightly wait for hundreds of entries or reads.
        limits, config = self._scenario.limits, self._scenario.config
        has_normal_limits = limits.batch_commands_max > 1 and limits.batch_bytes_max >= MIB
        has_normal_limits &= limits.snapshot_piece_bytes >= KIB
        # Allow for many round trips, since entries may be sent one by one.
        round_trips_us = 100 * self._scenario.network_conditions.delay_tail_us
        for incarnation in filter(
            None, [machine.incarnation for machine in self.cluster.machines if has_normal_limits]
        ):
            incarnation.connection_checker.key_command_timeout_us = (
                SECOND + 3 * config.election_timeout_max_us + round_trips_us
            )
        with detect_stalled_time(self.scheduler):
            self._applications.run_final_checks(self)
            self._kill_clients()
            # Otherwise a fuzzer's SCRIPT FLUSH may be pending.
            if not self._scenario.workload.has_only_fuzzers:
                self._advance_clocks_and_check_expiry()
        self._check_when_idle()
        if self._scenario.join_lists_all_nodes:  # wiped machines must not form a new cluster
            self.server_operator.lose_quorum(self.cluster.machines)
            self._run_for(_RECONNECT_US)

    def _advance_clocks_and_check_expiry(self) -> None:
        """Advance the clocks ten years; check that expired data is gone and scripts remain."""
        self.execute((b"EVAL", b"return 1", b"0"))
        digest = self.execute((b"SCRIPT", b"LOAD", b"return 1"))
        self._run_for(self._advance_wall_clocks(years=10))  # longer than any TTL in the transcripts
        for machine in self.cluster.machines:
            check_expiry_and_counters(machine)
        if isinstance(digest, bytes) and self.execute((b"SCRIPT", b"EXISTS", digest)) != (1,):
            raise PropertyViolated(
                LOADED_SCRIPT_KEPT, "a script is gone ten years after EVAL and SCRIPT LOAD"
            )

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

    @property
    def _has_log_time_gone_back(self) -> bool:
        """True if the cluster's replicated clock is behind its highest reading so far.

        This happens if most clocks were set back, or nodes joined one whose clock was ahead.
        """
        return self.cluster.latest_unix_ms > self.cluster.latest_time_ms()

    def _advance_wall_clocks(self, years: int = 1) -> Micros:
        """Set all wall clocks ahead so that keys expire.

        Return how long the cluster's replicated clock takes to follow them.
        """
        for machine in self.cluster.machines:
            machine.clock.unix_offset_ms += years * _YEAR_MS
        return _CLOCKS_AGREE_MS * MS

    def _run_final_reads(self) -> None:
        """Wait until all keys with a TTL have expired, then read and compare every node's data.

        `life_ms_max` is the workload's longest TTL. If the cluster's clock may have been set back,
        first advance the wall clocks, so that the keys still expire. Workloads that replay
        redis-server sessions (`recorded`) also write a key that must expire while the cluster is
        idle.
        """
        workload = self._scenario.workload
        ttl_max_ms = max(workload.life_ms_max, *TTLS_MS)
        expiry_wait_us = (ttl_max_ms + _EXPIRY_SLACK_MS) * MS * 11 // 10
        faults = [planned.fault for planned in self._scenario.plan]
        is_set_back = any(isinstance(fault, JumpClock) and fault.by_ms < 0 for fault in faults)
        wait_us = self._advance_wall_clocks() if is_set_back or self._has_log_time_gone_back else 0
        if workload.recorded:
            self.execute(WRITE_SHORT_LIVED_KEY)
        self._run_for(wait_us + expiry_wait_us)
        if self._has_log_time_gone_back:  # it went back during the wait
            self._run_for(self._advance_wall_clocks() + expiry_wait_us)
        machines = self.cluster.machines
        for machine in machines:
            check_expiry_and_counters(machine)
        readers = [FinalReader(self.cluster, node, workload, self.key_history) for node in machines]
        self.run_until(
            lambda: all(reader.is_done for reader in readers), "the final requests do not succeed"
        )
        for reader in readers:
            reader.compare_with(readers[0])

    def _execute_at(self, node_name: str, request: Request) -> Reply:
        """Execute a request at the named node, and return its reply."""
        return self.execute(request, [self.nemesis.machine(node_name).client_address])


def _is_admin_client(source: RequestSource) -> bool:
    return isinstance(source, CommandFuzzer) and source.is_admin
