"""Count the bytecodes that a node executes per command.

The report breaks down the leader's count by component, also for an application's command
(`propose`). It also shows the total of the leader and a follower, for a SET that is sent to the
leader and for one that the follower forwards (`-writes forward`).

Three servers run in memory. Bytes and disk results arrive in the turn after the one that requested
them, so the counts do not depend on the machine's load. They exclude C code and system calls, but
the report counts the chunks that were received and sent, each of which takes one system call.
"""

import random
import sys
from collections import Counter
from collections.abc import Callable, Sequence
from hashlib import sha1
from itertools import count
from pathlib import Path
from types import CodeType, FrameType
from typing import TypeAlias

import attrs

from benchmarks.speed.workloads import RATE_LIMITER
from benchmarks.support.report import parser, run, table
from leto.machine import StateMachine
from leto.resp import Request, encode_request
from leto.server import Server, Settings, WriteMode
from leto.server.program import NotDone, ObjectMachine
from leto.server.world import (
    BytesReceived,
    ClockTicked,
    ConnectionAccepted,
    ConnectionDialled,
    ConnectionId,
    Dial,
    DiskJob,
    DiskJobDone,
    Port,
    ServerAction,
    ServerEvent,
    Started,
    Transmit,
)

WITHIN_S = 300
CLIENTS = (1, 50)
ROUNDS = 10
ALONE_ROUNDS = 200  # for a single client: enough that a heartbeat barely changes the average
ROOT = Path(__file__).resolve().parents[1] / "leto"
TURN_US = 100
WAIT_US = 5_000  # the clock step while nothing is counted
SETTLED_AFTER_US = 5_000_000
PARTS = (
    "raft",
    "server/log",
    "server/host",
    "server/clients",
    "server",
    "resp",
    "wire",
    "wal",
    "kv",
)


Executed: TypeAlias = Counter[CodeType]
"""The number of bytecodes executed in each function."""

SET: Request = (b"SET", b"key", b"x" * 64)
GET: Request = (b"GET", b"key")
EVALSHA: Request = (b"EVALSHA", sha1(RATE_LIMITER.encode()).hexdigest().encode(), b"1", b"rate")  # noqa: S324


def _no() -> None:
    """Return no custom state machine, which selects the key-value store."""


@attrs.frozen(kw_only=True)
class Both:
    """The combined cost of a SET on the leader and one follower."""

    bytecodes: float
    received: float  # network chunks
    sent: float


@attrs.frozen(kw_only=True)
class Turns:
    """The results: bytecodes by command, client count and component, and the cost of forwarding."""

    bytecodes: dict[str, dict[str, float]]
    direct: dict[str, Both]  # by number of clients
    forwarded: dict[str, Both]
    violations: tuple[str, ...] = ()

    def lines(self) -> Sequence[str]:
        """Format the counts by component, and then the costs of direct and forwarded SETs."""
        parts = [
            (part, *(f"{parts[part]:,.0f}" for parts in self.bytecodes.values()))
            for part in (*PARTS, "the rest", "together")
        ]
        ways = [
            (
                f"{way}, {clients}",
                f"{both.bytecodes:,.0f}",
                f"{both.bytecodes / self.direct[clients].bytecodes:.2f}",
                f"{both.received:.2f}",
                f"{both.sent:.2f}",
            )
            for clients in self.direct
            for way, both in (
                ("direct", self.direct[clients]),
                ("forwarded", self.forwarded[clients]),
            )
        ]
        return [
            *table(("bytecodes per command", *self.bytecodes), parts),
            "",
            *table(("per SET, two nodes", "bytecodes", "ratio", "received", "sent"), ways),
        ]


