"""Check that three real nodes stay linearizable under a long series of random faults.

Each round injects one fault: a node is killed, frozen, partitioned in both directions or in one,
moved to another address or replaced by an empty node, or its disk fills up or slows down, or its
clock jumps. Clients read and write throughout. `leto_sim.lincheck` checks the history of each
round, and all three nodes must serve again after each fault.

Run it as root on Linux. Clock faults need Debian's `faketime`, and slow disks need `strace`.
"""

import itertools
import json
import random
import signal
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path

import attrs

from benchmarks.support.client import Client, NotSent, Refused, Unknown, fields
from benchmarks.support.cluster import leto_command, scratch_directory, voters
from benchmarks.support.hosts import Host, can_step_clocks, hosts
from benchmarks.support.processes import Failure, Program, wait_until
from benchmarks.support.report import parser, run, table
from benchmarks.support.slow_syncs import can_slow_syncs, slow_syncs
from leto_sim.lincheck import KeyDialect, StringKey, Verdict, check_history, read_history

PORT, PEER_PORT = 5379, 15379
KEYS = 5  # per round
CLIENTS = 6
FAULT_S = (0.5, 6.0)
SERVES_WITHIN_S = 60.0
PAUSE_S = 0.01


@attrs.define(kw_only=True)
class Machine:
    """A host with the node that runs on it."""

    host: Host
    scratch: Path
    leto: Path | None = None  # the program of another installation
    program: Program | None = None
    last_error: str = ""  # the most recent error in `execute`

    @property
    def name(self) -> str:
        """The node's name."""
        return f"id{self.host.number}"

    def start(self, join: Sequence[Host]) -> None:
        """Start the node. As under systemd, a restart uses the same flags."""
        targets = ",".join(f"{host.address}:{PORT}" for host in join)
        command = [*leto_command(self.leto), "-id", self.name]
        command += ["-raftdir", str(self.host.directory / "data"), "-join", targets]
        command += ["-advertise", self.host.address, "-diskreserve", "32mb"]
        command += ["-protected-mode", "no", "-writes", "refuse"]  # the clients find the leader
        log = self.scratch / f"{self.name}.log"
        self.program = Program(name=self.name, command=self.host.inside(command), log=log)
        self.program.start()

    def end(self, *, in_order: bool = False) -> None:
        """Kill the node, or stop it gracefully if `in_order` is set."""
        assert self.program is not None, "the node is not running"
        if in_order:
            self.program.stop()
        else:
            self.program.kill()

    def signal(self, number: signal.Signals) -> None:
        """Send a signal to the node. `ip netns exec` execs it, so the pid is the node's."""
        assert self.program is not None, "the node is not running"
        assert self.program.process is not None, "the node is not running"
        self.program.process.send_signal(number)

    def execute(self, *arguments: str) -> object | None:
        """Send one command, and return its reply, or None if it fails."""
        try:
            with Client(PORT, host=self.host.address, timeout_s=5) as client:
                return client.call(*arguments)
        except (NotSent, Refused, Unknown) as error:
            self.last_error = f"{arguments[0]}: {type(error).__name__}: {error}"
            return None


@attrs.define
class Round:
    """The history of client operations during one fault. Each round uses its own keys."""

    number: int
    operations: list[dict[str, object]] = attrs.Factory(list)

    def judge(self) -> str | None:
        """Return None if the history is linearizable, or else a description of the failure."""
        lines = [json.dumps(operation) for operation in self.operations]
        finding = check_history(read_history(lines, KeyDialect()), StringKey())
        if finding.verdict is Verdict.LINEARIZABLE:
            return None
        return f"round {self.number}: {finding.verdict.name} on key {finding.key}"


