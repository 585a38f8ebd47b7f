"""Text reports of a run: its outcome, its last events, its nodes, and client operations.

A trace has one column per node, with its role and term, such as `L3` for the leader of term 3.
`leto_sim.reports.legend` explains this notation below the trace.
"""

import re
from collections.abc import Iterable, Sequence
from functools import partial
from itertools import groupby
from textwrap import wrap
from typing import NamedTuple, TypeAlias

import attrs

from leto.raft.actions import RoleName
from leto.raft.configuration import Configuration
from leto.raft.entries import Command, Entry, Payload, SnapshotMark
from leto.raft.status import FollowerStatus, Status
from leto.raft.traces import NameOf
from leto.raft.types import Index, Micros, NodeId, Term
from leto_sim.checkers.machine_state import MachineState
from leto_sim.reports.legend import explain_notation
from leto_sim.world.durable_log import LogImage
from leto_sim.world.result import Evidence, RunResult, TraceLine, Violation
lazy from leto_sim.workloads import HistoryEntry, Workload

COLUMNS = 80
LISTED_ENTRIES_MAX = 20
_ROWS_MAX = 15  # so that the whole report fits on one screen
_ROWS_MIN = 4
_EXPLANATION_LINES_MAX = 5
_FAULT_LINES_MAX = 4
_LABEL_COLUMNS = 12
_NODE_COLUMNS_MAX = 7
_PAYLOAD_BYTES_MAX = 32

# A log's terms, run-length encoded: (term, count).
TermRuns: TypeAlias = tuple[tuple[Term, int], ...]


def render(
    result: RunResult,
    command: str = "",
    view: str = "",
    *,
    shrink: str = "",
    tested: Sequence[str] = (),
    columns: int = COLUMNS,
) -> str:
    """Format a run's result as a report that fits on one screen.

    Args:
        result: The result to show.
        command: The command that replays the run.
        view: The command that shows the run as a page.
        shrink: The command that shrinks the run.
        tested: Lines that say what the run tested, for the summary of a passing run.
        columns: The width of the report.

    Returns:
        A summary. After a violation, it also has the explanation, the preceding fault, the last
        events with a legend, and those of the commands that were given.
    """
    if result.violation is None:
        verdict, *statistics = _format_summary(result)
        return "\n".join([verdict, *tested, *statistics])
    # The evidence matters more than the last events, so it takes rows from them.
    evidence = result.violation.evidence
    evidence_rows = len(evidence.lines) + len(evidence.events) + len(evidence.timeline)
    rows = max(_ROWS_MIN, _ROWS_MAX - evidence_rows)
    violation_lines = _format_violation(result.violation, columns)
    trace_lines = list(_format_trace(result, rows, columns))
    return "\n".join(
        [
            *violation_lines,
            "",
            *trace_lines,
            "",
            *_format_legend([*violation_lines, *trace_lines], columns),
            *_format_summary(result),
            *format_commands(replay=command, view=view, shrink=shrink),
        ]
    )


def render_replay(result: RunResult, *, lines: int, columns: int = COLUMNS) -> str:
    """Format the last `lines` rows of a run's trace, a legend, and the violation, if any."""
    trace_lines = list(_format_trace(result, lines, columns))
    violation_lines = (
        () if result.violation is None else _format_violation(result.violation, columns)
    )
    legend = _format_legend([*trace_lines, *violation_lines], columns)
    return "\n".join([*trace_lines, "", *legend, *violation_lines])


def format_commands(**commands: str) -> Sequence[str]:
    """Return a labelled line for each command that is not empty. Commands are never wrapped."""
    return [f"{label:<{_LABEL_COLUMNS}}{text}" for label, text in commands.items() if text]


def format_labelled_list(label: str, phrases: Sequence[str], columns: int) -> Sequence[str]:
    """List `phrases` after a label, with commas, breaking lines only between two phrases."""
    lines: list[str] = []
    for phrase in phrases:
        if not lines:
            lines.append(f"{label:<{_LABEL_COLUMNS}}{phrase}")
        elif len(f"{lines[-1]}, {phrase},") <= columns:
            lines[-1] += f", {phrase}"
        else:
            lines[-1] += ","
            lines.append(f"{'':<{_LABEL_COLUMNS}}{phrase}")
    return lines


