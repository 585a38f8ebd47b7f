"""The simulated cluster behind the playground, a web page on which visitors try out Raft.

The page's JavaScript calls `do`, `advance` and `state` in a Web Worker, so actions and state are
plain data.

Each action is stored with the number of scheduler steps before it. A session can therefore be
replayed exactly from its seed and its actions, which the page puts into its URL.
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
from leto_sim.api.simulated_cluster import SimulatedCluster
from leto_sim.lincheck.history import Json
from leto_sim.server_level.redis_client import CONNECTION_LOST, ClientBehaviour, ClientRequest
from leto_sim.server_level.scenario import ServerScenario
from leto_sim.server_level.workloads import Workload
from leto_sim.world.time import MS, SECOND

if TYPE_CHECKING:
    from leto_sim.reports.view.recording import MessageFlight

_CONFIG: Final = Config(  # slow elections to watch, and a short log to force snapshots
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
_SLOW_MOTION_US: Final = 50 * MS  # how long a command is shown in slow motion
_SLOW_DISK_US: Final = 5 * SECOND
_FILE_TAIL_BYTES: Final = 256  # how much of each file's end is shown
_LOST_AFTER_EVENTS: Final = 40  # a message still in flight after this many is shown as lost

Action: TypeAlias = Sequence[str]
"""A visitor's action and its arguments: `("type", "id1", "SET a b")`, `("kill", "id2")`."""


class Terminal:
    """A terminal like redis-cli, with one connection to one node."""

    def __init__(self, node: str, now_us: Callable[[], int], emit: Callable[[Json], None]) -> None:
        """Create the terminal of `node`. `emit` receives each piece of output, for the web page."""
        self._node = node
        self._now_us = now_us
        self._emit = emit
        self._queued: deque[Request] = deque()
        self._sent_us = 0
        self.pending_count = 0  # commands that have no reply yet

    def __call__(self) -> Sequence[ClientRequest]:
        """Hand the queued commands to the simulated client, which polls by calling this."""
        requests = [
            ClientRequest(request, self._reply_handler(request)) for request in self._queued
        ]
        if requests:
            self._sent_us = self._now_us()
            self._queued.clear()
        return requests

    @property
    def is_busy(self) -> bool:
        """True shortly after sending an unanswered command; BLPOP, say, may wait for hours."""
        was_just_sent = self._now_us() < self._sent_us + _SLOW_MOTION_US
        return was_just_sent and self.pending_count > len(self._queued)

    def type(self, line: str) -> None:
        """Split a typed line into arguments, and queue it as a command."""
        try:
            args = shlex.split(line)
        except ValueError:
            self.write("Invalid argument(s)")
            return
        if args:
            self.pending_count += 1
            self._queued.append(tuple([arg.encode() for arg in args]))

    def on_push(self, push: Reply) -> None:
        """Print a push message, such as one from a subscribed channel."""
        self.write(format_like_redis_cli(push))

    def _reply_handler(self, request: Request) -> Callable[[Reply], None]:
        """Return the callback that prints the reply to `request`."""

        def on_reply(reply: Reply) -> None:
            self.pending_count -= 1
            if reply is CONNECTION_LOST:
                self.write("Error: Server closed the connection")
            else:
                self.write(format_like_redis_cli(reply), request, encode_reply(reply, RESP2))

        return on_reply

    def write(self, text: str, request: Request = (), received: bytes = b"") -> None:
        """Print text in the terminal, with the raw bytes of the request and the reply.

        The page gets the typed command as `asked`, and the RESP bytes in both directions as `wire`.
        `[2:-1]` strips the `b'...'` of their `repr`.
        """
        request_text = b" ".join(request).decode("utf-8", "replace")
        wire = [
            repr(data)[2:-1] for data in (encode_request(request) if request else b"", received)
        ]
        self._emit({"node": self._node, "text": text, "asked": request_text, "wire": wire})


