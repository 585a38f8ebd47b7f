"""The recording of a simulated run as a timeline of events, for the HTML page of a failure."""

from collections import deque
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

import attrs

from leto.raft.events import Event
from leto.raft.types import Micros, NodeId
from leto.server.world import BytesReceived, ServerEvent
from leto_sim.hosts.journal import Journal
from leto_sim.hosts.kernel import TEST, TEST_ADDRESS
from leto_sim.hosts.power_loss import Loss
from leto_sim.hosts.report import describe_losses
from leto_sim.reports.text import NodeSummary, term_runs
from leto_sim.reports.trace import describe_event
from leto_sim.reports.view.document import render_page
from leto_sim.server_level.network import ConnectionEnd, Pipe
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import Scheduler

if TYPE_CHECKING:
    from leto_sim.hosts.process import Process
    from leto_sim.hosts.world import HostWorld

_WORLD_COLUMN: Final = -1
_PREVIEW_BYTES: Final = 60
_RUNNING: Final = "running"  # shown in place of a role, for a program without a Raft node


@attrs.define(eq=False)
class _Message:
    """The data of one `send` or datagram. `sent` and `arrivals` are indexes into the timeline."""

    source: str
    target: str
    text: str
    sent: int
    missing_bytes: int
    arrivals: list[int] = attrs.Factory(list)


