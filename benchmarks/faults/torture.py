"""Three real nodes, broken in every way for as long as you like: is each answer explained?

One fault after the other, drawn by chance: a node is killed, frozen, cut off, deaf on one side,
without room on its disk, shown a wrong time, moved to another address, or replaced by an empty one.
Clients read and write all the while; the history of each round is judged (`leto_sim.lincheck`), and
after each fault all three must serve again. As root, on Linux; clocks are stepped if Debian's
`faketime` is installed.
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
from benchmarks.support.cluster import scratch_directory, voters
from benchmarks.support.hosts import Host, can_step_clocks, hosts
from benchmarks.support.processes import Failure, Program, wait_until
from benchmarks.support.report import parser, run, table
from leto_sim.lincheck import KeyDialect, StringKey, Verdict, check_history, read_history

PORT, PEER_PORT = 5379, 15379
KEYS = 5  # of a round
CLIENTS = 6
FAULT_S = (0.5, 6.0)
SERVES_WITHIN_S = 60.0
PAUSE_S = 0.01


@attrs.define(kw_only=True)
class Machine:
    """A host with the node that runs on it."""

    host: Host
    scratch: Path
    program: Program | None = None
    last_error: str = ""  # why it had no answer to `execute`; written there

    @property
    def name(self) -> str:
        """The node's name."""
        return f"id{self.host.number}"

    def start(self, join: Sequence[Host]) -> None:
        """Start the node, as its unit would: with the same command line for ever."""
        targets = ",".join(f"{host.address}:{PORT}" for host in join)
        command = [sys.executable, "-m", "leto_adapters.command_line", "-id", self.name]
        command += ["-raftdir", str(self.host.directory / "data"), "-join", targets]
        command += ["-advertise", self.host.address, "-diskreserve", "32mb"]
        log = self.scratch / f"{self.name}.log"
        self.program = Program(name=self.name, command=self.host.inside(command), log=log)
        self.program.start()

    def end(self, *, in_order: bool = False) -> None:
        """Kill the node, or stop it."""
        assert self.program is not None, "it runs"
        if in_order:
            self.program.stop()
        else:
            self.program.kill()

    def signal(self, number: signal.Signals) -> None:
        """Send the node's process a signal; `ip netns exec` has become that process."""
        assert self.program is not None, "it runs"
        assert self.program.process is not None, "it runs"
        self.program.process.send_signal(number)

    def execute(self, *arguments: str) -> object | None:
        """One command; None if it has no answer now."""
        try:
            with Client(PORT, host=self.host.address, timeout_s=5) as client:
                return client.call(*arguments)
        except (NotSent, Refused, Unknown) as error:
            self.last_error = f"{arguments[0]}: {type(error).__name__}: {error}"
            return None


@attrs.define
class Round:
    """What clients did during one fault, on keys of its own."""

    number: int
    operations: list[dict[str, object]] = attrs.Factory(list)

    def judge(self) -> str | None:
        """Why no order explains it; None if one does."""
        lines = [json.dumps(operation) for operation in self.operations]
        finding = check_history(read_history(lines, KeyDialect()), StringKey())
        if finding.verdict is Verdict.LINEARIZABLE:
            return None
        return f"round {self.number}: {finding.verdict.name} on key {finding.key}"


