"""What people see of a run: its outcome on a screen, its nodes, and what clients asked for.

The last events have a lane for each node, in which its role and term stand: `L3` leads term 3,
`f3` follows, `n3` does so without a vote, `c4` is a candidate, `p3` asks for pre-votes, `x` is down, `zL3` is paused.
"""

from collections.abc import Iterable, Sequence
from itertools import groupby
from textwrap import wrap
from typing import TYPE_CHECKING, NamedTuple, TypeAlias

import attrs

from leto.raft.actions import RoleName
from leto.raft.configuration import Configuration
from leto.raft.entries import Command, Entry, Payload, SnapshotMark
from leto.raft.status import FollowerStatus, Status
from leto.raft.traces import NameOf
from leto.raft.types import Index, Micros, NodeId, Term
from leto_sim.result import Evidence, RunResult, TraceLine, Violation
from leto_sim.workloads import HistoryEntry, Workload

if TYPE_CHECKING:
    from leto_sim.nemesis.operator import MachineState
    from leto_sim.world.durable_log import LogImage

COLUMNS = 80
LISTED_ENTRIES_MAX = 20
_ROWS_MAX = 15  # with the rest, one screen
_ROWS_MIN = 4
_EXPLANATION_LINES_MAX = 5
_NODE_COLUMNS_MAX = 7
_PAYLOAD_BYTES_MAX = 32

TermRuns: TypeAlias = tuple[tuple[Term, int], ...]  # terms of successive entries, how many of each


def render(
    result: RunResult,
    command: str = "",
    view: str = "",
    *,
    shrink: str = "",
    columns: int = COLUMNS,
) -> str:
    """The whole outcome, with the commands that replay the run, show it on a page, and shrink it."""
    if result.violation is None:
        return "\n".join(_format_summary(result))
    # What clients saw, and where it began, matter more than the last events.
    evidence = result.violation.evidence
    rows = max(_ROWS_MIN, _ROWS_MAX - len(evidence.lines) - len(evidence.events))
    commands = {"replay": command, "view": view, "shrink": shrink}
    return "\n".join(
        [
            *_format_violation(result.violation, columns),
            "",
            *_format_trace(result, rows, columns),
            "",
            *_format_summary(result),
            *(f"{name:<12}{text}" for name, text in commands.items() if text),
        ]
    )


def render_replay(result: RunResult, *, lines: int, columns: int = COLUMNS) -> str:
    found = () if result.violation is None else ("", *_format_violation(result.violation, columns))
    return "\n".join([*_format_trace(result, lines, columns), *found])


def _format_summary(result: RunResult) -> Iterable[str]:
    outcome = "VIOLATED" if result.violation is not None else "every property holds"
    return (
        f"seed {result.seed}, {result.level} level: {outcome}",
        f"events      {result.events} in {result.virtual_time_us / 1e6:.3f} virtual seconds",
        f"elections   {result.elections}",
        f"commits     {result.commits}",
        f"digest      {result.digest}",
    )


def _format_violation(violation: Violation, columns: int) -> Iterable[str]:
    where = f", on {violation.node}" if violation.node is not None else ""
    title = f"VIOLATED: {violation.property_name} (event {violation.event}{where})"
    explanation = wrap(
        violation.explanation, columns - 2, max_lines=_EXPLANATION_LINES_MAX, placeholder=" …"
    )
    lines = (*explanation, *violation.evidence.lines)
    return (title, *(_truncate(f"  {line}", columns) for line in lines))


def _format_trace(result: RunResult, count: int, columns: int) -> Iterable[str]:
    """The last events, in so many rows; above them those that the violation is about."""
    last = result.last_events[-count:]
    about = () if result.violation is None else result.violation.evidence.events
    names = [name for name, _ in last[-1].state_labels][:_NODE_COLUMNS_MAX] if last else []
    width = (
        max([4, *(len(state) for line in (*about, *last) for _, state in line.state_labels)]) + 1
    )

    def row(line: TraceLine) -> str:
        states = dict(line.state_labels)
        cells = "".join(f"{states.get(name, ''):<{width}}" for name in names)
        return f"{line.event:>6} {line.time_us / 1e3:>9.3f}  {cells}{line.text}"

    rows: list[str] = []
    for line in last:
        rows.append(row(line))
        rows += [f"{'':18}{'':{width * len(names)}}. {step}" for step in line.steps]
    rows = rows[-count:]
    yield f"{'event':>6}{'ms':>10}  " + "".join(f"{name:<{width}}" for name in names) + "what"
    yield from (_truncate(one, columns) for one in [*map(row, about), *rows])


def _truncate(row: str, columns: int) -> str:
    return row if len(row) <= columns else row[: columns - 1] + "…"


def describe_node(machine: "MachineState", name_of: NameOf) -> Sequence[str]:
    """What the node of a machine believes if it runs, and what a power cut would leave."""
    hard_state, log = machine.durable_state.hard_state, machine.durable_state.log
    held = f"{log.entries[0].id} to {log.last}" if log.entries else f"nothing after {log.last}"
    on_disk = [
        f"on its disk    term {hard_state.current_term}, voted for {_format_node_name(hard_state.voted_for, name_of)}",
        f"               log {held}",
        f"               snapshot {_format_snapshot(machine.durable_state.snapshot)}",
    ]
    if machine.node is None:
        return ["starting" if machine.is_up else "down", *on_disk]
    status, memory = machine.node.status, machine.node.memory_log
    voted_for, leader = (
        _format_node_name(status.voted_for, name_of),
        _format_node_name(status.leader, name_of),
    )
    return [
        f"role           {status.role.value}",
        f"term           {status.current_term}, voted for {voted_for}, leader {leader}",
        f"commit index   {status.commit_index}",
        f"last applied   {status.last_applied}",
        f"durable index  {status.durable_index}, {status.writes_outstanding} writes outstanding",
        f"snapshot       {_format_snapshot(status.snapshot)}",
        f"configuration  from {status.configuration_index}: {_format_configuration(status.configuration)}",
        *(f"  {_format_follower(follower, name_of)}" for follower in status.followers),
        f"log            after {memory.before_log}, {len(memory.entries)} entries",
        *(
            f"  {entry.id!s:<12} {_entry_status(entry, status):<11} {_format_payload(entry.payload)}"
            for entry in memory.entries[-LISTED_ENTRIES_MAX:]
        ),
        *on_disk,
    ]


