"""The cluster of the playground, a web page in which visitors try Raft with three real servers.

Responsible for one visit: for what visitors can do, and for what the page draws. Both are plain data, since the
page's JavaScript calls `do`, `advance` and `state` in a Web Worker.

A visit repeats itself exactly from its seed and its actions, because each action is kept with the number of
steps before it. The page writes both into its address.
"""

import json
import shlex
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import count
from typing import TYPE_CHECKING, Final, TypeAlias

from leto.raft import Config
from leto.resp import (
    RESP2,
    ErrorReply,
    MapReply,
    Push,
    Reply,
    Request,
    SetReply,
    Simple,
    encode_reply,
    encode_request,
)
from leto_sim.lincheck.history import Json
from leto_sim.server_level.redis_client import CONNECTION_LOST, ClientBehaviour, ClientRequest
from leto_sim.server_level.scenario import ServerScenario
from leto_sim.server_level.workloads import Workload
from leto_sim.simulated_cluster import SimulatedCluster
from leto_sim.world.time import MS, SECOND

if TYPE_CHECKING:
    from leto_sim.view.recording import MessageFlight

_CONFIG: Final = Config(  # a visitor can follow an election, and a snapshot is soon needed
    heartbeat_interval_us=250 * MS,
    election_timeout_min_us=1_500 * MS,
    election_timeout_max_us=3_000 * MS,
    trailing_entries=5,
)
_TERMINAL_BEHAVIOUR: Final = ClientBehaviour(
    think_us=1 * MS,
    idle_us=50 * MS,
    patience_us=86_400 * SECOND,
    hurry_chance=0.0,
    leave_chance=0.0,
    follows=False,
)
_SLOW_MOTION_US: Final = 50 * MS  # so long a command is watched in slow motion
_SLOW_DISK_US: Final = 5 * SECOND
_FILE_TAIL_BYTES: Final = 256  # of the end of a file
_LOST_AFTER_EVENTS: Final = 40  # a message that has not arrived by then

Action: TypeAlias = Sequence[str]
"""What a visitor does, and its arguments: `("type", "id1", "SET a b")`, `("kill", "id2")`."""


class Terminal:
    """A terminal at one node: its commands use one connection, as in redis-cli."""

    def __init__(self, node: str, now_us: Callable[[], int], tell: Callable[[Json], None]) -> None:
        self._node = node
        self._now_us = now_us
        self._emit = tell
        self._queued: deque[Request] = deque()
        self._sent_us = 0
        self.pending_count = 0  # commands without a reply

    def __call__(self) -> Sequence[ClientRequest]:
        """The next commands, for the simulated client."""
        questions = [
            ClientRequest(request, self._reply_handler(request)) for request in self._queued
        ]
        if questions:
            self._sent_us = self._now_us()
            self._queued.clear()
        return questions

    @property
    def is_busy(self) -> bool:
        """Whether a command has just left; some wait for hours, such as BLPOP."""
        is_new = self._now_us() < self._sent_us + _SLOW_MOTION_US
        return is_new and self.pending_count > len(self._queued)

    def type(self, line: str) -> None:
        """Take a line as redis-cli does."""
        try:
            words = shlex.split(line)
        except ValueError:
            self.write("Invalid argument(s)")
            return
        if words:
            self.pending_count += 1
            self._queued.append(tuple([word.encode() for word in words]))

    def on_push(self, news: Reply) -> None:
        """Show a message of a channel."""
        self.write(format_like_redis_cli(news))

    def _reply_handler(self, request: Request) -> Callable[[Reply], None]:
        def heard(reply: Reply) -> None:
            self.pending_count -= 1
            if reply is CONNECTION_LOST:
                self.write("Error: Server closed the connection")
            else:
                self.write(format_like_redis_cli(reply), request, encode_reply(reply, RESP2))

        return heard

    def write(self, text: str, request: Request = (), received: bytes = b"") -> None:
        """Write lines into the terminal, with the bytes that were on the wire."""
        asked = b" ".join(request).decode("utf-8", "replace")
        wire = [
            repr(data)[2:-1] for data in (encode_request(request) if request else b"", received)
        ]
        self._emit({"node": self._node, "text": text, "asked": asked, "wire": wire})


