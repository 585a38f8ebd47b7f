"""Count the bytecodes and Python function calls per simulated event, by component.

The runs are random scenarios of five nodes (node level) or three servers (server level), with all
online checks enabled. The counts do not depend on the machine's load, so a change of 1% is visible.
`benchmarks.speed.simulation` measures the effect on time.

Code written in C (the heap, dictionaries, digests, the garbage collector) is not counted.
"""

import sys
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from types import CodeType, FrameType
from typing import Protocol

import attrs

from benchmarks.support.report import parser, run, table
from leto_sim.levels import LEVELS, level_named

WITHIN_S = 900
NODES = {"node": 5, "server": 3}
EVENTS = 1_500
FIRST_SEED = 500_000
# Stripped from paths: the checkout may be named leto.
ROOT = str(Path(__file__).resolve().parents[2])
PARTS = {  # the first key that occurs in a file's path determines its component
    "leto/raft/": "the core",
    "leto/": "the server",
    "leto_sim/checkers/": "the checkers",
    "leto_sim/systems/servers/checks/": "the checkers",
    "leto_sim/systems/servers/observer": "the checkers",
    "leto_sim/systems/cores/clients": "clients",
    "leto_sim/systems/servers/clients/": "clients",
    "leto_sim/systems/servers/model/": "clients",
    "leto_sim/workloads": "clients",
    "leto_sim/runs/workload_clients": "clients",
    "leto_sim/systems/cores/network": "network",
    "leto_sim/systems/servers/network": "network",
    "leto_sim/world/randomness": "network",
    "leto_sim/systems/cores/process": "process",
    "leto_sim/systems/servers/process": "process",
    "leto_sim/systems/servers/cluster": "process",
    "leto_sim/reports/trace": "journal",
    "leto_sim/systems/servers/trace": "journal",
    "leto_sim/systems/cores/disk": "disk",
    "leto_sim/systems/servers/disk": "disk",
    "leto_sim/world/durable_log": "disk",
    "leto_sim/lincheck/": "lincheck",
    "generated methods leto.raft": "the core",
    "generated methods leto.": "the server",
}
REST = "the rest"


class _Tracer(Protocol):
    def __call__(self, frame: FrameType, what: str, _: object) -> "_Tracer": ...


@attrs.frozen(kw_only=True)
class Part:
    """The average cost per event of one component or function."""

    name: str
    bytecodes: float
    calls: float


@attrs.frozen(kw_only=True)
class Bytecodes:
    """The result of the benchmark."""

    events: int
    parts: tuple[Part, ...]
    dearest: tuple[Part, ...]
    violations: tuple[str, ...] = ()

    def lines(self) -> Sequence[str]:
        """Format a table of the components and a table of the most expensive functions."""
        bytecodes = sum(part.bytecodes for part in self.parts)
        calls = sum(part.calls for part in self.parts)
        total = Part(name="together", bytecodes=bytecodes, calls=calls)
        return [
            f"{self.events:,} events",
            "",
            *_table((*self.parts, total), bytecodes),
            "",
            *_table(self.dearest, bytecodes),
        ]


def _table(parts: Sequence[Part], total: float) -> Sequence[str]:
    rows = [
        (part.name, f"{part.bytecodes:,.1f}", f"{part.bytecodes / total:.1%}", f"{part.calls:.2f}")
        for part in parts
    ]
    return table(("per event", "bytecodes", "share", "calls"), rows)


def measure(level_name: str, seeds: int, functions: int) -> Bytecodes:
    """Trace `seeds` complete runs, and count their bytecodes and calls."""
    level = level_named(level_name)
    bytecodes, calls, events = Counter[CodeType](), Counter[CodeType](), 0

    def execute(frame: FrameType, what: str, _: object) -> _Tracer:
        bytecodes[frame.f_code] += what == "opcode"
        return execute

    def call(frame: FrameType, what: str, _: object) -> _Tracer:
        assert what == "call", what
        calls[frame.f_code] += 1
        frame.f_trace_lines, frame.f_trace_opcodes = False, True
        return execute

    for seed in range(FIRST_SEED, FIRST_SEED + seeds):
        course = level.create_run(level.draw(seed, nodes=NODES[level_name], events_max=EVENTS))
        sys.settrace(call)
        result = course.run()
        sys.settrace(None)
        events += result.events
    names = {code: _part_of(code) for code in bytecodes}
    return Bytecodes(
        events=events,
        parts=tuple(
            Part(
                name=name,
                bytecodes=sum(n for code, n in bytecodes.items() if names[code] == name) / events,
                calls=sum(n for code, n in calls.items() if names[code] == name) / events,
            )
            for name in (*dict.fromkeys(PARTS.values()), REST)
            if name in names.values()
        ),
        dearest=tuple(
            Part(name=code.co_qualname, bytecodes=n / events, calls=calls[code] / events)
            for code, n in bytecodes.most_common(functions)
        ),
    )


def _part_of(code: CodeType) -> str:
    file = code.co_filename.removeprefix(ROOT)
    found = (name for text, name in PARTS.items() if text in file)
    return next(found, REST)


def main(arguments: Sequence[str] | None = None) -> int:
    """Parse the flags and count."""
    flags = parser(__doc__)
    flags.add_argument("--level", choices=sorted(LEVELS), default="node")
    flags.add_argument("--seeds", type=int, default=8, help="number of runs (default: 8)")
    flags.add_argument("--functions", type=int, default=20, help="functions to list (default: 20)")
    given = flags.parse_args(arguments)
    return run(
        lambda: measure(given.level, given.seeds, given.functions),
        as_json=given.json,
        within_s=WITHIN_S,
    )


if __name__ == "__main__":
    sys.exit(main())
