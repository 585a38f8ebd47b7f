"""The base of the walks over the adapters: faults, backups and restores, under running clients.

Whenever a command reports that it has saved something, the walk notes which writes that must be. A
later step restores it, starts a node from it, and compares that node's data with the model.
"""

import shutil
import time
from abc import abstractmethod
from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import ClassVar, Final

import attrs

from leto.raft.types import Micros
from leto_sim import faults
from leto_sim.adapter_walks.site import DATA, CommandResult, Site
from leto_sim.adapter_walks.timeline import Reading, Reference, Timeline, Write
from leto_sim.hosts import Host
from leto_sim.hosts.crash_points import at_random_call
from leto_sim.runs.cluster_system import PROGRESS
from leto_sim.runs.system_under_test import SystemUnderTest
from leto_sim.runs.walk import Walk, action
from leto_sim.runs.walk_scenario import Step, WalkScenario
from leto_sim.systems.servers.operator import NO_UNEXPECTED_EXIT
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import MS, SECOND

SAVED_IS_RESTORED: Final = "whatever was reported as saved is restored, or its loss is reported"

_RESTORED: Final = f"{DATA}/restored"
_EXPECTED_RESTARTS: Final = frozenset({"SystemExit", "a disk error"})


@attrs.frozen(kw_only=True)
class Saved:
    """Data that was reported as saved.

    Attributes:
        command: The `leto` command that creates a node from it, without `-raftdir` and `-id`.
        timeline: The timeline whose first writes it has.
        length_min: How many of them it has at least.
        sent_before_us: If set, it has no write that was sent after this time.
    """

    command: tuple[str | Path, ...]
    timeline: Timeline
    length_min: int
    sent_before_us: Micros | None = None