def _format_legend(report_lines: Sequence[str], columns: int) -> Sequence[str]:
    """Return the lines that explain the notation in `report_lines`, followed by an empty one."""
    legend = format_labelled_list("legend", explain_notation("\n".join(report_lines)), columns)
    return [*legend, ""] if legend else []


def _format_summary(result: RunResult) -> Iterable[str]:
    """Return the lines with a run's verdict, its statistics, and the hash of its events."""
    outcome = "VIOLATED" if result.violation is not None else "every property holds"
    return (
        f"seed {result.seed}, {result.level} level: {outcome}",
        f"events      {result.events} in {result.virtual_time_us / 1e6:.3f} virtual seconds",
        f"elections   {result.elections}",
        f"commits     {result.commits}",
        f"digest      {result.digest}",
    )


def _format_violation(violation: Violation, columns: int) -> Sequence[str]:
    """Return a violation's title, its explanation, the faults before it, and its evidence."""
    node_suffix = f", on {violation.node}" if violation.node is not None else ""
    title = f"VIOLATED: {violation.property_name} (event {violation.event}{node_suffix})"
    wrap_text = partial(wrap, width=columns - 2, placeholder=" …")
    lines = (
        *wrap_text(violation.explanation, max_lines=_EXPLANATION_LINES_MAX),
        *wrap_text(_describe_preceding_faults(violation), max_lines=_FAULT_LINES_MAX),
        *violation.evidence.lines,
    )
    timeline = violation.evidence.timeline
    return (
        title,
        *(_truncate(f"  {line}", columns) for line in lines),
        *(_truncate(line, columns) for line in (("", *timeline) if timeline else ())),
    )


def _describe_preceding_faults(violation: Violation) -> str:
    """Name the last fault before a violation, and the last one that named the responsible node.

    Return an empty string if no fault was recorded.
    """
    faults = violation.evidence.faults
    if not faults:
        return ""

    def describe(fault: TraceLine) -> str:
        elapsed_ms = (violation.time_us - fault.time_us) / 1e3
        return (
            f"{fault.text.removeprefix('* ')} at event {fault.event}, {elapsed_ms:.0f} ms earlier"
        )

    sentence = f"The last fault was {describe(faults[-1])}."
    on_node = [fault for fault in faults if violation.node in re.findall(r"\w+", fault.text)]
    if not on_node or on_node[-1] is faults[-1]:
        return sentence
    return f"{sentence} The last one involving {violation.node} was {describe(on_node[-1])}."


def _format_trace(result: RunResult, row_count: int, columns: int) -> Iterable[str]:
    """Yield a table of the violation's related events, then the trace's last `row_count` rows.

    Each row has the event's number and time, each node's role and term, and a description. The
    protocol decisions of an event (`line.steps`) follow as extra rows. `columns` is the width.
    """
    recent_lines = result.last_events[-row_count:]
    related = () if result.violation is None else result.violation.evidence.events
    node_names = (
        [name for name, _ in recent_lines[-1].state_labels][:_NODE_COLUMNS_MAX]
        if recent_lines
        else []
    )
    cell_width = (
        max(
            [
                4,
                *(
                    len(state)
                    for line in (*related, *recent_lines)
                    for _, state in line.state_labels
                ),
            ]
        )
        + 1
    )

    def format_row(line: TraceLine) -> str:
        states = dict(line.state_labels)
        cells = "".join(f"{states.get(name, ''):<{cell_width}}" for name in node_names)
        return f"{line.event:>6} {line.time_us / 1e3:>9.3f}  {cells}{line.text}"

    rows: list[str] = []
    for line in recent_lines:
        rows.append(format_row(line))
        rows += [
            f"{'':18}{'':{cell_width * len(node_names)}}. {decision}" for decision in line.steps
        ]
    rows = rows[-row_count:]
    yield (
        f"{'event':>6}{'ms':>10}  "
        + "".join(f"{name:<{cell_width}}" for name in node_names)
        + "what"
    )
    yield from (_truncate(text, columns) for text in [*map(format_row, related), *rows])


