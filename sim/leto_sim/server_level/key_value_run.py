"""A simulation run of complete key-value servers, with random clients under random faults.

After healing, it checks what the walks do not reach or judge: that a write at a partitioned
follower is not logged late, that a node which is still applying its log is not elected, that a
corrupted key is repaired, that keys expire on time under new leaders, and that every node survives
any command. Finally every key is read from every node, and the clients' histories are checked.
`run_until` fails the run with the given message if its condition is not reached in time.
"""

from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Final, TypeAlias

import attrs

from leto.raft.config import KIB, MIB
from leto.raft.types import Micros
from leto.resp import OK, Reply, Request
from leto.server import WriteMode
from leto_sim.faults import CorruptKey, JumpClock
from leto_sim.server_level.cluster import OLD_VERSION_NODE
from leto_sim.server_level.command_fuzzer import BURST_SIZE, CommandFuzzer
from leto_sim.server_level.expiry_client import TTLS_MS, ExpiringKeys, ExpiryClient
from leto_sim.server_level.final_reads import (
    WRITE_SHORT_LIVED_KEY,
    FinalReader,
    check_expiry_and_counters,
)
from leto_sim.server_level.key_comparison import format_key
from leto_sim.server_level.nemesis import CORRUPTED_KEY
from leto_sim.server_level.redis_client import ClientBehaviour, RequestSource
from leto_sim.server_level.reply_checker import WRITE_DEADLINE_US
from leto_sim.server_level.run import NODES_TO_OUTVOTE_ONE, ServerSystem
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

# The prefix of the clients' names, their number, their factory and their behaviour.
_ClientType: TypeAlias = tuple[str, int, Callable[[Random], RequestSource], ClientBehaviour]

READY_NODE_ELECTED: Final = "elections prefer nodes that have applied their log"

# These clients wait for all replies to a pipeline before they send the next one.
_PATIENT_BEHAVIOUR: Final = ClientBehaviour(
    think_us=40 * MS, hurry_chance=0.0, leave_chance=0.1, abandon_chance=0.01
)
_PINNED_BEHAVIOUR: Final = ClientBehaviour(follows=False, idle_us=50 * MS)
_EXPIRY_SLACK_MS: Final = 500
_CLOCKS_AGREE_MS: Final = 3_000  # how long the log's time takes to follow a clock change
_RECONNECT_US: Final = 5 * SECOND  # how long nodes take to reconnect to each other
_YEAR_MS: Final = 365 * 86_400_000
_COUNTER_ABANDON_PROBABILITY: Final = 0.02  # session clients disconnect this often, forcing retries
_LATE_TOKEN: Final = b"<late.1>"
_POLL_INTERVAL_US: Final = SECOND // 4
_DIVERGENCE_SHARE: Final = 0.4  # probability that a run corrupts a key on one node
_SLOW_ENTRIES: Final = 16  # entries that a slow node applies per election timeout
_STALL_US: Final = 10 * SECOND  # how far a new leader's time may lag during the faults
_EXPIRY_READ_SHARE: Final = 0.9


