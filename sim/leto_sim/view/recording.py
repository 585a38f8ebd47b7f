"""What is written down of a traced run, to be looked at later; other runs pay nothing for it."""

from collections.abc import Callable, Sequence

import attrs

from leto_sim.result import TraceLine
from leto_sim.text_report import NodeSummary


@attrs.frozen
class SummaryChange:
    moment: int  # the position in `Recording.moments`
    summary: NodeSummary


@attrs.define(eq=False)
class Arrival:
    """A message, or a copy of it, has reached its target, which may not get to it at once."""

    arrived_event: int  # the one at which it came, or the last before that
    handled_event: int | None = None  # the one at which it was taken in


@attrs.define(eq=False)
class MessageFlight:
    source: str
    target: str
    text: str
    sent_event: int
    arrivals: list[Arrival] = attrs.Factory(list[Arrival])  # of copies, several


class Recording:
    def __init__(self, get_summaries: Callable[[], Sequence[NodeSummary]]) -> None:
        self.moments: list[TraceLine] = []
        self.changes: list[SummaryChange] = []
        self.flights: list[MessageFlight] = []
        # By the position of the next moment: all links, by the names of their ends, that let
        # nothing through from then on; and connections that break then.
        self.cuts: dict[int, Sequence[tuple[str, str]]] = {}
        self.resets: list[tuple[int, str, str]] = []
        self._get_summaries = get_summaries  # how every machine stands now
        self._latest: dict[str, NodeSummary] = {}

    def on_trace_line(self, line: TraceLine) -> None:
        position = len(self.moments)
        self.moments.append(line)
        for standing in self._get_summaries():
            if self._latest.get(standing.name) != standing:
                self._latest[standing.name] = standing
                self.changes.append(SummaryChange(position, standing))

    def on_links_cut(self, links: Sequence[tuple[str, str]]) -> None:
        self.cuts[len(self.moments)] = sorted(links)

    def on_reset(self, one: str, other: str) -> None:
        self.resets.append((len(self.moments), one, other))
