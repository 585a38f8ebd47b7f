"""The conversion of a recorded run to JSON and an HTML page.

A *moment* is one line of the trace, and is referred to by its index.

Moments are stored as parallel arrays, and all other keys refer to a moment by its position:

    run        the seed, level, verdict and counts
    names      the nodes, in the order of their columns
    events     each moment's event number
    times_us   each moment's virtual time
    lanes      each moment's column: a node, -1 for the simulator, -2 for a client
    texts      each moment's description
    steps      [moment, [protocol step, ...]]
    standings  [moment, node, up, paused, role, term, voted for, commit, applied,
               [index before the log, [[term, count], ...]], the same for the disk]
    messages   [source, target, text, sent at, [[arrived at, handled at or -1], ...]]
    cuts       [moment, [[source, target], ...]]; an endpoint without a column is a name
    resets     [moment, endpoint, endpoint], likewise
    operations [client, text, result or null, first moment, last moment, 1 if still pending]
    witness    the evidence of a violation: its lines, the positions of its operations,
               and its writes as [moment, text]
"""

import json
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from importlib.resources import files
from typing import Final, Protocol, cast

from leto_sim.reports.text import ClientOperation
from leto_sim.reports.view.recording import Recording
from leto_sim.world.result import Evidence, RunResult
lazy from leto_sim.lincheck.history import Json

_WORLD_COLUMN: Final = -1
_CLIENT_COLUMN: Final = -2
_WORLD_EVENT_PREFIX: Final = "*"  # starts the trace lines of `Journal.log_event`


class ShownRun(Protocol):
    """The parts of a run or a walk that the page shows."""

    def operations(self) -> Iterator[ClientOperation]: ...

    def describe_machines(self) -> Iterator[str]: ...


def build_document(
    recording: Recording, result: RunResult, current_run: ShownRun, command: str = ""
) -> "Mapping[str, Json]":
    """Build the JSON document for a recorded run. `command` is the command that replays it.

    `lanes` has each moment's column, `steps` its protocol decisions, and `standings` each change of
    a node's state. `witness` is the evidence of a violation.
    """
    moments = recording.moments
    evidence = Evidence() if result.violation is None else result.violation.evidence
    summary = result.as_json()
    machine_lines = () if result.violation is None else current_run.describe_machines()
    operations = sorted(current_run.operations(), key=lambda item: (item.invoked_us, item.position))
    names = list(dict.fromkeys(change.summary.name for change in recording.changes))
    columns = {name: column for column, name in enumerate(names)}
    return {
        "run": {**cast("Mapping[str, Json]", summary), "command": command},
        "names": names,
        "events": [moment.event for moment in moments],
        "times_us": [moment.time_us for moment in moments],
        "lanes": [_column_of(moment.text, columns) for moment in moments],
        "texts": [_strip_node_name(moment.text, names) for moment in moments],
        "steps": [
            [position, moment.steps] for position, moment in enumerate(moments) if moment.steps
        ],
        "standings": [
            [change.moment, columns[change.summary.name], *change.summary[1:]]
            for change in recording.changes
        ],
        "messages": list(_encode_messages(recording, columns)),
        "cuts": [
            [moment, [[columns.get(end, end) for end in link] for link in links]]
            for moment, links in recording.cuts.items()
        ],
        "resets": [
            [min(moment, len(moments) - 1), *(columns.get(end, end) for end in ends)]
            for moment, *ends in recording.resets
        ],
        "operations": list(_encode_operations(recording, operations)),
        "witness": {
            "lines": [
                *evidence.lines,
                *(each for each in machine_lines if each not in evidence.lines),
            ],
            "operations": [
                operation_index
                for operation_index, item in enumerate(operations)
                if item.is_in_evidence(evidence)
            ],
            "writes": [
                [bisect_left(moments, line.event, key=lambda item: item.event), line.text]
                for line in evidence.events
            ],
        },
    }


def _column_of(text: str, columns: Mapping[str, int]) -> int:
    """Return the column of a trace line, from the name with which it starts."""
    first_word = text.partition(" ")[0]
    return (
        _WORLD_COLUMN
        if first_word == _WORLD_EVENT_PREFIX
        else columns.get(first_word, _CLIENT_COLUMN)
    )


def _strip_node_name(text: str, node_names: Sequence[str]) -> str:
    """Remove the leading node name or `*` from a trace line, because its column shows that."""
    first_word, _, rest = text.partition(" ")
    return rest if first_word in node_names or first_word == _WORLD_EVENT_PREFIX else text


def _encode_messages(recording: Recording, columns: Mapping[str, int]) -> "Iterator[Json]":
    """Yield the messages between nodes, as the page's JSON stores them.

    Each is [source column, target column, text, sent at, arrivals], where an arrival is (arrived
    at, handled at or -1). The times are moments, which are indexes of trace lines.
    """
    events = [moment.event for moment in recording.moments]

    def moment_of(event: int | None) -> int:
        """Return the index of the trace line of an event number; -1 for None."""
        return -1 if event is None else min(bisect_left(events, event), len(events) - 1)

    for flight in recording.flights:
        if flight.source in columns and flight.target in columns:
            sent = moment_of(flight.sent_event)
            arrived = [
                (moment_of(arrival.arrived_event), moment_of(arrival.handled_event))
                for arrival in flight.arrivals
            ]
            yield [columns[flight.source], columns[flight.target], flight.text, sent, arrived]


def _encode_operations(
    recording: Recording, operations: Iterable[ClientOperation]
) -> "Iterator[Json]":
    """Yield the clients' operations, as the page's JSON stores them.

    Each is [client, text, result, first moment, last moment, 1 if still pending].
    """
    times = [moment.time_us for moment in recording.moments]
    last_moment = len(times) - 1
    for operation in operations if times else ():
        ended_us = operation.given_up_us if operation.returned_us is None else operation.returned_us
        started = min(bisect_left(times, operation.invoked_us), last_moment)
        ended = last_moment if ended_us is None else max(bisect_right(times, ended_us) - 1, started)
        yield [
            operation.client,
            operation.text,
            operation.result,
            started,
            ended,
            int(ended_us is None),
        ]


SCRIPT_NAMES: Final = (  # concatenated into one scope; each uses the earlier ones
    "run",
    "colours",
    "state",
    "stage",
    "arrows",
    "clients",
    "overview",
    "log",
    "moment",
    "list",
    "moving",
    "beginning",
)
_RESOURCES: Final = files("leto_sim.reports.view")


def render_page(document: "Mapping[str, Json]") -> str:
    """Return a self-contained HTML page with the styles, the scripts and the document."""
    document_json = json.dumps(document, separators=(",", ":"), ensure_ascii=False)
    # Client bytes that are not UTF-8 appear as lone surrogates; write them as JSON escapes.
    document_json = document_json.encode("utf-8", "backslashreplace").decode()
    parts = {
        "@@STYLE@@": _read_resource("common.css") + _read_resource("page.css"),
        "@@PROGRAM@@": "\n".join(_read_resource("program", f"{part}.js") for part in SCRIPT_NAMES),
        # Escape `<`, so that no text in the run can close the script element.
        "@@RUN@@": document_json.replace("<", "\\u003c"),
    }
    page = _read_resource("page.html")
    for placeholder, part in parts.items():
        page = page.replace(placeholder, part)
    return page


def _read_resource(*path: str) -> str:
    return _RESOURCES.joinpath(*path).read_text(encoding="utf-8")