class Playground(SimulatedCluster):
    """A cluster of three servers with a terminal each, controlled by a visitor's actions."""

    def __init__(self, seed: int = 1) -> None:
        """Start a recorded cluster of three servers, and open a terminal for each."""
        scenario = ServerScenario(seed=seed, nodes=3, config=_CONFIG, workload=Workload(clients=0))
        super().__init__(scenario=scenario, recorded=True)
        self.seed = seed
        self.steps = 0
        self.actions: list[tuple[int, Action]] = []
        self._terminals: dict[str, Terminal] = {}
        self._terminal_output: list[Json] = []  # accumulated since the last `state` call
        self._message_ids = count()
        self._flights: dict[int, MessageFlight] = {}  # messages in flight, by id
        self._flights_reported = 0
        self._open_terminals()

    # --- Time -----------------------------------------------------------------------------

    def advance(self, until_us: int, steps_max: int) -> None:
        """Advance virtual time to `until_us`, but by at most `steps_max` scheduler steps."""
        for _ in range(steps_max):
            if self.now_us >= until_us:
                return
            self._step()

    def next_event(self) -> None:
        """Advance to the next event that happens on a node and is not a timer."""
        events, names = self.events, {node.name for node in self.nodes}
        while (
            self.events == events
            or self.latest_event_text.partition(" ")[0] not in names
            or self.latest_event_text.endswith(" timer")
        ):
            self._step()

    def replay(self, actions: Sequence[tuple[int, Action]]) -> Iterator[int]:
        """Replay a session's actions, periodically yielding how many are done.

        Each action comes with the number of scheduler callbacks that had run before it.
        """
        for done_count, (at_step, action) in enumerate(actions):
            while self.steps < at_step:
                self._step()
                if self.steps % 1_000 == 0:
                    yield done_count
            self.do(action)

    def link(self) -> str:
        """Return this session's actions as JSON, for the page's URL."""
        return json.dumps(self.actions, separators=(",", ":"))

    def _step(self) -> None:
        """Run the next scheduled callback, and count it, to time the actions in a replay."""
        self._call_checked(self._run.scheduler.step)
        self.steps += 1

    # --- Visitors' actions ------------------------------------------------------------------

    def do(self, action: Action) -> None:
        """Perform an action now, and record it for replay."""
        self.actions.append((self.steps, tuple(action)))
        action_name, *arguments = action
        self._action_handlers[action_name](*arguments)
        self._open_terminals()

    @property
    def _action_handlers(self) -> Mapping[str, Callable[..., None]]:
        """The function that performs each kind of action, by the name that the page sends."""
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
        """Type a line into a node's terminal; print a connection error if the node is down."""
        terminal, machine = self._terminals[name], self._nemesis.machine(name)
        if machine.process is None:
            terminal.write(
                f"Could not connect to Redis at {machine.client_address}: Connection refused"
            )
        else:
            terminal.type(line)

    def _open_terminals(self) -> None:
        """Start a terminal client for each node that has none yet."""
        cluster = self._run.cluster  # type: ignore[attr-defined]  # server-level runs have one
        for machine in cluster.machines:
            if machine.name not in self._terminals:
                terminal = Terminal(machine.name, lambda: self.now_us, self._terminal_output.append)
                name = f"terminal of {machine.name}"
                cluster.run_client(name, [machine.client_address], terminal, _TERMINAL_BEHAVIOUR)
                self._terminals[machine.name] = terminal

    # --- State for the page -------------------------------------------------------------------

    @property
    def latest_event_text(self) -> str:
        """The description of the most recent event."""
        assert self._recording is not None, "the playground is always recorded"
        return self._recording.moments[-1].text

    def state(self) -> str:
        """Return all that the page draws as JSON, with output and messages since the last call."""
        output, self._terminal_output[:] = [*self._terminal_output], []
        state = {
            "latest": self.latest_event_text,
            "nodes": [self._node_as_json(summary) for summary in self._run.node_summaries()],
            "messages": list(self._message_updates()),
            "shown": output,
        }
        return json.dumps(state)

    @property
    def is_busy(self) -> bool:
        """True while an election or a command is worth watching in slow motion."""
        votes = ["vote" in flight.text.lower() for flight in self._flights.values()]
        return any(votes) or any(terminal.is_busy for terminal in self._terminals.values())

    def _node_as_json(self, summary: Sequence[Json]) -> Mapping[str, Json]:
        """Convert the tuple that summarizes a node to a JSON object with named fields."""
        keys = ("name", "up", "paused", "role", "term", "vote", "commit", "applied", "log", "disk")
        return dict(zip(keys, summary, strict=True))

    def _message_updates(self) -> Iterator[Json]:
        """Yield the changes to messages in flight since the last call.

        A new message is `[id, source, target, text]`, and a finished one `[id, has arrived]`.
        """
        assert self._recording is not None, "the playground is always recorded"
        recording = self._recording
        for flight in recording.flights[self._flights_reported :]:
            message_id = next(self._message_ids)
            self._flights[message_id] = flight
            yield [message_id, flight.source, flight.target, flight.text]
        self._flights_reported = len(recording.flights)
        for message_id, flight in list(self._flights.items()):
            is_lost = self.events - flight.sent_event > _LOST_AFTER_EVENTS
            if flight.arrivals or is_lost:
                del self._flights[message_id]
                yield [message_id, bool(flight.arrivals)]

    def files(self, name: str) -> str:
        """Return the name, size and last bytes of each of a node's files, as JSON."""
        directory = self._nemesis.machine(name).directory
        return json.dumps(
            [
                [file.name, file.size_bytes, directory.read(file.name)[-_FILE_TAIL_BYTES:].hex(" ")]
                for file in directory.listing()
            ]
        )


def format_like_redis_cli(reply: Reply, indent: str = "") -> str:
    """Format a reply as redis-cli prints it."""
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
        f"{position:>{width}}) {format_like_redis_cli(element, indent + ' ' * (width + 2))}"
        for position, element in enumerate(elements, 1)
    ]
    return f"\n{indent}".join(lines)
