"""The data recorded from a traced run for the HTML view. Unrecorded runs pay nothing for it."""

from collections.abc import Callable, Sequence

import attrs

from leto_sim.reports.text import NodeSummary
from leto_sim.world.result import TraceLine


@attrs.frozen
class SummaryChange:
    """A node's new state, and the moment at which it changed."""

    moment: int  # a position in `Recording.moments`
    summary: NodeSummary


@attrs.define(eq=False)
class Arrival:
    """The arrival of a message, or of a duplicate, at its target, which may handle it later."""

    arrived_event: int  # the last event at or before the arrival
    handled_event: int | None = None  # None until the target has handled it


@attrs.define(eq=False)
class MessageFlight:
    """A message between nodes, from its sending to its arrivals."""

    source: str
    target: str
    text: str
    sent_event: int
    arrivals: list[Arrival] = attrs.Factory(list[Arrival])  # several if it was duplicated


class Recording:
    """A collector of a run's trace lines ("moments"), node states, messages and link faults."""

    def __init__(self, get_summaries: Callable[[], Sequence[NodeSummary]]) -> None:
        """Start an empty recording. `get_summaries` returns every node's current state."""
        self.moments: list[TraceLine] = []
        self.changes: list[SummaryChange] = []
        self.flights: list[MessageFlight] = []
        # Keyed by the position of the next moment: all links that are cut from then on, and the
        # connections that are reset then. Endpoints are given by name.
        self.cuts: dict[int, Sequence[tuple[str, str]]] = {}
        self.resets: list[tuple[int, str, str]] = []
        self._get_summaries = get_summaries  # returns every node's current state
        self._latest: dict[str, NodeSummary] = {}

    def on_trace_line(self, line: TraceLine) -> None:
        """Record a moment, and the state of each node that has changed since the last one."""
        position = len(self.moments)
        self.moments.append(line)
        for summary in self._get_summaries():
            if self._latest.get(summary.name) != summary:
                self._latest[summary.name] = summary
                self.changes.append(SummaryChange(position, summary))

    def on_links_cut(self, links: Sequence[tuple[str, str]]) -> None:
        """Record the complete set of links that are cut from the next trace line on."""
        self.cuts[len(self.moments)] = sorted(links)

    def on_reset(self, endpoint: str, other_endpoint: str) -> None:
        """Record that the connection between two endpoints was reset."""
        self.resets.append((len(self.moments), endpoint, other_endpoint))
