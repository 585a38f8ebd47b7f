"""Delays of threads: a thread *stalls* at a point, and the others run meanwhile.

The seed selects source lines by a hash of their names, not by counting steps. A warm cache or a
lazy import therefore does not move the other stalls, and shrinking can drop one line at a time.
Priorities among the ready threads, as in PCT, would find less: computing takes no simulated time,
so the other thread is usually still asleep when a race becomes possible.

A point *within* a line, such as a system call or a function of the standard library, belongs to the
line of the program that has led to it.

1. Without long delays, only processes stall that start a thread, or share their host.
2. No thread stalls during an import, which happens only once in each real Python process.
3. A long stall lasts until just after a timer that is pending, so it fits any program's timeouts.
"""

import dis
import sys
from collections import Counter
from collections.abc import Callable, Iterable
from functools import cache
from hashlib import blake2b
from types import FrameType
from typing import Final

import attrs

from leto.raft.types import Micros
from leto_sim.hosts.current import outside
from leto_sim.hosts.frames import describe_line, package_of
from leto_sim.hosts.points import Point
from leto_sim.hosts.threads import (
    BaseProcess,
    PointKind,
    SimulatedThread,
    WaitQueue,
    current_thread,
    wake_all,
)
from leto_sim.hosts.tracing import TRACING, LineTracer, Selected, find_updates
from leto_sim.world.randomness import stream
from leto_sim.world.time import MS

_LINE_SHARES: Final = (0, 0, 1 / 16, 1 / 4, 1 / 2, 1)
_SHORTEST_US: Final = 50
_SHARES_WITHIN_LINES: Final = (0, 1 / 2, 1)
# After this many points within lines, a process looks at them only in a sample of its time slices.
_POINTS_WITHIN_LINES: Final = 100
_SAMPLE_INTERVAL: Final = 31
_LONG_STALL_SHARES: Final = (0, 1 / 8, 1 / 2)
_LONG_STALLS_MAX: Final = 3  # of a process
_LATENESS_MAX_US: Final = 20 * MS  # a loop is often this late, without using up its long stalls
_LATENESS_PROBABILITY: Final = 0.25
_PAST_TIMER_US: Final = 500  # enough for the timer's thread to run
_EVENT_LOOP: Final = "event-loop"  # the site of its steps
_NEVER_STALLING: Final = frozenset(
    {"", "_pytest", "attr", "hypothesis", "leto", "leto_sim", "pluggy"}
)
_ADAPTERS: Final = "leto_adapters"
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


@attrs.frozen
class _Lengths:
    """The limits of stalls.

    Attributes:
        longest_us: The seed chooses one of these as the length of the longest stall.
        burst_us: How long a process can stall in quick succession.
        time_share: The share of its time for which a process can stall in the long run.
    """

    longest_us: tuple[Micros, ...]
    burst_us: Micros
    time_share: float


