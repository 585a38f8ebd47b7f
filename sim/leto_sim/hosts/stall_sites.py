"""The choice of the source lines, or *sites*, at which the threads of a run may stall.

The seed selects lines by a hash of their names, not by counting steps. A warm cache or a lazy
import therefore does not move the other stalls, and shrinking can drop one line at a time.

A point *within* a line, such as a system call or a function of the standard library, belongs to the
line of the program that has led to it.
"""

import dis
import sys
from functools import lru_cache
from hashlib import blake2b
from types import CodeType, FrameType
from typing import Final, NamedTuple

import attrs

from leto_sim.hosts.frames import is_installed, module_of, package_of
from leto_sim.hosts.points import Point
from leto_sim.hosts.threads import PointKind, current_thread
from leto_sim.hosts.tracing import LineTracer, Selected, find_updates

ADAPTERS: Final = "leto_adapters"
# Once a thread has executed a line this often, only a sample of its further visits are points.
_HOT_COUNT: Final = 100
_HOT_SAMPLE_INTERVAL: Final = 7
_NEVER_STALLING: Final = frozenset(
    {"", "_pytest", "attr", "hypothesis", "leto", "leto_sim", "pluggy"}
)
# The modules of the standard library that work on their caller's data.
_DATA_MODULES: Final = frozenset(
    {
        *(
            "_collections_abc",
            "_weakrefset",
            "collections",
            "collections.abc",
            "configparser",
            "copy",
        ),
        *("csv", "dataclasses", "dbm.dumb", "heapq", "http.cookiejar", "json.encoder", "pprint"),
        *("sched", "shelve", "statistics", "weakref"),
    }
)
# Those whose calls depend on what an earlier run has cached, or that keep state in C meanwhile.
_UNREPEATABLE_PACKAGES: Final = frozenset(
    {
        *("_strptime", "abc", "encodings", "enum", "functools", "gettext", "importlib", "inspect"),
        *("linecache", "logging", "mimetypes", "platform", "re", "ssl", "sysconfig", "typing"),
        *("warnings", "zoneinfo"),
    }
)


_WRITING_INSTRUCTIONS: Final = frozenset(
    f"{verb}_{target}"
    for verb in ("DELETE", "STORE")
    for target in ("ATTR", "DEREF", "GLOBAL", "SLICE", "SUBSCR")
)
# Those of the standard library's containers, queues, events and files.
_WRITING_METHODS: Final = frozenset(
    {
        *("add", "append", "appendleft", "clear", "close", "discard", "extend", "insert", "pop"),
        *(
            "popitem",
            "popleft",
            "put",
            "put_nowait",
            "remove",
            "set",
            "setdefault",
            "sort",
            "update",
        ),
        "write",
    }
)


class Site(NamedTuple):
    """A line at which a thread is about to stall.

    Attributes:
        name: The line, as `module:number`.
        frame: The frame that executes it; None for a step of an event loop.
        is_installed: Whether it belongs to an installed package.
    """

    name: str
    frame: FrameType | None = None
    is_installed: bool = False

    @property
    def is_write(self) -> bool:
        """Whether it is a line of the user's that seems to change something other than a local."""
        if self.frame is None or self.is_installed:  # disassembling a framework would take long
            return False
        return self.frame.f_lineno in _find_writing_lines(self.frame.f_code)