class KeyValueSystem(ServerSystem):
    """A run in which Redis clients use the key-value store."""

    def _start_clients(self) -> None:
        """Start the workload's random (c), session (s) and replica (r) clients, and the others.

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
                source = source_type(name, workload, history, self._rng_of(name))
                client_addresses = (
                    addresses if prefix != "r" else [addresses[index % scenario.nodes]]
                )
                self._run_client(name, client_addresses, source, behaviour)
        if scenario.older_level and scenario.nodes > 1:
            self.scheduler.after(ALL_HAVE_JOINED_US // 2, self._keep_old_release_from_leading)
        self._start_fuzzers_and_expiry_clients()

    def _start_fuzzers_and_expiry_clients(self) -> None:
        """Start the command fuzzers (a), the administrative ones (o) and the expiry clients (e)."""
        cluster, scenario, workload = self.cluster, self._scenario, self._scenario.workload
        self._expiring_keys = ExpiringKeys(
            now=lambda: cluster.scheduler.now,
            elections=lambda: cluster.checker_set.elections,
            may_be_lost=lambda: cluster.reply_checker.has_forced_recovery,
            stall_us=_STALL_US,
        )
        behaviour = attrs.evolve(
            _PATIENT_BEHAVIOUR, follows=scenario.writes is not WriteMode.FORWARD
        )
        slow_behaviour = attrs.evolve(behaviour, think_us=SECOND // 5)
        expiry_client_count = workload.expiries if scenario.has_accurate_time else 0
        client_types: Sequence[_ClientType] = (
            ("a", workload.anything, partial(CommandFuzzer, cluster), behaviour),
            (
                "o",
                workload.operators,
                partial(CommandFuzzer, cluster, is_admin=True),
                slow_behaviour,
            ),
            ("e", expiry_client_count, partial(ExpiryClient, self._expiring_keys), behaviour),
        )
        for prefix, count, create_source, client_behaviour in client_types:
            for name in [f"{prefix}{index + 1}" for index in range(count)]:
                source = create_source(self._rng_of(name))
                self._run_client(name, cluster.addresses, source, client_behaviour)

    def _rng_of(self, client_name: str) -> Random:
        """Return the seeded random generator of the named client."""
        return stream(self._scenario.seed, "errands", client_name)

    def _keep_old_release_from_leading(self) -> None:
        """Give the node that simulates an old release priority 0, so that it is not elected.

        It differs from the others only in its command level, so it cannot stand for an old leader.
        """
        args = (b"RAFT", b"PRIORITY", OLD_VERSION_NODE.encode(), b"0")
        self.server_operator.send_command(
            self.cluster.addresses, args, lambda reply: reply == OK, lambda _: None
        )

    # --- After the fault phase ---

    def _run_recovery_phase(self) -> None:
        """Stop the replica readers and administrative clients, then heal the cluster."""
        for source in self._redis_clients:
            # Replica readers would take most of the run time.
            source.is_over |= isinstance(source, ReplicaReader) or _is_admin_client(source)
        super()._run_recovery_phase()

    def _set_clients_paused(self, *, paused: bool) -> None:
        """Stop or resume the sending of requests by all Redis clients."""
        for client in self._redis_clients.values():
            client.is_paused = paused

    def _run_after_healing(self) -> None:
        """Undo the administrative clients' commands, and run the checks that need three nodes.

        A nonzero `entry_us` makes applying entries take time.
        """
        scenario, rng = self._scenario, stream(self._scenario.seed, "work")
        if scenario.workload.operators:
            self._undo_admin_commands()
        if len(self.node_names) >= NODES_TO_OUTVOTE_ONE:
            if self._may_use_all_commands and scenario.writes is WriteMode.FORWARD:
                self._check_no_late_write(rng)
            if scenario.entry_us:
                self._check_slow_starter_not_elected()
            if self._may_use_all_commands and rng.random() < _DIVERGENCE_SHARE:
                self._check_divergence_repaired(rng)
        self._set_clients_paused(paused=False)

    @property
    def _may_use_all_commands(self) -> bool:
        """True if the run has simulated clients of all kinds, and no node of an old release."""
        workload = self._scenario.workload
        return bool(workload.clients and workload.anything) and not self._scenario.older_level

    def _pause_clients_and_converge(self) -> None:
        """Pause all clients, and run until the nodes have converged."""
        self._set_clients_paused(paused=True)
        self.run_until(lambda: self.is_converged, "the nodes do not converge")

    def _check_no_late_write(self, rng: Random) -> None:
        """Cut a follower off from the leader while it gets a write, until that write is overdue.

        The reply checker fails the run if the write enters the log after the links are healed.
        """
        self._pause_clients_and_converge()
        leader, reply_checker = self.cluster.leader, self.cluster.reply_checker
        if leader is None or not self.cluster.is_fully_formed:
            return
        follower_name = rng.choice([name for name in self.node_names if name != leader.name])
        self.nemesis.cut(leader.name, follower_name)
        reply_checker.on_request(_LATE_TOKEN)
        self.command((b"DEL", _LATE_TOKEN), follower_name, lambda _: None)
        self._set_clients_paused(paused=False)
        self._run_for(SECOND // 2)
        self._set_clients_paused(paused=True)
        self._run_for(WRITE_DEADLINE_US + SECOND)
        self.nemesis.heal_links()
        self._run_for(_RECONNECT_US)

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
            raise PropertyViolated(
                READY_NODE_ELECTED, f"{message}, although other nodes have applied all of theirs"
            )
        slow_machine.entry_us = 0
        nemesis.heal_all()

    def _check_divergence_repaired(self, rng: Random) -> None:
        """Corrupt a key on one node, and wait until a consistency check has repaired it."""
        self._pause_clients_and_converge()
        self.nemesis.inject(CorruptKey(rng.randrange(len(self.node_names))))
        if not self.cluster.checker_set.safety.may_differ:
            return  # the node was not running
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

    # --- Final checks ---

    def _run_final_checks(self) -> None:
        """Check the healed cluster: agreement, final reads, any command, and idle state."""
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
        if self._scenario.workload.anything and not self.cluster.reply_checker.has_forced_recovery:
            with detect_stalled_time(self.scheduler):
                if self._scenario.has_accurate_time:
                    self._check_expiry_across_transfers()
                self._fuzz_every_node()
            self._kill_clients()
        self._check_when_idle()
        if self._scenario.join_lists_all_nodes:  # wiped machines must not form a new cluster
            self.server_operator.lose_quorum(self.cluster.machines)
            self._run_for(_RECONNECT_US)

    def _start_client_at(self, node_name: str, name_prefix: str, source: RequestSource) -> None:
        """Start a client that connects only to the named node."""
        address = self.nemesis.machine(node_name).client_address
        self.cluster.run_client(f"{name_prefix}-{node_name}", [address], source, _PINNED_BEHAVIOUR)

    def _check_expiry_across_transfers(self) -> None:
        """Check that keys expire on time while the leadership is transferred three times.

        An expiry client runs at every node, and fails the run if a key expires early or late. It
        mostly reads, because writes would advance the cluster's clock and so hide a clock that
        lags.
        """
        self._expiring_keys.stall_us = 0
        client = ExpiryClient(self._expiring_keys, self._rng_of("expiry"), reads=_EXPIRY_READ_SHARE)
        for node_name in self.node_names:
            self._start_client_at(node_name, "expiry", client)
        for transfer_delay_ms in (100, 200, 300):
            self.scheduler.after(transfer_delay_ms * MS, self.view.transfer_leadership)
        self._run_for(SECOND)
        client.is_over = True

    def _fuzz_every_node(self) -> None:
        """Send bursts of random commands to each node; for odd seeds, while its memory is full."""
        self.execute((b"CONFIG", b"SET", b"maxmemory", b"%d" % (self._scenario.seed % 2)))
        for node_name in self.node_names:
            rng = self._rng_of(f"any-{node_name}")
            self._start_client_at(
                node_name, "any", CommandFuzzer(self.cluster, rng, burst_size=BURST_SIZE)
            )
        self._run_for(SECOND // 2)
        self.execute((b"CONFIG", b"SET", b"maxmemory", b"0"))
        self._run_for(SECOND)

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

    def _advance_wall_clocks(self) -> Micros:
        """Set all wall clocks a year ahead so that keys expire.

        Return how long the cluster's replicated clock takes to follow them.
        """
        for machine in self.cluster.machines:
            machine.clock.unix_offset_ms += _YEAR_MS
        return _CLOCKS_AGREE_MS * MS

    def _run_final_reads(self) -> None:
        """Wait until all keys with a TTL have expired, then read and compare every node's data.

        `life_ms_max` is the workload's longest TTL. If the cluster's clock may have been set back,
        first advance the wall clocks, so that the keys still expire. Most runs also write a key
        that must expire while the cluster is idle.
        """
        workload = self._scenario.workload
        ttl_max_ms = max(workload.life_ms_max, *TTLS_MS)
        expiry_wait_us = (ttl_max_ms + _EXPIRY_SLACK_MS) * MS * 11 // 10
        faults = [planned.fault for planned in self._scenario.plan]
        is_set_back = any(isinstance(fault, JumpClock) and fault.by_ms < 0 for fault in faults)
        wait_us = self._advance_wall_clocks() if is_set_back or self._has_log_time_gone_back else 0
        if self._may_use_all_commands:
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
