"""The text that explains a run on hosts: what happened, what was lost, and what was checked."""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

import attrs

from leto.raft.types import Micros
from leto_sim.hosts.duties import NEGLECTED_DUTY
from leto_sim.hosts.host import Host
from leto_sim.hosts.journal import Entry, HostJournal
from leto_sim.hosts.process import Kernel
from leto_sim.hosts.raft import RaftChecks
from leto_sim.hosts.stalls import Stalls
from leto_sim.hosts.storm import Storms
from leto_sim.reports.text import pluralize

UNSIMULATED_FILES: Final = "files"
"""The topic of the notice that may also explain a failure."""

UNSIMULATED: Final = "unsimulated"
"""The start of the topic of each notice about something real that a program has used."""

UNHANDLED: Final = "unhandled"
"""The start of the topic of each notice about an exception that no code has handled."""

_ENTRIES_MAX: Final = 20
_MINOR_ENTRIES_MAX: Final = 6
_CAUSES_MAX: Final = 8
_COLUMNS: Final = 110


def format_row(time_us: Micros, source: str, width: int, text: str) -> str:
    """Return one line of a table of events, whose column of sources has this `width`."""
    line = f"{time_us / 1e6:>10.4f}  {source:<{width}}  {text}".partition("\n")[0]
    return line if len(line) <= _COLUMNS else f"{line[: _COLUMNS - 1]}…"


def describe_events(entries: Sequence[Entry], failed_at_us: Micros) -> Iterator[str]:
    """Yield a table of the last events of a failed run. Minor ones never displace a fault."""
    major = [entry for entry in entries if not entry.is_minor][-_ENTRIES_MAX:]
    minor = [entry for entry in entries if entry.is_minor][-_MINOR_ENTRIES_MAX:]
    shown_ids = set(map(id, major + minor))
    shown = [entry for entry in entries if id(entry) in shown_ids]
    width = max(map(len, ["test", *(entry.source for entry in shown)]))
    if len(entries) > len(shown):
        yield f"{'…':>10}  ({len(entries) - len(shown)} earlier events)"
    for entry in [*shown, Entry(failed_at_us, "test", "fails")]:
        yield format_row(entry.time_us, entry.source, width, entry.text)


def describe_cautions(kernel: Kernel) -> Iterator[str]:
    """Yield the ways in which the run has differed from reality, which may explain a failure."""
    for text in (
        *_shared_packages(kernel).values(),
        *map(_describe_c_io, sorted(kernel.unsimulated)),
        *filter(None, [kernel.notices.get(UNSIMULATED_FILES)]),
    ):
        yield f"caution     {text}"


def describe_causes(entries: Sequence[Entry], kernel: Kernel) -> Iterator[str]:
    """Yield a driver's neglected duties, the stalls, and the damage of recent power losses."""
    yield from describe_cautions(kernel)
    for topic, text in kernel.notices.items():
        if topic.startswith(NEGLECTED_DUTY):
            yield f"notice      {text}"
    yield from _describe_stalls(kernel.stalls)
    losses = [(entry, loss) for entry in entries for loss in entry.losses]
    if len(losses) > _CAUSES_MAX:
        yield f"lost        ({len(losses) - _CAUSES_MAX} earlier losses)"
    for entry, loss in losses[-_CAUSES_MAX:]:
        path = entry.source if loss.path == "." else f"{entry.source}/{loss.path}"
        yield f"lost        {path}, at {entry.time_us / 1e6:.4f}: {loss.description}"
        yield f"            {loss.remedy}"


def _describe_stalls(stalls: Stalls) -> Iterator[str]:
    sites = list(stalls.source_lines)
    if len(sites) > _CAUSES_MAX:
        yield f"stalled     ({len(sites) - _CAUSES_MAX} other lines)"
    for site in sites[-_CAUSES_MAX:]:
        yield f"stalled     {stalls.source_lines[site]}"
        yield from (f"            called from {line}" for line in stalls.callers.get(site, ()))
        if site in stalls.conflicts:
            yield f"meanwhile   {stalls.conflicts[site]}"