class RecordingJournal(Journal):
    """A journal that also keeps each message, each Raft event, and the hosts' states."""

    def __init__(self, scheduler: Scheduler, world: "HostWorld") -> None:
        """Start an empty recording. States, partitions and messages refer to timeline indexes."""
        super().__init__(scheduler)
        self._world = world
        self._timeline: list[tuple[Micros, str, str]] = []  # time, host or "", text
        self._summaries: list[tuple[int, NodeSummary]] = []
        self._latest_summaries: dict[str, NodeSummary] = {}
        self._cut_links_history: list[tuple[int, Sequence[tuple[str, str]]]] = []
        self._messages: list[_Message] = []
        self._in_transit: dict[Pipe, deque[_Message]] = {}
        self._datagrams: dict[int, _Message] = {}

    def record(self, source: str, text: str, losses: Sequence[Loss] = ()) -> None:
        """Record a fault, start or exit, also on the timeline, with the links that are now cut."""
        super().record(source, text, losses)
        self._cut_links_history.append(
            (len(self._timeline), self._world.kernel.network.streams.cut_links)
        )
        damage = "".join(f"; {loss.path}: {loss.description}" for loss in losses)
        self._add_to_timeline("", f"{source} {text}{damage}")

    def on_raft_event(self, host: str, event: Event) -> None:
        self._add_to_timeline(host, f"Raft: {describe_event(event, self._name_of)}")

    def on_send(self, process: "Process", end: ConnectionEnd, data: bytes) -> None:
        message = self._add_message(process.sockets.host, end.peer.sockets.host, data)
        self._in_transit.setdefault(end.outgoing, deque()).append(message)

    def on_event(self, process: "Process", event: ServerEvent) -> bool:
        """Count the bytes of a network event, and mark completed messages as arrived."""
        if type(event) is BytesReceived:
            messages = self._in_transit.get(process.sockets.ends[event.connection].incoming)
            size = len(event.data)
            while messages and size >= messages[0].missing_bytes:
                size -= messages[0].missing_bytes
                self._add_arrival(messages.popleft())
            if messages:
                messages[0].missing_bytes -= size
        return super().on_event(process, event)

    def on_datagram_sent(self, number: int, source: str, target: str, data: bytes) -> None:
        self._datagrams[number] = self._add_message(source, target, data)

    def on_datagram_arrived(self, number: int, process: "Process", data: bytes) -> None:
        super().on_datagram_arrived(number, process, data)
        self._add_arrival(self._datagrams[number])

    def render(self, error: BaseException, command: str) -> str:
        """Return the HTML page of the failed run. `command` is the command that repeats it.

        The keys are those that the page's script reads: `lanes` has each event's column,
        `standings` the changes of the nodes' states, `cuts` the partitioned links over time, and
        `witness` the evidence for the failure. An arrival is a pair (arrived, handled) of timeline
        indexes, which are equal here.
        """
        self._add_to_timeline("", "the test fails")
        names = [*(host.name for host in self._world.hosts), TEST]
        column = {name: position for position, name in enumerate(names)}
        document: dict[str, Any] = {
            "run": self._describe_run(error, command),
            "names": names,
            "events": list(range(1, len(self._timeline) + 1)),
            "times_us": [time_us for time_us, _, _ in self._timeline],
            "lanes": [column.get(host, _WORLD_COLUMN) for _, host, _ in self._timeline],
            "texts": [text for _, _, text in self._timeline],
            "standings": [
                [position, column[state.name], *state[1:]] for position, state in self._summaries
            ],
            "messages": [
                [
                    column[message.source],
                    column[message.target],
                    message.text,
                    message.sent,
                    [[arrival, arrival] for arrival in message.arrivals],
                ]
                for message in self._messages
            ],
            "cuts": [
                [position, [[column[self._host_at(end)] for end in link] for link in links]]
                for position, links in self._cut_links_history
            ],
            "witness": {
                "lines": list(describe_losses(self.entries)),
                "operations": [],
                "writes": [],
            },
        }
        return render_page({**document, "steps": [], "resets": [], "operations": []})

    def _describe_run(self, error: BaseException, command: str) -> dict[str, Any]:
        """Return the page's header: the run's statistics, its failure, and how to repeat it."""
        world = self._world
        if not isinstance(error, PropertyViolated):
            error = PropertyViolated(type(error).__name__, str(error))
        return {
            "seed": world.seed,
            "level": "host",
            "events": len(self._timeline),
            "virtual_time_us": world.now_us,
            "elections": world.raft.elections,
            "commits": world.raft.commits,
            "command": command,
            "violation": {
                "property": error.property_name,
                "explanation": error.explanation,
                "event": len(self._timeline),
                "time_us": world.now_us,
                "node": error.node,
            },
        }

    def _add_message(self, source_address: str, target_address: str, data: bytes) -> _Message:
        """Record and return a sent message, and add its sending to the timeline.

        Its text is a preview of `data`: the `repr` without the enclosing `b'...'`.
        """
        source, target = self._host_at(source_address), self._host_at(target_address)
        text = repr(data[:_PREVIEW_BYTES])[2:-1] + "…" * (len(data) > _PREVIEW_BYTES)
        self._messages.append(_Message(source, target, text, len(self._timeline), len(data)))
        self._add_to_timeline(source, f"sends {len(data):,} bytes to {target}")
        return self._messages[-1]

    def _add_arrival(self, message: _Message) -> None:
        message.arrivals.append(len(self._timeline))
        self._add_to_timeline(message.target, f"receives data from {message.source}")

    def _add_to_timeline(self, host: str, text: str) -> None:
        """Append an event to the timeline, and record the node states that have changed.

        An empty `host` means an event of the whole simulation, which may change any host's state.
        """
        affects_one_host = host and self._timeline
        for host_name in (
            [host]
            if affects_one_host
            else [*(any_host.name for any_host in self._world.hosts), TEST]
        ):
            summary = self._summarize(host_name)
            if self._latest_summaries.get(host_name) != summary:
                self._latest_summaries[host_name] = summary
                self._summaries.append((len(self._timeline), summary))
        self._timeline.append((self._scheduler.now, host, text))

    def _summarize(self, name: str) -> NodeSummary:
        """Return the state of a host, and of the last Raft node that was created on it."""
        host = None if name == TEST else self._world.host(name)
        if host is not None and not host.is_running:
            return NodeSummary(name)
        is_paused = host is not None and host.is_paused
        summary = NodeSummary(name, is_up=True, is_paused=is_paused, role=_RUNNING)
        for node in self._world.raft.nodes:
            if node.name == name and not node.process.has_ended:
                status = node.status
                summary = summary._replace(
                    role=status.role.value,
                    term=status.current_term,
                    voted_for="" if status.voted_for is None else self._name_of(status.voted_for),
                    commit_index=status.commit_index,
                    last_applied=status.last_applied,
                    log=term_runs(node.memory_log),
                    on_disk=term_runs(node.durable_state.log),
                )
        return summary

    def _name_of(self, node_id: NodeId) -> str:
        """Return the name of the host that runs a Raft node, or else the node's ID as text."""
        names = (node.name for node in self._world.raft.nodes if node.node_id == node_id)
        return next(names, str(node_id))

    def _host_at(self, address: str) -> str:
        names = {host.address: host.name for host in self._world.hosts} | {TEST_ADDRESS: TEST}
        return names[address]