class BackupWalk(Walk):
    """A walk over a cluster of real programs, whose operator backs it up and restores it.

    Attributes:
        port: The port at which the nodes answer the `leto` commands.
        writes: All writes that the clients have sent, by token.
        timeline: That of the present cluster.
        client_pause_s: The mean time between two requests of a client.
        read_sent_at_us: For each node, when the last read that it has answered was sent.
    """

    system: Site
    port: ClassVar[int]
    step_counts = (4, 8, 16)

    def __init__(
        self, scenario: WalkScenario, under_test: SystemUnderTest, *, traced: bool
    ) -> None:
        super().__init__(scenario, under_test, traced=traced)
        self.writes: dict[str, Write] = {}
        self.timeline = Timeline(self.writes, self._new_reference, self.scheduler)
        self.client_pause_s = 0.2
        self.read_sent_at_us: dict[str, Micros] = {}
        self._saved: list[Saved] = []
        self._timeline_by_cluster: dict[str, Timeline] = {}
        self._damaged_paths: set[Path] = set()  # the sources in which the walk has flipped a bit

    def _create_system(self, scenario: WalkScenario, *, traced: bool) -> Site:
        return Site(scenario.seed, scenario.nodes, traced=traced)

    # --- What a subclass defines ---

    @abstractmethod
    def _new_reference(self) -> Reference:
        """Return an empty reference model."""

    @abstractmethod
    def _start_node(self, host: Host) -> None:
        """Start a node with its usual settings."""

    @abstractmethod
    def _read_alone(self, host: Host) -> Reading | None:
        """Run a new cluster's first node without clients, read its data, and stop it."""

    def _start_clients(self) -> None:
        """Start the clients, unless they are part of the nodes' programs."""

    def _check_ending(self) -> None:
        """Check what must hold in the end, when the cluster is healthy."""

    # --- The run ---

    def execute(self) -> None:
        """Run the whole simulation, because the hosts exist only during one call."""
        self.system.simulate(self._operate)

    def _operate(self) -> None:
        for host in self.system.nodes:
            self._start_node(host)
        self._start_clients()
        self._heal()
        super().execute()
        self._heal()
        self._check_ending()
        if crashes := sorted(self.system.world.journal.restarts.keys() - _EXPECTED_RESTARTS):
            raise PropertyViolated(NO_UNEXPECTED_EXIT, f"a thread has raised {crashes[0]}")

    def take(self, step: Step, rng: Random) -> None:
        """Perform the step's action, and let the clients work for a while."""
        self.system.log(f"step: {step.action}")
        super().take(step, rng)
        time.sleep(rng.choice((0.02, 0.3, 1.0)))

    @property
    def _addresses(self) -> str:
        return ",".join(f"{host.name}:{self.port}" for host in self.system.nodes)

    def _heal(self) -> None:
        """End all faults, and wait until the cluster is whole and every node serves its clients."""
        site, timeline = self.system, self.timeline
        site.world.heal()
        healed_at_us, length = self.scheduler.now, timeline.length

        def find_obstacle() -> str | None:
            for host in site.nodes:
                if self.read_sent_at_us.get(host.name, -1) < healed_at_us:
                    return f"{host.name} answers no read"
            if timeline.length == length:
                return "no write succeeds"
            status = site.run(site.spare, "status", "--json", "--address", self._addresses)
            if status.exit_code:
                return f"leto status reports {status.json['problems'] if status.json else status}"
            roles = [member["role"] for member in status.json["members"]]
            if roles.count("follower") + roles.count("leader") < len(site.nodes):
                return f"the members are {roles}"
            self._timeline_by_cluster[status.json["cluster"]] = timeline
            return None

        site.wait_until(PROGRESS, find_obstacle)

    # --- Faults that end by themselves ---

    def _inject(self, rng: Random, *candidates: object) -> None:
        self.system.world.injector.inject(rng.choice(candidates), rng)

    def _draw_victim_and_duration(self, rng: Random) -> tuple[int, Micros]:
        return rng.randrange(self.scenario.nodes), rng.choice((100 * MS, SECOND, 3 * SECOND))

    @action(0.8, 3)
    def crash(self, rng: Random) -> None:
        """Kill a node or cut its power, often just before one of its system calls."""
        target = self._draw_victim_and_duration(rng)
        kinds = faults.Kill, faults.CutPower, faults.CutPowerWhileSaving
        self._inject(rng, *[kind(*target) for kind in kinds])

    @action()
    def cut_all_power(self, rng: Random) -> None:
        self._inject(rng, faults.CutAllPower(rng.choice((100 * MS, SECOND))))

    @action(0.5, 2)
    def disturb_disk(self, rng: Random) -> None:
        victim, for_us = self._draw_victim_and_duration(rng)
        kinds = faults.FillDisk, faults.FailDisk, faults.StallDisk
        slow = faults.SlowDisk(victim, 30 * MS, for_us)
        self._inject(rng, slow, *[kind(victim, for_us) for kind in kinds])

    @action(0.5, 2)
    def cut_off(self, rng: Random) -> None:
        """Pause a node, isolate it, or reset its connections."""
        victim, for_us = self._draw_victim_and_duration(rng)
        isolation = faults.Isolate(victim, rng.choice(list(faults.Direction)), for_us)
        self._inject(rng, faults.Pause(victim, for_us), isolation, faults.ResetConnections(victim))

    # --- Faults that the nodes repair ---

    @action(0.3)
    def damage_node(self, rng: Random) -> None:
        """Flip a bit in the log of a stopped node, or delete its files, if a majority remains."""
        if self.scenario.nodes < 3:  # noqa: PLR2004
            return
        self._heal()
        host = rng.choice(self.system.nodes)
        self.system.stop(host, is_orderly=True)
        if rng.randrange(3):
            self._flip_bit(rng, sorted((host.directory / DATA).glob("wal-*")))
        else:
            self._delete(host, DATA)
        self._start_node(host)
        self._heal()

    def _flip_bit(self, rng: Random, files: Sequence[Path]) -> None:
        """Flip a bit in one of the files, before the zeros at its end."""
        if written := [file for file in files if any(file.read_bytes())]:
            file = rng.choice(written)
            content = bytearray(file.read_bytes())
            offset = rng.randrange(len(content.rstrip(b"\0")))
            content[offset] ^= 1 << rng.randrange(8)
            file.write_bytes(content)
            self.system.log(f"a bit flips at offset {offset} of {file}")

    def _delete(self, host: Host, pattern: str) -> None:
        for path in sorted(host.directory.glob(pattern)):
            shutil.rmtree(path)
            self.system.log(f"{path} is deleted")

    # --- Backups and restores ---

    @action(0.9, 2)
    def back_up(self, rng: Random) -> None:
        """Run `leto backup`, perhaps over an older file. The power fails during it, or after it."""
        spare, timeline, length = self.system.spare, self.timeline, self.timeline.length
        number = list(self._timeline_by_cluster.values()).index(timeline)
        file = spare.directory / f"{number}{rng.choice('ab')}.backup"
        if not rng.randrange(3):
            spare.crash_at_call(at_random_call(rng), spare.cut_power)
        result = self.system.run(spare, "backup", file, "--address", self._addresses)
        spare.crash_points.pending = None
        spare.cut_power()
        if result.exit_code == 0:
            self._saved.append(
                Saved(command=("restore", file), timeline=timeline, length_min=length)
            )

    @action(0.8, 2)
    def try_restore(self, rng: Random) -> None:
        """Restore something on the spare host, while the cluster keeps running."""
        if self._saved:
            self._restore_copy(rng.choice(self._saved))

    @action(0.7, 2)
    def restore_cluster(self, rng: Random) -> None:
        """Replace the cluster by a restored one."""
        if not self._saved:
            self.back_up(rng)
        self._heal()
        if self._saved:
            for host in self.system.nodes:
                self.system.stop(host, is_orderly=False)
            self._replace_cluster(rng.choice(self.system.nodes), rng.choice(self._saved))
            self._restart_cluster()

    def _restore_copy(self, saved: Saved) -> None:
        spare = self.system.spare
        if (restored := self._create_node(spare, DATA, saved)) is not None:
            self._check_restored(spare, restored)
        self._delete(spare, DATA)

    def _replace_cluster(self, first: Host, saved: Saved) -> bool:
        """Replace the stopped nodes' files as the manual says; return False if that is refused."""
        site = self.system
        if (restored := self._create_node(first, _RESTORED, saved)) is None:
            self._delete(first, _RESTORED)
            return False
        for host in site.nodes:
            flags = ("--replace-with", _RESTORED) if host is first else ()
            result = site.run(host, "recover", "--set-aside", DATA, *flags)
            self._require_success(result, "leto recover --set-aside")
            host.cut_power()
            self._delete(host, f"{DATA}/set-aside-*")
        self.timeline = saved.timeline.branch(self._check_restored(first, restored))
        return True

    def _restart_cluster(self) -> None:
        for host in self.system.nodes:
            self._start_node(host)
        self._heal()

    def _create_node(self, host: Host, directory: str, saved: Saved) -> Saved | None:
        """Create a node from saved data, cut the power, and return what the node must have.

        If the command demands `--accept-loss`, it gets that. Only damaged data may lack writes,
        and only if the command says so. If it refuses damaged data, the result is None.
        """
        command = *saved.command, "-raftdir", directory, "-id", host.name
        result = self.system.run(host, *command)
        is_damaged = not self._damaged_paths.isdisjoint(saved.command)
        if needs_acceptance := "--accept-loss" in result.errors:
            result = self.system.run(host, *command, "--accept-loss")
        if is_damaged and (needs_acceptance or "may be lost" in result.output):
            saved = attrs.evolve(saved, length_min=0)
        if result.exit_code and is_damaged:
            return None
        self._require_success(result, f"leto {saved.command[0]}")
        if directory == _RESTORED and is_damaged and "Restart all programs" in result.output:
            self._restart_clients()
        host.cut_power()
        return saved

    def _restart_clients(self) -> None:
        """Make the clients forget their sessions, as a command has told the operator to do."""

    def _require_success(self, result: CommandResult, command: str) -> None:
        if result.exit_code != 0:
            explanation = self.system.without_paths(f"{command} fails with {result}")
            raise PropertyViolated(SAVED_IS_RESTORED, explanation)

    def _check_restored(self, host: Host, saved: Saved) -> int:
        """Check the data of a node that was created from `saved`; return its number of writes."""
        source = self.system.without_paths(f"leto {' '.join(map(str, saved.command))}")
        reading = self._read_alone(host)
        if reading is None:
            raise PropertyViolated(SAVED_IS_RESTORED, f"the node from {source} does not serve")
        saved.timeline.on_read(reading, 0)
        if len(reading.tokens) < saved.length_min:
            raise PropertyViolated(
                SAVED_IS_RESTORED,
                f"{source} has restored {len(reading.tokens)} writes, but {saved.length_min} were"
                " reported as saved",
            )
        for token in reading.tokens if saved.sent_before_us is not None else ():
            if self.writes[token].sent_at_us > (saved.sent_before_us or 0):
                explanation = f"{source} has restored {token}, which was sent after that moment"
                raise PropertyViolated(SAVED_IS_RESTORED, explanation)
        return len(reading.tokens)