class Machine:
    """One server, its connections, and a fake disk that completes jobs without storing data."""

    def __init__(
        self, settings: Settings, cluster: Cluster, own: StateMachine | None = None
    ) -> None:
        machine = None if own is None else ObjectMachine(own)
        self.server = Server(settings, random.Random(settings.name), machine=machine)
        self.events: list[ServerEvent] = [Started(())]
        self.others: dict[ConnectionId, tuple[Machine, ConnectionId]] = {}
        self.replied: set[ConnectionId] = set()
        self.counts = Counter[type[ServerEvent] | type[ServerAction]]()
        self._ids = map(ConnectionId, count(1))
        self._cluster = cluster

    def accept(self, port: Port) -> ConnectionId:
        """Accept a new connection on this port, and return its id."""
        connection = next(self._ids)
        self.events.append(ConnectionAccepted(connection, port, "here:1", "there:1"))
        return connection

    def take_turn(self, now: int, executed: Executed | None = None) -> None:
        """Run one turn on the pending events, and add the server's bytecodes to `executed`."""
        sys.settrace(None if executed is None else _count_in(executed))
        deadline = self.server.deadline
        if deadline is not None and deadline <= now:
            self.events.append(ClockTicked())
        events, self.events = self.events, []
        actions = self.server.handle_all(events, now, now // 1000) if events else ()
        sys.settrace(None)
        self.counts.update(map(type, [*events, *actions]))
        for action in actions:
            self._perform(action)

    def _perform(self, action: ServerAction) -> None:
        match action:
            case Transmit(connection=connection, data=data):
                if connection in self.others:
                    other, there = self.others[connection]
                    other.events.append(BytesReceived(there, data))
                else:
                    self.replied.add(connection)
            case DiskJob(job=job):
                self.events.append(DiskJobDone(job))
            case Dial(dial=dial, address=address):
                name, _, port = address.partition(":")
                other, here = self._cluster.machines[name], next(self._ids)
                there = other.accept(Port.CLIENT if port == "5379" else Port.PEER)
                self.others[here], other.others[there] = (other, there), (self, here)
                self.events.append(ConnectionDialled(dial, here, "here:1", address))
            case _:
                pass


class Length(StateMachine):
    """A minimal state machine without any state."""

    def apply(self, command: bytes) -> bytes:
        """Return the length of the command."""
        return b"%d" % len(command)

    def snapshot(self) -> bytes:
        """Return an empty snapshot."""
        return b""

    def restore(self, content: bytes) -> None:
        """Do nothing, because there is no state."""


class Cluster:
    """Three in-memory servers, of which the first is the leader.

    Args:
        own: Creates an application's state machine, to use instead of the key-value store.
    """

    def __init__(self, writes: WriteMode, own: Callable[[], StateMachine | None] = _no) -> None:
        self.now = 0
        self.machines: dict[str, Machine] = {}
        for name in ("id1", "id2", "id3"):
            settings = Settings(
                name=name,
                listen=f"{name}:5379",
                peer_bind=f"{name}:15379",
                join="id1:5379" if self.machines else None,
                writes=writes,
                protected_mode=False,
            )
            self.machines[name] = Machine(settings, self, own())
            self.pass_time(SETTLED_AFTER_US)
        self.leader, self.follower, _ = self.machines.values()

    def pass_time(self, us: int) -> None:
        """Advance the clock by `us` microseconds, running all servers without counting."""
        until = self.now + us
        while self.now < until:
            self.now += WAIT_US
            for machine in self.machines.values():
                machine.take_turn(self.now)

    def execute(
        self, asked: Machine, command: Request, clients: int, *counted: Machine
    ) -> Executed:
        """Send `command` to `asked` repeatedly from each client; count bytecodes on `counted`."""
        connections = [asked.accept(Port.CLIENT) for _ in range(clients)]
        executed: Executed = Counter()
        for number in range(-1, _rounds(clients)):
            if number <= 0:  # discard the warm-up round, which also sets up the connections
                executed.clear()
                self.pass_time(WAIT_US)
                for machine in counted:
                    machine.counts.clear()
            asked.replied.clear()
            asked.events += [BytesReceived(each, encode_request(command)) for each in connections]
            while len(asked.replied) < clients:
                self.now += TURN_US
                for machine in self.machines.values():
                    machine.take_turn(self.now, executed if machine in counted else None)
        return executed

    def propose(self) -> Executed:
        """Propose commands as the leader's application, and return the bytecodes executed."""
        executed: Executed = Counter()
        answers: list[bytes | NotDone] = []
        for number in range(ROUNDS):
            self.leader.server.program.propose(b"x" * 64, answers.append)
            self.leader.events.append(ClockTicked())
            while len(answers) <= number:
                self.now += TURN_US
                for machine in self.machines.values():
                    machine.take_turn(self.now, executed if machine is self.leader else None)
        return executed


def measure() -> Turns:
    """Count the bytecodes for each command and number of clients."""
    cluster = Cluster(WriteMode.REFUSE)
    bytecodes: dict[str, dict[str, float]] = {}
    for command in (SET, GET, EVALSHA):
        if command is EVALSHA:
            cluster.execute(cluster.leader, (b"SCRIPT", b"LOAD", RATE_LIMITER.encode()), 1)
        for clients in CLIENTS:
            executed = cluster.execute(cluster.leader, command, clients, cluster.leader)
            label = f"{command[0].decode()}, {_clients(clients)}"
            bytecodes[label] = _by_part(executed, clients * _rounds(clients))
    bytecodes["propose"] = _by_part(Cluster(WriteMode.REFUSE, Length).propose(), ROUNDS)
    cluster = Cluster(WriteMode.FORWARD)
    return Turns(
        bytecodes=bytecodes,
        direct={_clients(clients): _both(cluster, cluster.leader, clients) for clients in CLIENTS},
        forwarded={
            _clients(clients): _both(cluster, cluster.follower, clients) for clients in CLIENTS
        },
    )


def _both(cluster: Cluster, asked: Machine, clients: int) -> Both:
    both, commands = (cluster.leader, cluster.follower), clients * _rounds(clients)
    executed = cluster.execute(asked, SET, clients, *both)
    return Both(
        bytecodes=_by_part(executed, commands)["together"],
        received=sum(machine.counts[BytesReceived] for machine in both) / commands,
        sent=sum(machine.counts[Transmit] for machine in both) / commands,
    )


def _rounds(clients: int) -> int:
    return ALONE_ROUNDS if clients == 1 else ROUNDS


def _clients(number: int) -> str:
    return f"{number} client{'s' * (number > 1)}"


def _count_in(executed: Executed):
    def execute(frame: FrameType, what: str, _: object):
        executed[frame.f_code] += what == "opcode"
        return execute

    def call(frame: FrameType, _what: str, _: object):
        frame.f_trace_lines, frame.f_trace_opcodes = False, True
        return execute

    return call


def _by_part(executed: Executed, commands: int) -> dict[str, float]:
    parts = dict.fromkeys((*PARTS, "the rest"), 0.0)
    for code, times in executed.items():
        path = code.co_filename.removeprefix(f"{ROOT}/")
        part = next((part for part in PARTS if path.startswith(f"{part}/")), "the rest")
        if code.co_filename != __file__:
            parts[part] += times / commands
    return {**parts, "together": sum(parts.values())}


def main() -> int:
    """Parse the flags and count."""
    arguments = parser(__doc__).parse_args()
    return run(measure, as_json=arguments.json, within_s=WITHIN_S)


if __name__ == "__main__":
    sys.exit(main())