def _truncate(row: str, columns: int) -> str:
    return row if len(row) <= columns else row[: columns - 1] + "…"


def describe_node(host: MachineState, name_of: NameOf) -> Sequence[str]:
    """Describe a node in lines of text: its Raft state if it is running, and its durable state."""
    hard_state, log = host.durable_state.hard_state, host.durable_state.log
    log_range = (
        f"{log.entries[0].id} to {log.last}" if log.entries else f"empty, starts after {log.last}"
    )
    disk_lines = [
        f"on its disk    term {hard_state.current_term}, voted for {_format_node_name(hard_state.voted_for, name_of)}",
        f"               log {log_range}",
        f"               snapshot {_format_snapshot(host.durable_state.snapshot)}",
    ]
    if host.node is None:
        return ["starting" if host.is_up else "down", *disk_lines]
    status, memory_log = host.node.status, host.node.memory_log
    voted_for = _format_node_name(status.voted_for, name_of)
    leader = _format_node_name(status.leader, name_of)
    return [
        f"role           {status.role.value}",
        f"term           {status.current_term}, voted for {voted_for}, leader {leader}",
        f"commit index   {status.commit_index}",
        f"last applied   {status.last_applied}",
        f"durable index  {status.durable_index}, {pluralize(status.writes_outstanding, 'write')} outstanding",
        f"snapshot       {_format_snapshot(status.snapshot)}",
        f"configuration  from {status.configuration_index}: {_format_configuration(status.configuration)}",
        *(f"  {_format_follower(follower, name_of)}" for follower in status.followers),
        f"log            after {memory_log.before_log}, {len(memory_log.entries)} entries",
        *(
            f"  {entry.id!s:<12} {_entry_status(entry, status):<11} {_format_payload(entry.payload)}"
            for entry in memory_log.entries[-LISTED_ENTRIES_MAX:]
        ),
        *disk_lines,
    ]


def describe_stall(hosts: Iterable[MachineState], name_of: NameOf) -> str:
    """Explain a lack of progress: each leader's replication state, or else all nodes' roles."""
    nodes = [(host.name, host.status) for host in hosts]
    leaders = [
        (name, node_status)
        for name, node_status in nodes
        if node_status and node_status.role is RoleName.LEADER
    ]
    if not leaders:
        roles = [
            f"{name} is {'down' if node_status is None else node_status.role.value}"
            for name, node_status in nodes
        ]
        return f"no node leads: {', '.join(roles)}"
    return "; ".join(
        f"{name} {_describe_leader_progress(status, name_of)}" for name, status in leaders
    )


def _describe_leader_progress(status: Status, name_of: NameOf) -> str:
    """Describe a leader's indexes and members, and the followers that lag behind."""
    last_index = status.last_log.index
    indexes = f"stored {status.durable_index}, committed {status.commit_index}"
    parts = [
        f"leads term {status.current_term}, and has {indexes} and applied {status.last_applied} of {last_index} entries",
        f"members: {_format_configuration(status.configuration)}",
    ]
    if lagging := [
        _format_follower(follower, name_of)
        for follower in status.followers
        if follower.match_index < last_index
    ]:
        parts += (*lagging, f"the leader's snapshot: {_format_snapshot(status.snapshot)}")
    return "; ".join(parts)


def _format_follower(follower: FollowerStatus, name_of: NameOf) -> str:
    """Describe a leader's replication state for one follower."""
    position = f"{name_of(follower.node_id)} {follower.mode.value}, match {follower.match_index}, next {follower.next_index}"
    return f"{position}, {pluralize(follower.appends_in_flight, 'message')} and {follower.bytes_in_flight} bytes in flight"


def _format_node_name(node_id: NodeId | None, name_of: NameOf) -> str:
    return "nobody" if node_id is None else name_of(node_id)


