"""One sequence of commands, applied, snapshotted and restored in every way a cluster could.

Without a cluster this is quick, and gives the shortest list of commands, in whose length it is
quadratic.
"""

import gc
import random
import sys
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path
from types import FrameType
from typing import Final, TypeVar

import attrs

from leto.machine import StateMachine
from leto_sim.checkers.state_machine import format_bytes

DETERMINISTIC = "the same commands lead to the same results and content"
RESTORE_ROUND_TRIPS = "restore() brings back what snapshot() gave, and nothing else"
PURE = "apply() depends on the commands alone"
WELL_BEHAVED = "the machine returns bytes, and raises nothing"
_LISTED_COMMANDS_MAX = 12
_PURE_TIME_FUNCTIONS: Final = frozenset(
    {"asctime", "mktime", "strftime", "struct_time"}
)  # of `time`
_CLOCK_METHODS: Final = frozenset(
    {"datetime.now", "datetime.utcnow", "date.today", "datetime.today"}
)
_SHARED_GENERATOR: object = getattr(random, "_inst")  # noqa: B009 - what random.random() draws from

Factory = Callable[[], StateMachine]
ResultT = TypeVar("ResultT")


@attrs.frozen(kw_only=True)
class Finding:
    rule: str
    what: str  # one sentence
    commands: tuple[bytes, ...]  # up to the one that shows it
    restored_after: int | None = None  # so many commands; None if nothing was restored
    sides: tuple[tuple[str, bytes], ...] = ()  # which machine, and what it returned or held
    used_by: tuple[bytes, ...] = ()  # what the machine that was restored had applied before

    @property
    def size(self) -> tuple[int, int, int]:
        commands = self.commands + self.used_by
        return len(commands), sum(map(len, commands)), len(self.used_by)

    def render(self, name: str) -> str:
        lines = [f"{name}: {self.what}", f"  broken: {self.rule}", ""]
        first = max(0, len(self.commands) - _LISTED_COMMANDS_MAX)
        if first:
            lines.append(f"       ({first} commands before)")
        for number, command in enumerate((b"", *self.commands)):
            if number > first:
                lines.append(f"  {number:>3}  {format_bytes(command)}")
            if number == self.restored_after:
                lines.append("       -- snapshot, and restore elsewhere --")
        if self.used_by:
            before = ", ".join(
                format_bytes(command) for command in self.used_by[-_LISTED_COMMANDS_MAX:]
            )
            lines.append(f"\n  before it was restored, the used machine had applied {before}")
        if self.sides:
            width = max(len(who) for who, _ in self.sides) + 2
            contents = [content for _, content in self.sides]
            lines.append("")
            for (who, content), other in zip(self.sides, reversed(contents), strict=True):
                lines.append(f"  {who:<{width}}{format_bytes(content, other)}")
        return "\n".join(lines)


@attrs.frozen
class Step:
    """What a machine returned for a command, and what it held then."""

    result: bytes
    content: bytes


class RuleBroken(Exception):
    def __init__(self, finding: Finding) -> None:
        super().__init__(finding.what)
        self.finding = finding


def compare_steps(
    commands: Sequence[bytes],
    expected: Sequence[Step],
    steps: Iterable[Step],
    who: str,
    *,
    restored_after: int | None = None,
    where: str = "",
) -> None:
    """Raises `RuleBroken` if another machine does not do the same, from its first step on."""
    first = restored_after or 0
    for number, (ours, theirs) in enumerate(zip(expected[first:], steps, strict=True), first):
        if number > first and theirs.result != ours.result:
            what, sides = "returns another result", (ours.result, theirs.result)
        elif theirs.content != ours.content:
            what, sides = "leads to another content", (ours.content, theirs.content)
        else:
            continue
        begins = "making a machine" if restored_after is None else "restore()"
        finding = Finding(
            rule=DETERMINISTIC if restored_after is None else RESTORE_ROUND_TRIPS,
            what=f"{begins if number == first else f'command {number}'} {what}{where}",
            commands=tuple(commands[:number]),
            restored_after=restored_after,
            sides=(("the machine", sides[0]), (who, sides[1])),
        )
        raise RuleBroken(finding)