_SHORT: Final = _Lengths((MS // 5, MS, 5 * MS), 30 * MS, 0.02)
_LONG: Final = _Lengths((MS, 20 * MS, 200 * MS), 300 * MS, 0.1)


@attrs.frozen
class Stall:
    """A stall that has happened.

    Attributes:
        site: The line, as `module:number`.
        time_slice: The process's ID, the thread's number, and the number of its time slice.
    """

    site: str
    time_slice: tuple[int, int, int]
    duration_us: Micros


@attrs.frozen
class StallPlan:
    """Where the threads of a run may stall, and how.

    The last two fields give two ways to repeat a run with its delays, but without preemption. If it
    then fails as before, the cause is a missed deadline, and not a race.

    Attributes:
        sites: The lines at which threads may stall, as `module:number`; None for all.
        pauses_process: Whether the other threads of the host wait too during each stall.
        delays: Stalls of an earlier run, which now delay the start of their time slices.
    """

    sites: frozenset[str] | None = None
    pauses_process: bool = False
    delays: tuple[Stall, ...] = ()


@attrs.define
class _Budget:
    """The state of a process that can stall.

    Attributes:
        recharged_at_us: When it has its full budget of short stalls again.
    """

    process: BaseProcess
    has_threads: bool = False
    shares_host: bool = False
    recharged_at_us: float = 0
    long_stalls: int = 0
    points_within_lines: int = 0


class Stalls:
    """The stalls of one run.

    Args:
        seed: The seed of the run.
        plan: The part of the seed's stalls that may happen.
        is_requested: Whether the test has asked for stalls. They are then longer, and also happen
            in the test's own threads and in Leto's adapters.
        long_delay_max_us: The longest timer that a stall may outlast; 0 without long delays.
        record: Called with a host's name and the description of a stall.

    Attributes:
        history: The stalls so far.
        source_lines: The location and text of each site at which a thread has stalled.
        is_healed: Whether the test has healed its faults, which also ends the long stalls.
        has_exempt_threads: Whether the test has started threads, which do not stall.
    """

    def __init__(
        self,
        seed: int,
        plan: StallPlan,
        *,
        is_requested: bool,
        long_delay_max_us: Micros,
        record: Callable[[str, str], None],
    ) -> None:
        self.history: list[Stall] = []
        self.source_lines: dict[str, str] = {}
        self.is_healed = self.has_exempt_threads = False
        self.has_long_delays, self._long_delay_max_us = bool(long_delay_max_us), long_delay_max_us
        self.tracer = LineTracer(self._select_lines, _reach_line, _reach_update)
        self._seed, self._plan, self._record = seed, plan, record
        self._is_requested = is_requested
        self._excluded = _NEVER_STALLING if is_requested else _NEVER_STALLING | {_ADAPTERS}
        self._lengths = _LONG if is_requested else _SHORT
        rng, is_enabled = stream(seed, "stalls"), plan.sites != frozenset()
        self._line_share = rng.choice(_LINE_SHARES) * is_enabled
        self._longest_us = rng.choice(self._lengths.longest_us)
        self._share_within_lines = rng.choice(_SHARES_WITHIN_LINES) * is_enabled
        self._long_share = rng.choice(_LONG_STALL_SHARES) * (is_enabled and self.has_long_delays)
        self._visits = Counter[tuple[int, str]]()  # by process and point
        self._is_chosen_within = cache(self._choose_within)
        self._long_stalled: WaitQueue = []
        self._budgets: dict[int, _Budget] = {}  # by process

    def delays_of(self, pid: int) -> dict[tuple[int, int], Micros]:
        """Return the planned delays of a process, by the numbers of thread and time slice."""
        delays_us = Counter[tuple[int, int]]()
        for stall in self._plan.delays:
            if stall.time_slice[0] == pid:
                delays_us[stall.time_slice[1:]] += stall.duration_us
        return delays_us

    def heal(self) -> None:
        """End the long stalls, and begin no more."""
        self.is_healed = True
        wake_all(self._long_stalled)

    # --- Which processes and lines are watched ---

    def on_program_started(self, process: BaseProcess) -> None:
        if self.has_long_delays:
            self._budgets[process.pid] = _Budget(process, long_stalls=_LONG_STALLS_MAX)

    def on_host_shared(self, process: BaseProcess) -> None:
        """Let a process stall at its system calls, because another one uses the same files."""
        self._budgets.setdefault(process.pid, _Budget(process)).shares_host = True

    def on_second_thread(self, process: BaseProcess, starter: FrameType, *, is_test: bool) -> None:
        """Let a process stall from now on, because the code in `starter` starts a thread."""
        if self._is_requested or not (is_test or package_of(starter) == _ADAPTERS):
            self._budgets.setdefault(process.pid, _Budget(process)).has_threads = True
            self.watch_current_thread(process)
        elif package_of(starter) != _ADAPTERS:
            self.has_exempt_threads = True

    def watch_current_thread(self, process: BaseProcess) -> None:
        """Observe the lines that the calling thread executes, if its process can stall there."""
        budget = self._budgets.get(process.pid)
        if self._line_share and budget is not None and budget.has_threads:
            with TRACING:
                self.tracer.watch_current_thread()

    def is_watching(self, thread: SimulatedThread, kind: PointKind, name: str) -> bool:
        """Return whether a thread may stall at a point. This is quick, unlike `on_point`."""
        budget = self._budgets.get(thread.process.pid)
        if budget is None or thread.import_depth:
            return False
        if not name:
            return budget.has_threads
        if kind is PointKind.STEP:
            return self._long_share > 0
        return self._share_within_lines > 0 and (
            kind is PointKind.STATEMENT  # a start-up alone can have hundreds
            or budget.points_within_lines < _POINTS_WITHIN_LINES
            or thread.slice_count % _SAMPLE_INTERVAL == 1
        )

    def _select_lines(self, frame: FrameType) -> Selected | None:
        """Choose the lines of a frame's code at which threads may stall; see `LineTracer`."""
        code, module, package = frame.f_code, frame.f_globals.get("__name__"), package_of(frame)
        if module in _DATA_MODULES and self._share_within_lines == 1:
            # These modules rely on where CPython switches threads, which is not at each line.
            lines = (line for _, line in dis.findlinestarts(code) if line)
            start = next((n for n in lines if n != code.co_firstlineno), code.co_firstlineno)
            return Selected([start], find_updates(code))
        if package in self._excluded or package in sys.stdlib_module_names:
            return None
        if code.co_filename.startswith("<"):
            return Selected()
        chosen = {
            line
            for line in {line for _, _, line in code.co_lines() if line}
            if self._is_allowed(site := f"{module}:{line}") and self._draw(site) < self._line_share
        }
        return Selected(chosen, find_updates(code) if self._share_within_lines else ())

    def _is_allowed(self, site: str) -> bool:
        return self._plan.sites is None or site in self._plan.sites

    def _draw(self, key: str) -> float:
        """Return a number from 0 to 1 that depends only on the seed and `key`."""
        digest = blake2b(f"{self._seed} {key}".encode(), digest_size=4).digest()
        return int.from_bytes(digest) / 2**32

    # --- Choosing stalls ---

    def on_point(self, point: Point) -> None:
        """Stall at a point that it `is_watching`, if the seed chooses it."""
        budget = self._budgets[point.thread.process.pid]
        if point.kind is PointKind.STEP:
            if self._is_allowed(_EVENT_LOOP):
                self._visit(budget, point, _EVENT_LOOP, None)
        elif not point.name:
            self._visit(budget, point, _site_of(point.frame), point.frame)
        elif frame := self._program_frame(point):
            budget.points_within_lines += point.kind is not PointKind.STATEMENT
            site = _site_of(frame)
            if self._is_chosen_within(site, point.name):
                self._visit(budget, point, site, frame)

    def _choose_within(self, site: str, name: str) -> bool:
        return self._is_allowed(site) and self._draw(f"{site}{name}") < self._share_within_lines

    def _program_frame(self, point: Point) -> FrameType | None:
        """Return the frame within whose line a point lies, or None if no thread stalls there."""
        for frame in point.callers():
            package = package_of(frame)
            if package in _UNREPEATABLE_PACKAGES or package in self._excluded:
                return None
            if package not in sys.stdlib_module_names:
                return frame
        return None

    def _visit(self, budget: _Budget, point: Point, site: str, frame: FrameType | None) -> None:
        """Stall at the nth visit with a probability of 2/(n+2), so that hot loops cost little."""
        pid, name = budget.process.pid, f"{site}{point.name}"
        visit = self._visits[pid, name] = self._visits[pid, name] + 1
        key, duration_us = f"{name} {pid} {visit}", 0
        draw = self._draw(key) * (visit + 2) / 2
        if draw < 1:
            duration_us = self._long_stall_us(budget, key)
            if not duration_us and frame is not None and (budget.has_threads or budget.shares_host):
                short_us = int(_SHORTEST_US * (self._longest_us / _SHORTEST_US) ** draw)
                duration_us = self._charge(budget, short_us)
        if not duration_us and frame is None:
            duration_us = self._lateness_us(budget, key)
        if duration_us and not point.is_inside_c:
            self._stall(point, site, frame, duration_us)

    def _long_stall_us(self, budget: _Budget, key: str) -> Micros:
        """Sometimes return the time until just after a timer of any program, and otherwise 0."""
        if (
            not budget.long_stalls
            or self.is_healed
            or self._draw(f"long {key}") >= self._long_share
        ):
            return 0
        processes = (other.process for other in self._budgets.values())
        timers_us = pending_timers_us(processes, self._long_delay_max_us)
        if not timers_us:
            return 0
        budget.long_stalls -= 1
        timer_us = timers_us[int(self._draw(f"timer {key}") * len(timers_us))]
        return timer_us + timer_us // 1_000 + _PAST_TIMER_US  # its clock may be slow

    def _lateness_us(self, budget: _Budget, key: str) -> Micros:
        """Often return the time until a loop's next timer, if that is near, and otherwise 0."""
        if self.is_healed or self._draw(f"late {key}") >= _LATENESS_PROBABILITY:
            return 0
        timers_us = pending_timers_us([budget.process], _LATENESS_MAX_US)
        return self._charge(budget, timers_us[0] + _SHORTEST_US) if timers_us else 0

    def _charge(self, budget: _Budget, duration_us: Micros) -> Micros:
        """Take a short stall from a process's budget; return its duration, or 0 if too long."""
        now_us, share = budget.process.scheduler.now, self._lengths.time_share
        recharged_at_us = max(now_us, budget.recharged_at_us) + duration_us / share
        if (recharged_at_us - now_us) * share > self._lengths.burst_us:
            return 0
        budget.recharged_at_us = recharged_at_us
        return duration_us

    def _stall(self, point: Point, site: str, frame: FrameType | None, duration_us: Micros) -> None:
        thread, process = point.thread, point.thread.process
        self.history.append(
            Stall(site, (process.pid, thread.number, thread.slice_count), duration_us)
        )
        with outside():
            if frame is None:
                place = self.source_lines[site] = "before a step of its event loop"
            else:
                position = f"at {point.name}, within" if point.name else "before"
                place = f"{position} {site}"
                if point.name or site not in self.source_lines:
                    self.source_lines[site] = f"{position} {describe_line(frame)}"
            self._record(
                process.name, f"{thread.label} stalls for {duration_us / MS:.2f} ms {place}"
            )
        others = self._budgets.values() if self._plan.pauses_process else ()
        paused = [other.process for other in others if other.process.name == process.name]
        for other in paused:
            other.only_thread = thread
        if duration_us > self._lengths.burst_us:
            self._long_stalled.append(thread)
            thread.stall(duration_us, is_over=lambda: self.is_healed)
            self._long_stalled.remove(thread)
        else:
            thread.stall(duration_us)
        for other in paused:
            other.only_thread = None
            other.wake_threads()


def pending_timers_us(processes: Iterable[BaseProcess], longest_us: Micros) -> list[Micros]:
    """Return the remaining times of the timers of the live processes, up to a limit, in order."""
    live = (process for process in processes if not process.has_ended)
    return sorted({us for one in live for us in one.pending_timers_us() if 0 < us <= longest_us})


def _reach_line(frame: FrameType) -> None:
    if thread := current_thread():
        is_library = frame.f_globals.get("__name__") in _DATA_MODULES
        thread.process.reach(PointKind.CODE, frame.f_code.co_qualname if is_library else "", frame)


def _reach_update(frame: FrameType) -> None:
    if thread := current_thread():
        thread.process.reach(PointKind.CODE, f"an assignment in {frame.f_code.co_qualname}", frame)


def _site_of(frame: FrameType) -> str:
    return f"{frame.f_globals.get('__name__')}:{frame.f_lineno}"
