"""The simulated servers that programs talk to: a cluster of Leto, or the one Redis of most people.

That one is a single node of Leto whose disk, when it dies, holds what its settings would have
kept: with `appendfsync everysec` the last second is lost, without an append-only file everything.
"""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

import attrs

from leto.raft import Config
from leto.raft.config import KIB
from leto.server import Limits, WriteMode
from leto.wal import disk_ops
from leto_sim.checkers import Checkers
from leto_sim.cluster_view import ClusterView
from leto_sim.programs.calls import Call
from leto_sim.result import PropertyViolated, SimulationFailed, Violation
from leto_sim.server_level.cluster import ServerMachine
from leto_sim.server_level.key_value_run import KeyValueRun
from leto_sim.server_level.reply_checker import ReplyChecker
from leto_sim.server_level.scenario import ServerScenario
from leto_sim.server_level.server_log import DurableLog
from leto_sim.server_level.workloads import Workload
from leto_sim.text_report import ClientOperation
from leto_sim.view.document import build_document, render_page
from leto_sim.world.time import MS, SECOND

KEEPS: Final = {"always": 0, "everysec": SECOND, "nothing": None}
"""What a single server finds again when it has died: `appendfsync`, or no append-only file."""

DOWN_US: Final = SECOND  # until whatever watches over a server has started it again
_CLUSTER_HOSTNAMES: Final = {"leto", "localhost", "127.0.0.1", "::1", "redis"}
_BOOTSTRAP_TIMEOUT_US: Final = 60 * SECOND
_CONFIG: Final = Config(  # calmer than Leto's own: waiting costs less, and a dead leader is noticed
    heartbeat_interval_us=250 * MS,
    election_timeout_min_us=1_500 * MS,
    election_timeout_max_us=3_000 * MS,
)
_LIMITS: Final = Limits(log_ahead_bytes=8 * KIB)  # of zeros, which cost time to copy

if TYPE_CHECKING:
    from leto.raft.types import Micros


class _Run(KeyValueRun):
    """Its clients are programs."""

    calls: Sequence[Call] = ()  # theirs, for the page

    def operations(self) -> Iterator[ClientOperation]:
        for place, call in enumerate(self.calls):
            is_told = call.ended_us is not None and not call.failure
            yield ClientOperation(
                client=call.program,
                text=call.text,
                position=place,
                invoked_us=call.sent_us,
                returned_us=call.ended_us if is_told else None,
                given_up_us=None if is_told else call.ended_us,
                result=call.outcome if is_told else None,
            )

    def _check_memory(self, number: int) -> None:
        """Leto's own runs do; it would take a third of the time."""


class Servers(ClusterView):
    def __init__(self, nodes: int, seed: int, keeps: str, *, recorded: bool = False) -> None:
        scenario = ServerScenario(
            seed=seed,
            nodes=nodes,
            writes=WriteMode.FORWARD,
            config=_CONFIG,
            limits=_LIMITS,
            workload=Workload(clients=0),
        )
        self._run = run = _Run(scenario, traced=recorded)
        self._cluster = run.cluster
        self._recording = run.record() if recorded else None
        self.scheduler = run.scheduler
        self.network = run.cluster.network
        super().__init__(run.nemesis)
        while self.is_changing or not run.has_ready_leader:
            self.step()
            assert self.now_us < _BOOTSTRAP_TIMEOUT_US, "in a calm world a cluster is founded soon"
        self._first_kill: tuple[int, Micros] | None = None  # the event, and when
        self._synced_files: dict[str, bytes] = {}  # of a single server's files
        self._sync_interval_us = KEEPS[keeps] if nodes == 1 else 0
        if self._sync_interval_us != 0:
            self._sync()

    def step(self) -> None:
        """Lets the next thing happen."""
        try:
            self.scheduler.step()
        except PropertyViolated as fault:
            raise SimulationFailed(self._run.result(fault)) from fault

    def addresses_of(self, name: str, port: int) -> Sequence[str]:
        """The leader's address first: a name leads to any living node, and most often to that."""
        machines, leader = self._cluster.machines, self._cluster.leader
        if name in _CLUSTER_HOSTNAMES:
            led_by = "" if leader is None else leader.name
            machines = sorted(machines, key=lambda one: one.name != led_by)
            return [machine.client_address for machine in machines]
        # What a client has looked up it may dial at the port that it knows.
        return [one.client_address for one in machines if name == one.host and port]

    @property
    def hosts(self) -> Sequence[str]:
        return [machine.host for machine in self._cluster.machines]

    def name_at(self, host: str) -> str:
        """Of the node that runs there."""
        machine = self._cluster.machine_at(host)
        return host if machine is None else machine.name

    def kill(self, name: str) -> None:
        """The server dies at once, and is started again after a second."""
        machine = self._nemesis.machine(name)
        if machine.process is None:
            return
        self._cluster.kill(machine)
        self._first_kill = self._first_kill or (self.events, self.now_us)
        if self._sync_interval_us != 0:
            self._drop_unsynced_data(machine)
        self.scheduler.after(DOWN_US, self.start, name)

    # --- what one server loses ------------------------------------------------------------

    def _sync(self) -> None:
        """Keeps what its files hold now, until the next time."""
        (machine,) = self._cluster.machines
        directory = machine.directory
        self._synced_files = {file.name: directory.read(file.name) for file in directory.listing()}
        if self._sync_interval_us is not None:
            self.scheduler.after(self._sync_interval_us, self._sync)

    def _drop_unsynced_data(self, machine: ServerMachine) -> None:
        directory = machine.directory
        for file in directory.listing():
            directory.perform(disk_ops.Delete(file.name))
        for name, content in self._synced_files.items():
            directory.perform(disk_ops.WriteAt(name, 0, content))
            directory.perform(disk_ops.SyncFile(name))
        directory.perform(disk_ops.SyncDirectory())
        # What Leto promises is not asked of a server that was told to forget.
        cluster = self._cluster
        cluster.checker_set, cluster.reply_checker = Checkers(), ReplyChecker(lambda _: ())
        machine.disk = DurableLog(machine.name, directory)

    # --- to be looked at --------------------------------------------------------------------

    def log_program_event(self, who: str, what: str) -> None:
        """A program has done something: it stands between the servers' events."""
        journal = self._run.journal
        journal.record_event(who, what)
        if journal.is_traced:
            journal.trace(f"{who} {what}")

    def page(self, failure: str, calls: Sequence[Call]) -> str:
        """The recorded run as a page (HTML) with what programs have asked; opens at the first kill."""
        assert self._recording is not None, "only a recorded run can be shown"
        self._run.calls = calls
        event, time_us = self._first_kill or (self.events, self.now_us)
        violation = Violation(
            property_name="the test", explanation=failure, event=event, time_us=time_us
        )
        result = attrs.evolve(self._run.result(), violation=violation)
        return render_page(build_document(self._recording, result, self._run))