class Torture:
    """The state of a run: its machines, its clients and the current round."""

    def __init__(
        self, made: Sequence[Host], scratch: Path, dice: random.Random, earlier: Path | None = None
    ) -> None:
        self.machines = [Machine(host=host, scratch=scratch) for host in made]
        self.machines[0].leto = earlier
        self._dice = dice
        self._stop = threading.Event()
        self._numbers = itertools.count(1)
        self.round = Round(0)
        self.faults: Counter[str] = Counter()

    def start(self) -> None:
        """Bootstrap the cluster."""
        for machine in self.machines:
            machine.start([other.host for other in self.machines])
        self.wait_ready()

    def wait_ready(self) -> None:
        """Wait until every node is a voter and serves linearizable reads."""
        for machine in self.machines:
            wait_until(
                f"{machine.name} serves",
                lambda machine=machine: machine.execute("EXISTS", "") == 0,
                timeout_s=SERVES_WITHIN_S,
            )
        wait_until("all vote", self._do_all_vote, timeout_s=SERVES_WITHIN_S)

    def _do_all_vote(self) -> bool:
        reports = [machine.execute("INFO", "raft") for machine in self.machines]
        return all(
            report is not None and len(voters(fields(report))) == len(self.machines)
            for report in reports
        )

    def last_lines(self) -> str:
        """Return the end of each node's log."""
        return "\n".join(
            f"{machine.name} (last error: {machine.last_error}):\n{machine.program.last_lines(30)}"
            for machine in self.machines
            if machine.program is not None
        )

    # --- clients --------------------------------------------------------------------------

    def run_clients(self) -> list[threading.Thread]:
        """Start the client threads, which read and write until `stop` is called."""
        threads = [
            threading.Thread(target=self._work, args=(random.Random(self._dice.random()),))
            for _ in range(CLIENTS)
        ]
        for thread in threads:
            thread.start()
        return threads

    def stop(self, threads: Sequence[threading.Thread]) -> None:
        """Stop the client threads, and wait for them."""
        self._stop.set()
        for thread in threads:
            thread.join()

    def _work(self, dice: random.Random) -> None:
        while not self._stop.is_set():
            address = dice.choice(self.machines).host.address
            try:
                with Client(PORT, host=address, timeout_s=5) as client:
                    while not self._stop.is_set() and self._do_one(client, dice):
                        time.sleep(PAUSE_S)
            except NotSent:
                time.sleep(PAUSE_S)

    def _do_one(self, client: Client, dice: random.Random) -> bool:
        """Run one operation, recorded in the round where it began; return whether it succeeded."""
        noted = self.round
        key = f"{noted.number}:{dice.randrange(KEYS)}"
        words = dice.choice((["GET"], ["SET", str(next(self._numbers))], ["APPEND", "x"]))
        operation: dict[str, object] = {"op": words[0], "key": key, "args": words[1:]}
        operation["invoked"] = time.monotonic_ns()
        try:
            operation["result"] = client.call(words[0], key, *words[1:])
        except Refused:
            return False  # a rejected command has no effect, so it is not recorded
        except Unknown:
            if words[0] != "GET":
                noted.operations.append(operation)
            return False
        if operation["result"] is True:
            operation["result"] = "OK"
        operation["returned"] = time.monotonic_ns()
        noted.operations.append(operation)
        return True

    # --- faults ---------------------------------------------------------------------------

    def hurt(self) -> None:
        """Inject a random fault, repair it, and wait until the cluster has recovered."""
        faults: list[Callable[[Machine, Machine], None]] = [
            *(self.kill, self.freeze, self.cut_off, self.deafen),
            *(self.fill_disk, self.move, self.replace),
            *([self.slow_disk] if can_slow_syncs() else []),
            *([self.step_clock] if can_step_clocks() else []),
        ]
        fault = self._dice.choice(faults)
        victim, other = self._dice.sample(self.machines, 2)
        self.faults[fault.__name__.replace("_", " ")] += 1
        fault(victim, other)
        self.wait_ready()

    def _wait(self) -> None:
        time.sleep(self._dice.uniform(*FAULT_S))

    def _start(self, machine: Machine) -> None:
        machine.start([other.host for other in self.machines])

    def kill(self, victim: Machine, _: Machine) -> None:
        """Kill the node with SIGKILL, and restart it later."""
        victim.end()
        self._wait()
        self._start(victim)

    def freeze(self, victim: Machine, _: Machine) -> None:
        """Pause the process with SIGSTOP, and resume it later."""
        victim.signal(signal.SIGSTOP)
        self._wait()
        victim.signal(signal.SIGCONT)

    def cut_off(self, victim: Machine, _: Machine) -> None:
        """Disconnect the node from the network for a while."""
        victim.host.unplug()
        self._wait()
        victim.host.plug_in()

    def deafen(self, victim: Machine, other: Machine) -> None:
        """Drop the packets from `victim` to `other` for a while."""
        victim.host.ignore(other.host)
        self._wait()
        victim.host.heed()

    def fill_disk(self, victim: Machine, _: Machine) -> None:
        """Fill the node's disk for a while."""
        victim.host.fill_disk()
        self._wait()
        victim.host.make_room()

    def slow_disk(self, victim: Machine, _: Machine) -> None:
        """Delay the node's syncs for a while, and then perhaps kill it in the middle of one."""
        assert victim.program is not None, "the node is not running"
        with slow_syncs(victim.program, self._dice.choice((10, 100, 1_500))):
            self._wait()
            is_killed = self._dice.choice((False, True))
            if is_killed:
                victim.end()
        if is_killed:
            self._start(victim)

    def step_clock(self, victim: Machine, _: Machine) -> None:
        """Shift the node's wall clock by up to a day, and correct it later."""
        victim.host.step_clock(self._dice.randint(-86_400, 86_400))
        self._wait()
        victim.host.step_clock(0)

    def move(self, victim: Machine, _: Machine) -> None:
        """Stop the node gracefully, and restart it at another address."""
        victim.end(in_order=True)
        victim.host.move()
        self._start(victim)

    def replace(self, victim: Machine, _: Machine) -> None:
        """Remove the node from the cluster, wipe its disk, and let it join under the same name."""
        victim.end()
        wait_until(
            f"{victim.name} has left",
            lambda: any(
                # An earlier LEAVE may have succeeded although its reply was lost.
                machine.execute("LEAVE", victim.name) or "no such member" in machine.last_error
                for machine in self.machines
                if machine is not victim
            ),
            timeout_s=SERVES_WITHIN_S,
        )
        victim.host.empty_disk()
        self._start(victim)