@attrs.frozen
class Trial:
    """A list of commands, tried on machines of one kind. Raises `RuleBroken` if something is wrong."""

    _machine: Factory
    _commands: tuple[bytes, ...] = attrs.field(converter=tuple[bytes, ...])
    _watches_calls: bool = attrs.field(default=True, kw_only=True)

    def run(self) -> Sequence[Step]:
        """Tries everything; returns what an honest machine does."""
        machine = self._machine()
        expected: list[Step] = []
        for number, step in enumerate(self.steps(machine)):
            expected.append(step)
            if (again := self._snapshot(machine, number)) != step.content:
                sides = (("once", step.content), ("again", again))
                what = "two snapshots at the same place differ"
                raise self._make_error(DETERMINISTIC, what, number, sides)
        # To watch calls takes the most time, and once is enough.
        Trial(self._machine, self._commands, watches_calls=False).compare_with(expected)
        return expected

    def compare_with(self, expected: Sequence[Step]) -> None:
        """Raises `RuleBroken` unless other machines do the same, restored at any point or not."""
        compare_steps(self._commands, expected, self.steps(self._machine()), "another machine")
        for after in range(len(expected)):
            self._check_after_restore(expected, self._machine(), after, "a new machine")
        used = self._machine()
        deque(self.steps(used), maxlen=0)
        try:
            for after in range(len(expected)):
                self._check_after_restore(expected, used, after, "a used machine")
        except RuleBroken as broken:
            raise RuleBroken(attrs.evolve(broken.finding, used_by=self._commands)) from broken

    def steps(self, machine: StateMachine, after: int = 0) -> Iterator[Step]:
        """What it holds after so many commands, and what each of the others does to it."""
        yield Step(b"", self._snapshot(machine, after))
        for number, command in enumerate(self._commands[after:], after + 1):
            apply = partial(
                self._call_for_bytes, "apply()", number, partial(machine.apply, command)
            )
            result, call = (
                call_detecting_impurity(apply) if self._watches_calls else (apply(), None)
            )
            if call is not None:
                raise self._make_error(PURE, f"apply() calls {call}", number)
            yield Step(result, self._snapshot(machine, number))

    def _check_after_restore(
        self, expected: Sequence[Step], machine: StateMachine, after: int, who: str
    ) -> None:
        content = expected[after].content
        self._call_checked(f"restore({content!r})", after, partial(machine.restore, content))
        steps = self.steps(machine, after)
        compare_steps(self._commands, expected, steps, f"{who}, restored", restored_after=after)

    def _snapshot(self, machine: StateMachine, number: int) -> bytes:
        return self._call_for_bytes("snapshot()", number, machine.snapshot)

    def _call_for_bytes(self, call: str, number: int, perform: Callable[[], object]) -> bytes:
        """A bytearray or a view would change when later commands are applied."""
        value = self._call_checked(call, number, perform)
        if not isinstance(value, bytes):
            what = f"{call} returns a {type(value).__name__}, not bytes"
            raise self._make_error(WELL_BEHAVED, what, number)
        return value

    def _call_checked(self, call: str, number: int, perform: Callable[[], object]) -> object:
        try:
            return perform()
        except Exception as mistake:
            what = f"{call} raises {type(mistake).__name__}: {mistake}"
            raise self._make_error(WELL_BEHAVED, what, number) from mistake

    def _make_error(
        self, rule: str, what: str, number: int, sides: Iterable[tuple[str, bytes]] = ()
    ) -> RuleBroken:
        commands = self._commands[:number]
        return RuleBroken(Finding(rule=rule, what=what, commands=commands, sides=tuple(sides)))


def call_detecting_impurity(perform: Callable[[], ResultT]) -> tuple[ResultT, str | None]:
    """Performs, and tells the first forbidden call in it; not while a profiler runs."""
    if sys.getprofile() is not None:
        return perform(), None
    found: list[str] = []

    def look(frame: FrameType, event: str, called: object) -> None:
        if event == "c_call" and not found and (name := _impure_call_name(called)):
            found.append(f"{name} ({Path(frame.f_code.co_filename).name}:{frame.f_lineno})")

    collects = gc.isenabled()
    gc.disable()  # what others do when it collects is not the machine's doing
    sys.setprofile(look)
    try:
        result = perform()
    finally:
        sys.setprofile(None)
        if collects:
            gc.enable()
    return result, found[0] if found else None


def _impure_call_name(called: object) -> str | None:
    """The name of what was called, if it depends on more than its arguments."""
    name = getattr(called, "__name__", "")
    module = getattr(called, "__module__", None)
    if module == "time" and name not in _PURE_TIME_FUNCTIONS:
        return f"time.{name}"
    if module in {"posix", "nt"} and name == "urandom":
        return "os.urandom"
    qualified = getattr(called, "__qualname__", "")
    if qualified in _CLOCK_METHODS:
        return str(qualified)
    is_shared = getattr(called, "__self__", None) is _SHARED_GENERATOR
    return "the module random" if is_shared else None
