"""The simulated servers that programs connect to: a Leto cluster, or a single Redis.

The single Redis is a one-node Leto cluster that loses data in a crash as Redis would: up to a
second with `appendfsync everysec`, and everything without an append-only file.
"""

from collections.abc import Iterator, Sequence
from typing import Final

import attrs

from leto.raft import Config
from leto.raft.config import KIB
from leto.raft.types import Micros
from leto.server import Limits, WriteMode
from leto.wal import disk_ops
from leto_sim.checkers import Checkers
from leto_sim.hosts.network.base import Address
from leto_sim.nemesis.cluster_view import ClusterView
from leto_sim.programs.calls import Call
from leto_sim.programs.trials import KEEPS
from leto_sim.reports.text import ClientOperation
from leto_sim.reports.view.document import build_document, render_page
from leto_sim.systems.servers.checks.reply_checker import ReplyChecker
from leto_sim.systems.servers.checks.server_log import DurableLog
from leto_sim.systems.servers.clients.workloads import RedisWorkload
from leto_sim.systems.servers.cluster import ServerMachine
from leto_sim.systems.servers.key_value_system import KeyValueSystem
from leto_sim.systems.servers.scenario import ServerScenario
from leto_sim.world.result import PropertyViolated, SimulationFailed, Violation
from leto_sim.world.time import MS, SECOND

DOWN_US: Final = SECOND  # how long a supervisor takes to restart a server
_CLUSTER_HOSTNAMES: Final = {"leto", "localhost", "127.0.0.1", "::1", "redis"}
_BOOTSTRAP_TIMEOUT_US: Final = 60 * SECOND
_CONFIG: Final = Config(  # slower than Leto's defaults, so that idle time is cheap to simulate
    heartbeat_interval_us=250 * MS,
    election_timeout_min_us=1_500 * MS,
    election_timeout_max_us=3_000 * MS,
)
_LIMITS: Final = Limits(log_ahead_bytes=8 * KIB)  # less preallocation: the zeros are slow to copy


class _Run(KeyValueSystem):
    """A simulated run of Leto servers whose only clients are the programs under test."""

    calls: Sequence[Call] = ()  # the programs' calls, for the HTML page

    def operations(self) -> Iterator[ClientOperation]:
        """Yield the programs' calls as the client operations that the HTML page shows."""
        for position, call in enumerate(self.calls):
            has_reply = call.ended_us is not None and not call.failure
            yield ClientOperation(
                client=call.program,
                text=call.text,
                position=position,
                invoked_us=call.sent_us,
                returned_us=call.ended_us if has_reply else None,
                given_up_us=None if has_reply else call.ended_us,
                result=call.outcome if has_reply else None,
            )

    def _check_memory(self, number: int) -> None:
        """Skip the memory check: Leto's own runs cover it, and it takes a third of the time."""