@attrs.define(kw_only=True)
class Totals:
    """What has really happened in the runs of a test.

    Attributes:
        crash_points: The number of crashes before each call.
        stalls: The number of stalls before each line.
        holds: At how many of the `hold_candidates` further runs have held a thread.
        shared_packages: The warning about each package with shared state.
        unsimulated: The libraries with I/O in C that programs have used.
        notices_by_topic: See `Kernel.notices`.
        task_orders: The number of runs with each order of concurrent tasks, by host and digest.
    """

    runs: int = 0
    simulated_us: int = 0
    storms: int = 0
    faults: Counter[str] = attrs.Factory(Counter)
    crash_points: Counter[str] = attrs.Factory(Counter)
    stalls: Counter[str] = attrs.Factory(Counter)
    holds: int = 0
    hold_candidates: int = 0
    runs_with_tracer: int = 0
    missed_deadlines: int = 0
    errors: Counter[str] = attrs.Factory(Counter)
    restarts: Counter[str] = attrs.Factory(Counter)
    logged_assertions: list[str] = attrs.Factory(list)
    private_packages: frozenset[str] = frozenset()
    shared_packages: dict[str, str] = attrs.Factory(dict)
    unsimulated: frozenset[str] = frozenset()
    notices_by_topic: dict[str, str] = attrs.Factory(dict)
    task_orders: Counter[tuple[str, int]] = attrs.Factory(Counter)
    histories: int = 0
    operations: Counter[str] = attrs.Factory(Counter)
    raft_nodes: int = 0
    raft_starts: int = 0
    raft_events: int = 0

    @classmethod
    def of(
        cls,
        kernel: Kernel,
        hosts: Sequence[Host],
        journal: HostJournal,
        storms: Storms,
        raft: RaftChecks,
    ) -> Totals:
        """Return the totals of one run."""
        return cls(
            runs=1,
            simulated_us=kernel.scheduler.now,
            storms=storms.storm_count,
            faults=storms.counts,
            crash_points=Counter(call for host in hosts for call in host.points.crashed_at),
            stalls=Counter(stall.site for stall in kernel.stalls.history),
            runs_with_tracer=kernel.stalls.tracer.is_blocked,
            errors=journal.errors,
            restarts=journal.restarts,
            logged_assertions=journal.logged_assertions,
            shared_packages=_shared_packages(kernel),
            unsimulated=frozenset(kernel.unsimulated),
            notices_by_topic=kernel.notices,
            task_orders=Counter(
                {
                    (process.name, process.task_order.digest): 1
                    for process in kernel.processes
                    if process.task_order.is_concurrent
                }
            ),
            histories=journal.checked_histories,
            operations=journal.checked_operations,
            raft_nodes=len(raft.nodes),
            raft_starts=raft.start_count,
            raft_events=raft.event_count,
        )

    def add(self, other: Totals) -> None:
        for name, value in attrs.asdict(other, recurse=False).items():
            is_union = type(value) in {dict, frozenset}
            setattr(
                self, name, getattr(self, name) | value if is_union else getattr(self, name) + value
            )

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
                "the test started a storm, but no fault was injected: w.storm() returns at once, so"
                " keep the test running while w.is_stormy, or lower every_s"
            )
        if self.logged_assertions:
            yield (
                f"{pluralize(len(self.logged_assertions), 'assertion')} failed in programs, which"
                f" caught them; the first time, {self.logged_assertions[0]}"
            )
        yield from self.shared_packages.values()
        yield from map(_describe_c_io, sorted(self.unsimulated))

    def notices(self) -> Iterator[str]:
        """Yield further such reasons, which must not fail a suite that runs with `-W error`."""
        yield from self.notices_by_topic.values()
        if self.histories and not self.operations["answered"]:
            yield "check_history had nothing to check, because no recorded operation has returned"
        if self._has_fixed_task_order():
            yield (
                "concurrent tasks ran in the same order with every seed, so a race between them may"
                " be missed: check_class tries a switch at each await"
            )
        if self.runs_with_tracer:
            yield "no thread could stall, because other tools use all IDs of sys.monitoring"

    def _has_fixed_task_order(self) -> bool:
        orders_by_host = Counter(host for host, _ in self.task_orders)
        return self.runs > 1 and any(
            runs == self.runs and orders_by_host[host] == 1
            for (host, _), runs in self.task_orders.items()
        )

    def __str__(self) -> str:
        call_sites = f", at {pluralize(len(self.crash_points), 'call site')}" * bool(
            self.crash_points
        )
        stalling_lines = pluralize(len(self.stalls), "line")
        stalls = [f"{self.stalls.total():,}, before {stalling_lines}" if self.stalls else "none"]
        if self.missed_deadlines:
            stalls.append(
                f"left out of {pluralize(self.missed_deadlines, 'run')} that they made too slow"
            )
        rows = {
            "faults": _list_counts(self.faults) or "none injected at random",
            "crashes": f"{self.crash_points.total():,} between two system calls{call_sites}",
            "stalls": "; ".join(stalls),
            "holds": self.holds
            and f"at {self.holds:,} of {pluralize(self.hold_candidates, 'point')}",
            "errors": self.errors and f"{_list_counts(self.errors)}, logged or left unhandled",
            "restarts": self.restarts and _list_counts(self.restarts, "after "),
            "private": ", ".join(sorted(self.private_packages)),
            "operations": _list_counts(self.operations),
            "checked": self.describe_raft(),
        }
        seconds = f"{self.simulated_us / 1e6:,.0f} simulated s"
        lines = [f"{title:<12}{text}" for title, text in rows.items() if text]
        return "\n".join([f"{pluralize(self.runs, 'run')} passed, in {seconds}", *lines])


def _shared_packages(kernel: Kernel) -> dict[str, str]:
    """Return a warning for each package whose state the processes of the run have shared."""
    return {
        package: _describe_sharing(package, variable, kernel.packages.with_dependents(package))
        for package, variable in kernel.packages.changed.items()
    }


def _describe_sharing(package: str, variable: str, group: set[str]) -> str:
    return (
        f"all processes share the state of the installed package {package}, so it survives a kill"
        f" ({variable} has changed): pass private_packages={sorted(group)} to give each process its"
        f" own copy, or shared_packages={[package]} to accept that"
    )


def _describe_c_io(library: str) -> str:
    return (
        f"{library} does its I/O in C, so its syncs and crash points are not simulated;"
        " use dbm.dumb or sqlite3"
    )


def _list_counts(counts: Counter[str], prefix: str = "") -> str:
    return ", ".join(f"{count} {prefix}{name}" for name, count in sorted(counts.items()))