class Torture:
    """The machines, the clients, and the round that is on."""

    def __init__(self, made: Sequence[Host], scratch: Path, dice: random.Random) -> None:
        self.machines = [Machine(host=host, scratch=scratch) for host in made]
        self._dice = dice
        self._stop = threading.Event()
        self._numbers = itertools.count(1)
        self.round = Round(0)
        self.faults: Counter[str] = Counter()

    def start(self) -> None:
        """Found the cluster."""
        for machine in self.machines:
            machine.start([other.host for other in self.machines])
        self.wait_ready()

    def wait_ready(self) -> None:
        """All vote and serve: each answers a linearizable read."""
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
        """What the nodes said last."""
        return "\n".join(
            f"{machine.name} (last error: {machine.last_error}):\n{machine.program.last_lines(30)}"
            for machine in self.machines
            if machine.program is not None
        )

    # --- clients --------------------------------------------------------------------------

    def run_clients(self) -> list[threading.Thread]:
        """Read and write, each on a thread of its own, until `stop`."""
        threads = [
            threading.Thread(target=self._work, args=(random.Random(self._dice.random()),))
            for _ in range(CLIENTS)
        ]
        for thread in threads:
            thread.start()
        return threads

    def stop(self, threads: Sequence[threading.Thread]) -> None:
        """Let the clients go."""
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
        """One operation, noted in the round in which it began; False: try another node."""
        noted = self.round
        key = f"{noted.number}:{dice.randrange(KEYS)}"
        words = dice.choice((["GET"], ["SET", str(next(self._numbers))], ["APPEND", "x"]))
        operation: dict[str, object] = {"op": words[0], "key": key, "args": words[1:]}
        operation["invoked"] = time.monotonic_ns()
        try:
            operation["result"] = client.call(words[0], key, *words[1:])
        except Refused:
            return False  # and not noted: it was not done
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
        """Break something for a while, and mend it."""
        faults: list[Callable[[Machine, Machine], None]] = [
            *(self.kill, self.freeze, self.cut_off, self.deafen),
            *(self.fill_disk, self.move, self.replace),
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
        """`kill -9`, and a start later."""
        victim.end()
        self._wait()
        self._start(victim)

    def freeze(self, victim: Machine, _: Machine) -> None:
        """The process does not move, and then goes on as if nothing had been."""
        victim.signal(signal.SIGSTOP)
        self._wait()
        victim.signal(signal.SIGCONT)

    def cut_off(self, victim: Machine, _: Machine) -> None:
        """Its cable is out."""
        victim.host.unplug()
        self._wait()
        victim.host.plug_in()

    def deafen(self, victim: Machine, other: Machine) -> None:
        """One node's packets do not reach another."""
        victim.host.ignore(other.host)
        self._wait()
        victim.host.heed()

    def fill_disk(self, victim: Machine, _: Machine) -> None:
        """No room is left."""
        victim.host.fill_disk()
        self._wait()
        victim.host.make_room()

    def step_clock(self, victim: Machine, _: Machine) -> None:
        """Its wall clock is wrong by up to a day."""
        victim.host.step_clock(self._dice.randint(-86_400, 86_400))
        self._wait()
        victim.host.step_clock(0)

    def move(self, victim: Machine, _: Machine) -> None:
        """It stops in order, and starts at another address."""
        victim.end(in_order=True)
        victim.host.move()
        self._start(victim)

    def replace(self, victim: Machine, _: Machine) -> None:
        """Its disk is lost: the member leaves, and an empty node joins under its name."""
        victim.end()
        wait_until(
            f"{victim.name} has left",
            lambda: any(
                # It may have left when the answer was lost.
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
    """What was done, and what it has cost."""

    minutes: float
    seed: int
    operations: int
    faults: dict[str, int]
    clocks_stepped: bool
    violations: tuple[str, ...]

    def lines(self) -> Sequence[str]:
        """Counts."""
        return [
            f"{self.operations:,} operations in {self.minutes:g} minutes (--seed {self.seed}), during",
            *table(("fault", "times"), [(name, str(count)) for name, count in self.faults.items()]),
            *(
                []
                if self.clocks_stepped
                else ["Clocks were not stepped: Debian's faketime is missing."]
            ),
        ]


def measure(parent: Path | None, *, minutes: float, seed: int) -> Tortured:
    """Hurt and judge, round after round."""
    ends_at = time.monotonic() + minutes * 60
    operations, violations = 0, []
    with scratch_directory(parent) as scratch, hosts(3, scratch) as made:
        torture = Torture(made, scratch, random.Random(seed))
        try:
            torture.start()
            threads = torture.run_clients()
            try:
                while time.monotonic() < ends_at and not violations:
                    torture.hurt()
                    done, torture.round = torture.round, Round(torture.round.number + 1)
                    time.sleep(6)  # what is on its way belongs to the round that is done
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
    """Parse the flags and begin."""
    flags = parser(__doc__)
    flags.add_argument("--minutes", type=float, default=60, metavar="N", help="default: 60")
    flags.add_argument("--seed", type=int, default=random.randrange(10**6), help="of the faults")
    arguments = flags.parse_args()
    return run(
        lambda: measure(arguments.directory, minutes=arguments.minutes, seed=arguments.seed),
        as_json=arguments.json,
        within_s=int(arguments.minutes * 60) + 600,
    )


if __name__ == "__main__":
    sys.exit(main())
