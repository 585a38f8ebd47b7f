"""What is told of a test that failed: what had struck, and what the programs asked and heard."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from leto_sim.programs.calls import Call, CallTracker
from leto_sim.programs.real_world import RealWorld
from leto_sim.pytest_plugin import FOLDER, file_name, write_artifact

if TYPE_CHECKING:
    import pytest

    from leto.raft.types import Micros
    from leto_sim.programs.simulated_world import World

_ROWS_MAX: Final = 18
_ROWS_BEFORE: Final = 5  # what struck first
_COLUMNS: Final = 110
_REQUEST_COLUMNS: Final = 50
_IMMEDIATE_US: Final = 10_000


def add_failure_note(
    error: BaseException,
    world: "World | RealWorld",
    headline: str,
    request: "pytest.FixtureRequest | None",
    number: int,
) -> None:
    """Adds to the error, which shows it wherever it is shown. `number` is what repeats the run."""
    lines = [headline, "", *format_call_table(world.calls)]
    if request is not None:
        node = request.node.nodeid.partition("[")[0]
        lines += ["", f'again       pytest "{node}" --leto-seeds {number}..{number}']
        if not isinstance(world, RealWorld) and world.is_recorded:
            page = request.config.rootpath / FOLDER / f"{file_name(request.node.nodeid)}.html"
            lines += [
                f"view        {write_artifact(page, world.servers.page(headline, world.calls.all))}"
            ]
    error.add_note("\n".join(lines))


def _has_waited(call: Call, calls: CallTracker) -> bool:
    """Whether the request needs a line of its own, before that of its reply."""
    assert call.ended_us is not None, "it has ended"
    others = {other.program for other in calls.all} - {call.program}
    return call.ended_us - call.sent_us > _IMMEDIATE_US or any(
        call.sent_us <= time_us < call.ended_us and who not in others
        for time_us, who, _ in calls.events
    )


def format_call_table(calls: CallTracker) -> Iterator[str]:
    """In the order of time, at most a screen; what a program asks again, and hears again, is left out."""
    rows: list[tuple[Micros, int, str, str]] = []
    told: dict[tuple[str, str], str] = {}
    for call in calls.all:
        key, outcome = (call.program, call.name), call.outcome
        if told.get(key) != outcome:
            text = call.text if len(call.text) <= _REQUEST_COLUMNS else call.name
            text = text if len(text) <= _REQUEST_COLUMNS else f"{text[: _REQUEST_COLUMNS - 1]}…"
            if call.ended_us is None:
                rows.append((call.sent_us, 1, call.program, f"{text}  →  {outcome}"))
            else:
                if _has_waited(call, calls):
                    rows.append((call.sent_us, 1, call.program, f"{text}  →  …"))
                rows.append((call.ended_us, 1, call.program, f"{text}  →  {outcome}"))
        told[key] = outcome
    rows += [
        (time_us, 0 if what == "starts" else 2, who, what) for time_us, who, what in calls.events
    ]
    rows.sort(key=lambda row: row[:2])
    struck = sum(calls.first_fault_us is None or row[0] < calls.first_fault_us for row in rows)
    first = max(0, min(struck - _ROWS_BEFORE, len(rows) - _ROWS_MAX))
    shown = rows[first : first + _ROWS_MAX]
    width = max((len(who) for _, _, who, _ in shown), default=0)
    if first:
        yield f"{'…':>10}  ({first} lines before)"
    for time_us, _, who, what in shown:
        line = f"{time_us / 1e6:>10.4f}  {who:<{width}}  {what}"
        yield line if len(line) <= _COLUMNS else f"{line[: _COLUMNS - 1]}…"
    if left := len(rows) - first - len(shown):
        yield f"{'…':>10}  ({left} lines behind)"
