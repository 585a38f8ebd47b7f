"""A recorded run as one compact JSON value, which the page draws.

Moments are columns (arrays of the same length); the rest refers to a moment by its position:

    run        seed, level, verdict and the like
    names      the machines, in the order of their lanes
    events     each moment's number, by which people know it
    times_us, lanes, texts    when, at which machine (-1: the world, -2: a client), what
    steps      [moment, [what the node did, ...]]
    standings  [moment, machine, up, paused, role, term, voted for, commit, applied,
               [log after, [[term, count], ...]], the same of the disk]
    messages   [source, target, text, sent at, [[reached it at, taken in at or -1], ...]]
    cuts       [moment, [[source, target], ...]], an end by its name if it has no lane
    resets     [moment, one, other], in the same way
    operations [client, text, result or null, first moment, last moment, 1 if still open then]
    witness    lines that show a violation, and the operations in them by position;
               writes, the ones that it is about: [moment, text]
"""

import json
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from importlib.resources import files
from typing import Final, cast

from leto_sim.lincheck.history import Json
from leto_sim.result import Evidence, RunResult
from leto_sim.run import Run
from leto_sim.text_report import ClientOperation
from leto_sim.view.recording import Recording

_WORLD_COLUMN: Final = -1
_CLIENT_COLUMN: Final = -2
_WORLD_EVENT_PREFIX: Final = "*"  # begins the trace of what no node was told


def build_document(
    recording: Recording, result: RunResult, current_run: Run, command: str = ""
) -> Mapping[str, Json]:
    """All that the page knows. `command` replays the run."""
    moments = recording.moments
    evidence = Evidence() if result.violation is None else result.violation.evidence
    machines = () if result.violation is None else current_run.describe_machines()
    asked = sorted(current_run.operations(), key=lambda one: one.position)
    names = list(dict.fromkeys(change.summary.name for change in recording.changes))
    numbers = {name: number for number, name in enumerate(names)}
    return {
        "run": {**cast("Mapping[str, Json]", result.as_json()), "command": command},
        "names": names,
        "events": [moment.event for moment in moments],
        "times_us": [moment.time_us for moment in moments],
        "lanes": [_column_of(moment.text, numbers) for moment in moments],
        "texts": [_strip_node_name(moment.text, names) for moment in moments],
        "steps": [
            [position, moment.steps] for position, moment in enumerate(moments) if moment.steps
        ],
        "standings": [
            [change.moment, numbers[change.summary.name], *change.summary[1:]]
            for change in recording.changes
        ],
        "messages": list(_encode_messages(recording, numbers)),
        "cuts": [
            [moment, [[numbers.get(end, end) for end in link] for link in links]]
            for moment, links in recording.cuts.items()
        ],
        "resets": [
            [min(moment, len(moments) - 1), *(numbers.get(end, end) for end in ends)]
            for moment, *ends in recording.resets
        ],
        "operations": list(_encode_operations(recording, asked)),
        "witness": {
            "lines": list(dict.fromkeys([*evidence.lines, *machines])),
            "operations": [
                place for place, one in enumerate(asked) if one.is_in_evidence(evidence)
            ],
            "writes": [
                [bisect_left(moments, line.event, key=lambda one: one.event), line.text]
                for line in evidence.events
            ],
        },
    }


def _column_of(text: str, numbers: Mapping[str, int]) -> int:
    first = text.partition(" ")[0]
    return _WORLD_COLUMN if first == _WORLD_EVENT_PREFIX else numbers.get(first, _CLIENT_COLUMN)


def _strip_node_name(text: str, names: Sequence[str]) -> str:
    """Without the machine's name, which the lane shows."""
    first, _, rest = text.partition(" ")
    return rest if first in names or first == _WORLD_EVENT_PREFIX else text


def _encode_messages(recording: Recording, numbers: Mapping[str, int]) -> Iterator[Json]:
    events = [moment.event for moment in recording.moments]

    def moment_of(event: int | None) -> int:
        return -1 if event is None else min(bisect_left(events, event), len(events) - 1)

    for passage in recording.flights:
        if passage.source in numbers and passage.target in numbers:
            sent = moment_of(passage.sent_event)
            arrived = [
                (moment_of(one.arrived_event), moment_of(one.handled_event))
                for one in passage.arrivals
            ]
            yield [numbers[passage.source], numbers[passage.target], passage.text, sent, arrived]


def _encode_operations(recording: Recording, asked: Iterable[ClientOperation]) -> Iterator[Json]:
    times = [moment.time_us for moment in recording.moments]
    last = len(times) - 1
    for one in asked if times else ():
        ended_us = one.given_up_us if one.returned_us is None else one.returned_us
        started = min(bisect_left(times, one.invoked_us), last)
        ended = last if ended_us is None else max(bisect_right(times, ended_us) - 1, started)
        yield [one.client, one.text, one.result, started, ended, int(ended_us is None)]


SCRIPT_NAMES: Final = (  # parts with one scope: each stands on those before it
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
_RESOURCES: Final = files("leto_sim.view")


def render_page(document: Mapping[str, Json]) -> str:
    data = json.dumps(document, separators=(",", ":"), ensure_ascii=False)
    # Bytes of clients that are not UTF-8 are lone surrogates here. JSON has escapes for these.
    data = data.encode("utf-8", "backslashreplace").decode()
    parts = {
        "@@STYLE@@": _read_resource("common.css") + _read_resource("page.css"),
        "@@PROGRAM@@": "\n".join(_read_resource("program", f"{part}.js") for part in SCRIPT_NAMES),
        # No text of a run may end the element that it stands in.
        "@@RUN@@": data.replace("<", "\\u003c"),
    }
    page = _read_resource("page.html")
    for mark, part in parts.items():
        page = page.replace(mark, part)
    return page


def _read_resource(*path: str) -> str:
    return _RESOURCES.joinpath(*path).read_text(encoding="utf-8")