@attrs.define(kw_only=True, eq=False)
class Sites:
    """The sites of one run.

    Attributes:
        allowed: The sites that shrinking has left; None for all.
        line_share: The share of the user's lines before which threads may stall.
        installed_line_share: The same for installed packages; None to skip all their points.
        share_within_lines: The share of the points within lines.
        includes_adapters: Whether Leto's adapters have sites.
    """

    seed: int
    allowed: frozenset[str] | None
    line_share: float
    installed_line_share: float | None
    share_within_lines: float
    includes_adapters: bool
    _installed_modules: dict[str, bool] = attrs.Factory(dict)
    _line_counts: dict[tuple[object, ...], int] = attrs.Factory(dict)

    def new_tracer(self) -> LineTracer:
        """Return a tracer that reports the chosen lines as points."""
        return LineTracer(self._select_lines, self._reach_line, _reach_update)

    def draw(self, key: str) -> float:
        """Return a number from 0 to 1 that depends only on the seed and `key`."""
        digest = blake2b(f"{self.seed} {key}".encode(), digest_size=4).digest()
        return int.from_bytes(digest) / 2**32

    def is_allowed(self, site: str) -> bool:
        return self.allowed is None or site in self.allowed

    def find(self, point: Point) -> Site | None:
        """Return the site to which a point belongs, or None if no thread stalls there."""
        frame = self._program_frame(point) if point.name else point.frame
        if frame is None:
            return None
        site = Site(f"{module_of(frame)}:{frame.f_lineno}", frame, self._is_installed(frame))
        is_skipped = site.is_installed and self.installed_line_share is None
        return site if self.is_allowed(site.name) and not is_skipped else None

    def is_chosen_within(self, site: Site, point: Point) -> bool:
        return self.draw(f"{site.name}{point.name}") < self.share_within_lines

    def _is_installed(self, frame: FrameType) -> bool:
        module = module_of(frame)
        if module not in self._installed_modules:
            # A seed must name the same run whether Leto itself is installed or checked out.
            self._installed_modules[module] = package_of(frame) == ADAPTERS or is_installed(
                frame.f_globals.get("__file__") or ""
            )
        return self._installed_modules[module]

    def _is_excluded(self, package: str) -> bool:
        return package in _NEVER_STALLING or (package == ADAPTERS and not self.includes_adapters)

    def _select_lines(self, frame: FrameType) -> Selected | None:
        """Choose the lines of a frame's code at which threads may stall; see `LineTracer`."""
        code, module, package = frame.f_code, frame.f_globals.get("__name__"), package_of(frame)
        if module in _DATA_MODULES and self.share_within_lines == 1:
            # These modules rely on where CPython switches threads, which is not at each line.
            lines = (line for _, line in dis.findlinestarts(code) if line)
            start = next((n for n in lines if n != code.co_firstlineno), code.co_firstlineno)
            return Selected([start], find_updates(code))
        if self._is_excluded(package) or package in sys.stdlib_module_names:
            return None
        share = self.installed_line_share if self._is_installed(frame) else self.line_share
        if share is None:
            return None
        if code.co_filename.startswith("<"):
            return Selected()
        chosen = {
            line
            for line in {line for _, _, line in code.co_lines() if line}
            if self.is_allowed(site := f"{module}:{line}") and self.draw(site) < share
        }
        return Selected(chosen, find_updates(code) if self.share_within_lines else ())

    def _reach_line(self, frame: FrameType) -> None:
        if (thread := current_thread()) is None or thread.import_depth:
            return
        module = frame.f_globals.get("__name__")
        if module in _DATA_MODULES:
            thread.process.reach(PointKind.CODE, frame.f_code.co_qualname, frame)
            return
        line = thread.process.pid, thread.number, module, frame.f_lineno
        count = self._line_counts[line] = self._line_counts.get(line, 0) + 1
        if count <= _HOT_COUNT or count % _HOT_SAMPLE_INTERVAL == self.seed % _HOT_SAMPLE_INTERVAL:
            thread.process.reach(PointKind.CODE, "", frame)

    def _program_frame(self, point: Point) -> FrameType | None:
        """Return the frame within whose line a point lies, or None if no thread stalls there."""
        for frame in point.callers():
            package = package_of(frame)
            if package in _UNREPEATABLE_PACKAGES or self._is_excluded(package):
                return None
            if package not in sys.stdlib_module_names:
                return frame
        return None


@lru_cache(maxsize=8_192)
def _find_writing_lines(code: CodeType) -> frozenset[int | None]:
    def writes(instruction: dis.Instruction) -> bool:
        if instruction.opname in {"LOAD_ATTR", "LOAD_METHOD"}:
            return instruction.argval in _WRITING_METHODS
        return instruction.opname in _WRITING_INSTRUCTIONS

    found = filter(writes, dis.get_instructions(code))
    return frozenset(one.positions.lineno for one in found if one.positions)


def _reach_update(frame: FrameType) -> None:
    if thread := current_thread():
        thread.process.reach(PointKind.CODE, f"an assignment in {frame.f_code.co_qualname}", frame)