class Playground(SimulatedCluster):
    """Three servers, a terminal at each, and what can happen to them."""

    def __init__(self, seed: int = 1) -> None:
        scenario = ServerScenario(seed=seed, nodes=3, config=_CONFIG, workload=Workload(clients=0))
        super().__init__(scenario=scenario, recorded=True)
        self.seed = seed
        self.steps = 0
        self.actions: list[tuple[int, Action]] = []
        self._terminals: dict[str, Terminal] = {}
        self._terminal_output: list[Json] = []  # in terminals, since the page has last asked
        self._message_ids = count()
        self._flights: dict[int, MessageFlight] = {}  # messages that are on their way, by number
        self._flights_reported = 0
        self._open_terminals()

    # --- time -----------------------------------------------------------------------------

    def advance(self, until_us: int, steps_max: int) -> None:
        """Let things happen until that time, but not more than so many."""
        for _ in range(steps_max):
            if self.now_us >= until_us:
                return
            self._step()

    def next_event(self) -> None:
        """Let something happen to a node; that time passes is not worth a step."""
        events, names = self.events, {node.name for node in self.nodes}
        while (
            self.events == events
            or self.latest_event_text.partition(" ")[0] not in names
            or self.latest_event_text.endswith(" timer")
        ):
            self._step()

    def replay(self, actions: Sequence[tuple[int, Action]]) -> Iterator[int]:
        """Repeat a visit; yields how many actions are done."""
        for number, (at_step, action) in enumerate(actions):
            while self.steps < at_step:
                self._step()
                if self.steps % 1_000 == 0:
                    yield number
            self.do(action)

    def link(self) -> str:
        """The actions of this visit as JSON, for the page's address."""
        return json.dumps(self.actions, separators=(",", ":"))

    def _step(self) -> None:
        self._call_checked(self._run.scheduler.step)
        self.steps += 1

    # --- what visitors do -------------------------------------------------------------------

    def do(self, action: Action) -> None:
        """Do something now, and keep it for a replay."""
        self.actions.append((self.steps, tuple(action)))
        what, *arguments = action
        self._action_handlers[what](*arguments)
        self._open_terminals()

    @property
    def _action_handlers(self) -> Mapping[str, Callable[..., None]]:
        return {
            "type": self._type,
            "kill": lambda name: self.crash(name, with_power=False),
            "start": self.start,
            "cut off": self.isolate,
            "mend": self.heal_links,
            "slow disk": lambda name: self.stall_disk(name, _SLOW_DISK_US),
            "snapshot": self.take_snapshot,
            "add": self.add_node,
            "remove": self.remove_node,
        }

    def _type(self, name: str, line: str) -> None:
        terminal, machine = self._terminals[name], self._nemesis.machine(name)
        if machine.process is None:
            terminal.write(
                f"Could not connect to Redis at {machine.client_address}: Connection refused"
            )
        else:
            terminal.type(line)

    def _open_terminals(self) -> None:
        cluster = self._run.cluster  # type: ignore[attr-defined]  # a run of whole servers has one
        for machine in cluster.machines:
            if machine.name not in self._terminals:
                terminal = Terminal(machine.name, lambda: self.now_us, self._terminal_output.append)
                name = f"terminal of {machine.name}"
                cluster.run_client(name, [machine.client_address], terminal, _TERMINAL_BEHAVIOUR)
                self._terminals[machine.name] = terminal

    # --- what the page draws ------------------------------------------------------------------

    @property
    def latest_event_text(self) -> str:
        """The last event, in words."""
        assert self._recording is not None, "it was asked for"
        return self._recording.moments[-1].text

    def state(self) -> str:
        """Everything that the page draws, as JSON."""
        shown, self._terminal_output[:] = [*self._terminal_output], []
        state = {
            "latest": self.latest_event_text,
            "nodes": [self._node_as_json(standing) for standing in self._run.node_summaries()],
            "messages": list(self._message_updates()),
            "shown": shown,
        }
        return json.dumps(state)

    @property
    def is_busy(self) -> bool:
        """Whether something happens that is worth watching in slow motion."""
        votes = ["vote" in passage.text.lower() for passage in self._flights.values()]
        return any(votes) or any(one.is_busy for one in self._terminals.values())

    def _node_as_json(self, standing: Sequence[Json]) -> Mapping[str, Json]:
        keys = ("name", "up", "paused", "role", "term", "vote", "commit", "applied", "log", "disk")
        return dict(zip(keys, standing, strict=True))

    def _message_updates(self) -> Iterator[Json]:
        """Messages that were sent or have arrived since the page has last asked."""
        assert self._recording is not None, "it was asked for"
        recording = self._recording
        for passage in recording.flights[self._flights_reported :]:
            number = next(self._message_ids)
            self._flights[number] = passage
            yield [number, passage.source, passage.target, passage.text]
        self._flights_reported = len(recording.flights)
        for number, passage in list(self._flights.items()):
            is_lost = self.events - passage.sent_event > _LOST_AFTER_EVENTS
            if passage.arrivals or is_lost:
                del self._flights[number]
                yield [number, bool(passage.arrivals)]

    def files(self, name: str) -> str:
        """The files of a node, each with its last bytes, as JSON."""
        directory = self._nemesis.machine(name).directory
        return json.dumps(
            [
                [file.name, file.size_bytes, directory.read(file.name)[-_FILE_TAIL_BYTES:].hex(" ")]
                for file in directory.listing()
            ]
        )


def format_like_redis_cli(reply: Reply, indent: str = "") -> str:
    """A reply as redis-cli shows it."""
    match reply:
        case Simple(text=text):
            return text
        case ErrorReply(message=message):
            return f"(error) {message}"
        case None:
            return "(nil)"
        case bool():
            return f"({str(reply).lower()})"
        case int():
            return f"(integer) {reply}"
        case bytes():
            text = reply.decode("utf-8", "backslashreplace").replace("\\", "\\\\")
            return '"' + text.replace('"', '\\"').replace("\r", "\\r").replace("\n", "\\n") + '"'
        case MapReply(pairs=pairs):
            elements: Sequence[Reply] = [part for pair in pairs for part in pair]
        case SetReply(members=members) | Push(members=members):
            elements = members
        case tuple():
            elements = reply
        case _:
            return str(reply)
    if not elements:
        return "(empty array)"
    width = len(str(len(elements)))
    lines = [
        f"{number:>{width}}) {format_like_redis_cli(element, indent + ' ' * (width + 2))}"
        for number, element in enumerate(elements, 1)
    ]
    return f"\n{indent}".join(lines)
