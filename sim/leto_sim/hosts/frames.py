"""Stack frames in reports: which code is calling, and how to show a line of it."""

import linecache
import os
import site
import sys
import sysconfig
from collections.abc import Callable, Iterable
from types import CodeType, FrameType
from typing import Final, NamedTuple

_INTERNAL_PACKAGES: Final = sys.stdlib_module_names | {"leto_sim"}
_PATHS: Final = sysconfig.get_paths()
_LIBRARY_PATHS: Final = tuple(  # a virtual environment may be inside the user's project
    {_PATHS[name] for name in ("stdlib", "platstdlib", "purelib", "platlib")}
    | {site.getusersitepackages()}
)
_SITE_DIRECTORIES: Final = {"dist-packages", "site-packages"}
_FRAMES_MAX: Final = 3


def module_of(frame: FrameType) -> str:
    """Return the name of the module whose code runs in `frame`."""
    return frame.f_globals.get("__name__") or ""


def package_of(frame: FrameType) -> str:
    """Return the top-level package, or the module, whose code runs in `frame`."""
    name: str = frame.f_globals.get("__name__") or ""
    return name.partition(".")[0]


def is_internal(frame: FrameType) -> bool:
    """Return whether `frame` belongs to the simulator or to the standard library."""
    return package_of(frame) in _INTERNAL_PACKAGES


def is_installed(path: str) -> bool:
    """Return whether a file belongs to the standard library or to an installed package."""
    return path.startswith(_LIBRARY_PATHS) or not _SITE_DIRECTORIES.isdisjoint(path.split("/"))


def system_caller() -> FrameType:
    """Return the frame that has made the current system call, above the simulator's frames."""
    frame = sys._getframe(1)  # noqa: SLF001 - documented
    while package_of(frame) == "leto_sim" and frame.f_back is not None:
        frame = frame.f_back
    return frame


def program_frame(innermost: FrameType) -> FrameType:
    """Return the innermost frame of a program or package in a stack, or else `innermost`."""
    frame: FrameType | None = innermost
    while frame is not None and is_internal(frame):
        frame = frame.f_back
    return frame or innermost


def line_of(frame: FrameType) -> int:
    """Return a frame's current line, or the previous one at an instruction that has none."""
    if frame.f_lineno:
        return frame.f_lineno
    earlier = [
        line for start, _, line in frame.f_code.co_lines() if line and start <= frame.f_lasti
    ]
    return earlier[-1] if earlier else frame.f_code.co_firstlineno


class SourceLine(NamedTuple):
    """A line of some code, which keeps no frame alive."""

    code: CodeType
    number: int

    @classmethod
    def of(cls, frame: FrameType) -> SourceLine:
        return cls(frame.f_code, line_of(frame))

    @property
    def location(self) -> str:
        return f"{os.path.basename(self.code.co_filename)}:{self.number}"  # noqa: PTH119 - faster

    def __str__(self) -> str:
        text = linecache.getline(self.code.co_filename, self.number).strip()
        return f"{self.location} in {self.code.co_name}{': ' * bool(text)}{text}"


def describe_location(frame: FrameType) -> str:
    """Return the file and line of a frame, such as `store.py:12`."""
    return SourceLine.of(frame).location


def describe_line(frame: FrameType) -> str:
    """Return the location, the function and the source text of a frame's current line."""
    return str(SourceLine.of(frame))


def describe_stack(stack: Iterable[FrameType], is_users: Callable[[FrameType], bool]) -> list[str]:
    """Describe the innermost frames of a stack, preferably outside the standard library."""
    frames = [frame for frame in stack if package_of(frame) not in {"leto_sim", "threading"}]
    own = [frame for frame in frames if not is_internal(frame)]
    shown = (own or frames)[:_FRAMES_MAX]
    if not any(map(is_users, shown)):  # they are deep inside a library
        shown += list(filter(is_users, own))[:1]
    lines = list(map(describe_line, shown))
    if own and is_internal(frames[0]):
        lines.append(f"(inside the standard library, at {describe_location(frames[0])})")
    return lines
