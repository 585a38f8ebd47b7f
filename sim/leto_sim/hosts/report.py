"""The text that explains a run on hosts: what happened, what was lost, and what was checked."""

from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

import attrs

from leto_sim.reports.text import pluralize

if TYPE_CHECKING:
    from leto_sim.hosts.journal import Entry
    from leto_sim.hosts.world import HostWorld

_ENTRIES_MAX: Final = 20
_LOSSES_MAX: Final = 8
_COLUMNS: Final = 110


def describe_run(world: "HostWorld") -> Iterator[str]:
    """Yield the lines about a failed run: its last events, its losses, and Raft's checks."""
    entries = world.journal.entries
    shown = entries[-_ENTRIES_MAX:]
    width = max(map(len, ["test", *(entry.source for entry in shown)]))
    if len(entries) > len(shown):
        yield f"{'…':>10}  ({len(entries) - len(shown)} earlier events)"
    rows = [(entry.time_us, entry.source, entry.text) for entry in shown]
    for time_us, source, text in [*rows, (world.now_us, "test", "fails")]:
        line = f"{time_us / 1e6:>10.4f}  {source:<{width}}  {text}".partition("\n")[0]
        yield line if len(line) <= _COLUMNS else f"{line[: _COLUMNS - 1]}…"
    yield ""
    yield from describe_losses(entries)
    yield f"checked     {Totals().add(world).describe_raft()}"


def describe_losses(entries: "list[Entry]") -> Iterator[str]:
    """Yield two lines for each file recently damaged by a power loss: the damage, and its cause."""
    losses = [(entry, loss) for entry in entries for loss in entry.losses]
    if len(losses) > _LOSSES_MAX:
        yield f"lost        ({len(losses) - _LOSSES_MAX} earlier losses)"
    for entry, loss in losses[-_LOSSES_MAX:]:
        path = entry.source if loss.path == "." else f"{entry.source}/{loss.path}"
        yield f"lost        {path}, at {entry.time_us / 1e6:.4f}: {loss.description}"
        yield f"            {loss.remedy}"


@attrs.define
class Totals:
    """The sums over the runs of a test."""

    runs: int = 0
    simulated_us: int = 0
    faults: Counter[str] = attrs.Factory(Counter)
    storms: int = 0
    errors: Counter[str] = attrs.Factory(Counter)
    restarts: Counter[str] = attrs.Factory(Counter)
    logged_assertions: list[str] = attrs.Factory(list)
    raft_nodes: int = 0
    raft_starts: int = 0
    raft_events: int = 0

    def add(self, world: "HostWorld") -> "Totals":
        """Add a world that has run, and return the totals."""
        self.runs += 1
        self.simulated_us += world.now_us
        self.faults += world.storms.counts
        self.storms += world.storms.storm_count
        self.errors += world.journal.errors
        self.restarts += world.journal.restarts
        self.logged_assertions += world.journal.logged_assertions
        self.raft_nodes += len(world.raft.nodes)
        self.raft_starts += world.raft.start_count
        self.raft_events += world.raft.event_count
        return self

    def describe_raft(self) -> str:
        """Return the numbers of Raft nodes, starts and events that were checked, as text."""
        if not self.raft_nodes:
            return "no Raft nodes"
        counts = pluralize(self.raft_nodes, "Raft node"), pluralize(self.raft_starts, "start")
        return f"{', '.join(counts)}, {self.raft_events:,} events"

    def warnings(self) -> Iterator[str]:
        """Yield the reasons why a test that has passed may still hide a bug."""
        if self.storms and not self.faults:
            yield (
                "the test started a storm, but no fault was injected in any run: w.storm() returns"
                " at once, so keep the test running while w.is_stormy, or lower every_s"
            )
        if self.logged_assertions:
            yield (
                f"{pluralize(len(self.logged_assertions), 'assertion')} failed in programs, which"
                f" caught them; the first time, {self.logged_assertions[0]}"
            )

    def __str__(self) -> str:
        rows = {
            "faults": _list_counts(self.faults) or "none injected at random",
            "errors": self.errors and f"{_list_counts(self.errors)}, logged or left unhandled",
            "restarts": self.restarts and _list_counts(self.restarts, "after "),
            "checked": self.describe_raft(),
        }
        headline = (
            f"{pluralize(self.runs, 'run')} passed, in {self.simulated_us / 1e6:,.0f} simulated s"
        )
        return "\n".join(
            [headline, *(f"{title:<12}{text}" for title, text in rows.items() if text)]
        )


def _list_counts(counts: Counter[str], prefix: str = "") -> str:
    return ", ".join(f"{count} {prefix}{name}" for name, count in sorted(counts.items()))