def _format_snapshot(snapshot: SnapshotMark | None) -> str:
    if snapshot is None:
        return "none"
    return f"{snapshot.last_included}, {snapshot.size_bytes} bytes, log kept after {snapshot.before_log}"


def _format_configuration(configuration: Configuration) -> str:
    """List the members with their roles, and the outgoing ones of a joint configuration."""
    members, outgoing = (
        ", ".join(f"{member.name} {member.role.value}" for member in half)
        for half in (configuration.members, configuration.outgoing)
    )
    return f"{members or 'none'}{'; joint with ' if outgoing else ''}{outgoing}"


def _entry_status(entry: Entry, status: Status) -> str:
    """Return how far an entry has come on a node: in memory, durable, committed or applied."""
    index = entry.id.index
    if index <= status.last_applied:
        return "applied"
    if index <= status.commit_index:
        return "committed"
    return "durable" if index <= status.durable_index else "in memory"


def _format_payload(payload: Payload) -> str:
    """Describe a log entry's payload: a command's first bytes, a configuration, or a no-op."""
    if isinstance(payload, Command):
        return f"{len(payload.data)} bytes: {payload.data[:_PAYLOAD_BYTES_MAX]!r}"
    if isinstance(payload, Configuration):
        return f"configuration: {_format_configuration(payload)}"
    return "no-op"


class NodeSummary(NamedTuple):
    """A node's state, for the HTML view. Volatile fields are 0 or empty while it is down."""

    name: str
    is_up: bool = False
    is_paused: bool = False
    role: str = ""  # empty if the node is down or still starting
    term: Term = 0
    voted_for: str = ""
    commit_index: Index = 0
    last_applied: Index = 0
    log: tuple[Index, TermRuns] = (0, ())  # the index before the first entry, and the terms
    on_disk: tuple[Index, TermRuns] = (0, ())  # the same for the durable log


def summarize_node(host: MachineState, name_of: NameOf) -> NodeSummary:
    """Summarize a node for the HTML view. If it is not running, only its disk is shown."""
    summary = NodeSummary(
        host.name,
        host.is_up,
        host.is_paused,
        on_disk=term_runs(host.durable_state.log),
    )
    if host.node is None:
        return summary
    status = host.node.status
    return summary._replace(
        role=status.role.value,
        term=status.current_term,
        voted_for="" if status.voted_for is None else name_of(status.voted_for),
        commit_index=status.commit_index,
        last_applied=status.last_applied,
        log=term_runs(host.node.memory_log),
    )


def term_runs(log: LogImage) -> tuple[Index, TermRuns]:
    """Return the index before the log's first entry, and its terms, run-length encoded."""
    terms = groupby(entry.id.term for entry in log.entries)
    return log.before_log.index, tuple((term, sum(1 for _ in group)) for term, group in terms)


def pluralize(count: int, noun: str) -> str:
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"


@attrs.frozen(kw_only=True)
class ClientOperation:
    """A client's operation, formatted for reports and the HTML view."""

    client: str
    text: str
    position: int  # the invocation time in the history's own units
    invoked_us: Micros
    request_id: int | None = None  # the id under which the Raft core got it
    returned_us: Micros | None = None  # None if it was not answered
    given_up_us: Micros | None = None  # when the client gave up; None if answered or pending
    result: str | None = None  # the answer, if any

    def is_in_evidence(self, evidence: Evidence) -> bool:
        """Return whether a violation's evidence names this operation."""
        return (self.client, self.position, self.text) in evidence.operations


def to_client_operation(entry: "HistoryEntry", workload: "Workload") -> ClientOperation:
    """Convert a client's request from the history to an operation for display.

    The workload formats the request and its result. `entry.number` is the id of its last attempt,
    and `entry.given_up` the time at which the client stopped waiting.
    """
    text, result = workload.describe(entry)
    return ClientOperation(
        client=entry.client,
        text=text,
        position=entry.invoked,
        request_id=entry.number,
        invoked_us=entry.invoked,
        returned_us=entry.returned,
        given_up_us=entry.given_up,
        result=None if entry.returned is None else result,
    )