@attrs.frozen(kw_only=True)
class Tortured:
    """The result of a run."""

    minutes: float
    seed: int
    operations: int
    faults: dict[str, int]
    clocks_stepped: bool
    violations: tuple[str, ...]

    def lines(self) -> Sequence[str]:
        """Format the number of operations and of each fault."""
        return [
            f"{self.operations:,} operations in {self.minutes:g} minutes (--seed {self.seed})",
            *table(("fault", "times"), [(name, str(count)) for name, count in self.faults.items()]),
            *(
                []
                if self.clocks_stepped
                else ["Clocks were not stepped: Debian's faketime is missing."]
            ),
        ]


def measure(
    parent: Path | None, *, minutes: float, seed: int, earlier: Path | None = None
) -> Tortured:
    """Inject faults and check each round's history, until the time is up or a check fails."""
    ends_at = time.monotonic() + minutes * 60
    operations, violations = 0, []
    with scratch_directory(parent) as scratch, hosts(3, scratch) as made:
        torture = Torture(made, scratch, random.Random(seed), earlier)
        try:
            torture.start()
            threads = torture.run_clients()
            try:
                while time.monotonic() < ends_at and not violations:
                    torture.hurt()
                    done, torture.round = torture.round, Round(torture.round.number + 1)
                    time.sleep(6)  # let the finished round's in-flight operations complete
                    operations += len(done.operations)
                    violations += filter(None, [done.judge()])
            finally:
                torture.stop(threads)
        except Failure as failure:
            violations.append(f"{failure}\n{torture.last_lines()}")
        finally:
            for machine in torture.machines:
                if machine.program is not None:
                    machine.program.stop()
    return Tortured(
        minutes=minutes,
        seed=seed,
        operations=operations,
        faults=dict(sorted(torture.faults.items())),
        clocks_stepped=can_step_clocks(),
        violations=tuple(violations),
    )


def main() -> int:
    """Parse the flags and run the test."""
    flags = parser(__doc__)
    flags.add_argument("--minutes", type=float, default=60, metavar="N", help="default: 60")
    flags.add_argument(
        "--seed", type=int, default=random.randrange(10**6), help="random seed for the faults"
    )
    flags.add_argument(
        "--earlier",
        type=Path,
        metavar="PATH",
        help="let one node run this earlier release of `leto`",
    )
    arguments = flags.parse_args()
    return run(
        lambda: measure(
            arguments.directory,
            minutes=arguments.minutes,
            seed=arguments.seed,
            earlier=arguments.earlier,
        ),
        as_json=arguments.json,
        within_s=int(arguments.minutes * 60) + 600,
    )


if __name__ == "__main__":
    sys.exit(main())