class Servers(ClusterView):
    """The servers of a simulated world. The constructor runs until there is a leader."""

    def __init__(self, nodes: int, seed: int, keeps: str, *, recorded: bool = False) -> None:
        """Start `nodes` servers, and run the simulation until they have a leader.

        `keeps` is a key of `KEEPS`: how much data a single server keeps in a crash. With
        `recorded`, the run can be rendered as an HTML page.
        """
        scenario = ServerScenario(
            seed=seed,
            nodes=nodes,
            writes=WriteMode.FORWARD,
            config=_CONFIG,
            limits=_LIMITS,
            workload=RedisWorkload(clients=0),
        )
        self._run = run = _Run(scenario, traced=recorded)
        self._cluster = run.cluster
        self._recording = run.record() if recorded else None
        self.scheduler = run.scheduler
        self.network = run.cluster.network
        super().__init__(run.nemesis)
        while self.is_changing or not run.has_ready_leader:
            self.step()
            assert self.now_us < _BOOTSTRAP_TIMEOUT_US, "without faults, a leader is elected soon"
        # The event number and time of the first kill, at which the HTML page opens.
        self._first_kill: tuple[int, Micros] | None = None
        self._synced_files: dict[str, bytes] = {}  # a single server's files at its last sync
        self._sync_interval_us = KEEPS[keeps] if nodes == 1 else 0
        if self._sync_interval_us != 0:
            self._sync()

    def step(self) -> None:
        """Run the next scheduled event; raise `SimulationFailed` if Leto violates a property."""
        try:
            self.scheduler.step()
        except PropertyViolated as violation:
            raise SimulationFailed(self._run.result(violation)) from violation

    def addresses_of(self, host_name: str, port: int) -> Sequence[Address]:
        """Resolve a host name to client addresses. Cluster names give all nodes, leader first."""
        machines, leader = self._cluster.machines, self._cluster.leader
        if host_name in _CLUSTER_HOSTNAMES:
            leader_name = "" if leader is None else leader.name
            machines = sorted(machines, key=lambda machine: machine.name != leader_name)
        else:  # a client may combine a resolved address with the port of its URL, so any port works
            machines = [machine for machine in machines if host_name == machine.host and port]
        addresses = (machine.client_address.rpartition(":") for machine in machines)
        return [(host, int(client_port)) for host, _, client_port in addresses]

    @property
    def hosts(self) -> Sequence[str]:
        return [machine.host for machine in self._cluster.machines]

    def name_at(self, host: str) -> str:
        """Return the name of the node on `host`, or `host` itself if there is none."""
        machine = self._cluster.machine_at(host)
        return host if machine is None else machine.name

    def kill(self, name: str) -> None:
        """Kill the named server now, and restart it after a second.

        A single server that does not sync every write (an interval of 0) also loses its unsynced
        data.
        """
        machine = self._nemesis.machine(name)
        if machine.process is None:
            return
        self._cluster.kill(machine)
        self._first_kill = self._first_kill or (self.events, self.now_us)
        if self._sync_interval_us != 0:
            self._drop_unsynced_data(machine)
        self.scheduler.after(DOWN_US, self.start, name)

    # --- Data loss of a single server ---

    def _sync(self) -> None:
        """Save the single server's files as the state that survives a crash, and repeat later."""
        (machine,) = self._cluster.machines
        directory = machine.directory
        self._synced_files = {file.name: directory.read(file.name) for file in directory.listing()}
        if self._sync_interval_us is not None:
            self.scheduler.after(self._sync_interval_us, self._sync)

    def _drop_unsynced_data(self, machine: ServerMachine) -> None:
        """Roll the single server's files back to their last sync."""
        directory = machine.directory
        for file in directory.listing():
            directory.perform(disk_ops.Delete(file.name))
        for name, content in self._synced_files.items():
            directory.perform(disk_ops.WriteAt(name, 0, content))
            directory.perform(disk_ops.SyncFile(name))
        directory.perform(disk_ops.SyncDirectory())
        # Reset the checkers: Leto's durability guarantees do not apply to this deliberate loss.
        cluster = self._cluster
        cluster.checker_set, cluster.reply_checker = Checkers(), ReplyChecker(lambda _: ())
        machine.disk = DurableLog(machine.name, directory)

    # --- Recording and reports ---

    def log_program_event(self, source: str, text: str) -> None:
        """Add a program's event to the journal, among the servers' events."""
        journal = self._run.journal
        journal.record_event(source, text)
        if journal.is_traced:
            journal.trace(f"{source} {text}")

    def page(self, failure: str, calls: Sequence[Call], command: str) -> str:
        """Render the recorded run and the programs' calls as HTML, opening at the first kill."""
        assert self._recording is not None, "only a recorded run can be shown"
        self._run.calls = calls
        event, time_us = self._first_kill or (self.events, self.now_us)
        violation = Violation(
            property_name="the test", explanation=failure, event=event, time_us=time_us
        )
        result = attrs.evolve(self._run.result(), violation=violation)
        return render_page(build_document(self._recording, result, self._run, command))