def describe_stall(machines: Iterable["MachineState"], name_of: NameOf) -> str:
    """What each leader waits for, or how the nodes stand if none leads."""
    nodes = [(machine.name, machine.status) for machine in machines]
    leaders = [(name, one) for name, one in nodes if one and one.role is RoleName.LEADER]
    if not leaders:
        stand = [f"{name} is {'down' if one is None else one.role.value}" for name, one in nodes]
        return f"no node leads: {', '.join(stand)}"
    return "; ".join(
        f"{name} {_describe_leader_progress(status, name_of)}" for name, status in leaders
    )


def _describe_leader_progress(status: Status, name_of: NameOf) -> str:
    last = status.last_log.index
    done = f"stored {status.durable_index}, committed {status.commit_index}"
    told = [
        f"leads term {status.current_term}, and has {done} and applied {status.last_applied} of {last}",
        f"members: {_format_configuration(status.configuration)}",
    ]
    if behind := [
        _format_follower(one, name_of) for one in status.followers if one.match_index < last
    ]:
        told += (*behind, f"the leader's snapshot: {_format_snapshot(status.snapshot)}")
    return "; ".join(told)


def _format_follower(one: FollowerStatus, name_of: NameOf) -> str:
    place = (
        f"{name_of(one.node_id)} {one.mode.value}, match {one.match_index}, next {one.next_index}"
    )
    return f"{place}, {one.appends_in_flight} messages and {one.bytes_in_flight} bytes in flight"


def _format_node_name(node_id: NodeId | None, name_of: NameOf) -> str:
    return "nobody" if node_id is None else name_of(node_id)


def _format_snapshot(mark: SnapshotMark | None) -> str:
    if mark is None:
        return "none"
    return f"{mark.last_included}, {mark.size_bytes} bytes, log kept after {mark.before_log}"


def _format_configuration(configuration: Configuration) -> str:
    members, outgoing = (
        ", ".join(f"{member.name} {member.role.value}" for member in half)
        for half in (configuration.members, configuration.outgoing)
    )
    return f"{members or 'none'}{'; joint with ' if outgoing else ''}{outgoing}"


def _entry_status(entry: Entry, status: Status) -> str:
    index = entry.id.index
    if index <= status.last_applied:
        return "applied"
    if index <= status.commit_index:
        return "committed"
    return "durable" if index <= status.durable_index else "in memory"


def _format_payload(payload: Payload) -> str:
    if isinstance(payload, Command):
        return f"{len(payload.data)} bytes: {payload.data[:_PAYLOAD_BYTES_MAX]!r}"
    if isinstance(payload, Configuration):
        return f"configuration: {_format_configuration(payload)}"
    return "no-op"


class NodeSummary(NamedTuple):
    """A machine and its node. What is not known of a node that is down is 0 or empty."""

    name: str
    is_up: bool = False
    is_paused: bool = False
    role: str = ""  # or it is down, or has not begun to take part
    term: Term = 0
    voted_for: str = ""
    commit_index: Index = 0
    last_applied: Index = 0
    log: tuple[Index, TermRuns] = (0, ())  # it begins behind this index
    on_disk: tuple[Index, TermRuns] = (0, ())  # the log that a power cut would leave


def summarize_node(machine: "MachineState", name_of: NameOf) -> NodeSummary:
    now = NodeSummary(
        machine.name,
        machine.is_up,
        machine.is_paused,
        on_disk=_term_runs(machine.durable_state.log),
    )
    if machine.node is None:
        return now
    status = machine.node.status
    return now._replace(
        role=status.role.value,
        term=status.current_term,
        voted_for="" if status.voted_for is None else name_of(status.voted_for),
        commit_index=status.commit_index,
        last_applied=status.last_applied,
        log=_term_runs(machine.node.memory_log),
    )


def _term_runs(log: "LogImage") -> tuple[Index, TermRuns]:
    terms = groupby(entry.id.term for entry in log.entries)
    return log.before_log.index, tuple((term, sum(1 for _ in group)) for term, group in terms)


def pluralize(count: int, thing: str) -> str:
    return f"{count} {thing}" if count == 1 else f"{count} {thing}s"


@attrs.frozen(kw_only=True)
class ClientOperation:
    client: str
    text: str
    position: int  # when it was invoked, as the history counts
    invoked_us: Micros
    request_id: int | None = None  # of the request, as a core is told it
    returned_us: Micros | None = None  # answered then
    given_up_us: Micros | None = None  # the outcome is not known since then; else still open
    result: str | None = None  # what the client was told, if it was answered

    def is_in_evidence(self, evidence: Evidence) -> bool:
        return (self.client, self.position, self.text) in evidence.operations


def to_client_operation(seen: HistoryEntry, workload: Workload) -> ClientOperation:
    text, result = workload.describe(seen)
    return ClientOperation(
        client=seen.client,
        text=text,
        position=seen.invoked,
        request_id=seen.number,
        invoked_us=seen.invoked,
        returned_us=seen.returned,
        given_up_us=seen.given_up,
        result=None if seen.returned is None else result,
    )
