"""Preemption of threads: a thread *stalls* before a source line, and the others run meanwhile.

The seed selects source lines by a hash of their names, not by counting steps. A warm cache or a
lazy import therefore does not move the other stalls, and shrinking can drop one line at a time.
Priorities among the ready threads, as in PCT, would find less: computing takes no simulated time,
so the other thread is usually still asleep when a race becomes possible.

1. Only processes that start a thread stall. Lines of the standard library never do.
2. No thread stalls during an import, which happens only once in each real Python process.
"""

import sys
from collections import Counter
from collections.abc import Callable, Generator, Mapping
from contextlib import contextmanager
from hashlib import blake2b
from traceback import walk_stack
from types import CodeType, FrameType
from typing import Any, Final

import attrs

from leto.raft.types import Micros
from leto_sim.hosts.current import outside
from leto_sim.hosts.frames import describe_line, package_of
from leto_sim.hosts.threads import BaseProcess, SimulatedThread, current_thread
from leto_sim.world.randomness import stream
from leto_sim.world.time import MS

_LINE_SHARES: Final = (0, 0, 1 / 16, 1 / 4, 1 / 2, 1)
_SHORTEST_US: Final = 50
_NEVER_STALLING: Final = sys.stdlib_module_names | {"", "_pytest", "attr", "leto", "leto_sim"}
_ADAPTERS: Final = "leto_adapters"
_MONITORING: Final[Any] = getattr(sys, "monitoring", None)  # new in Python 3.12
_TOOL_IDS: Final = (4, 3)  # those that Python has not assigned to a kind of tool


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
        pauses_process: Whether the other threads of the process wait too during each stall.
        delays: Stalls of an earlier run, which now delay the start of their time slices.
    """

    sites: frozenset[str] | None = None
    pauses_process: bool = False
    delays: tuple[Stall, ...] = ()


class Stalls:
    """The stalls of one run.

    Args:
        seed: The seed of the run.
        plan: The part of the seed's stalls that may happen.
        is_requested: Whether the test has asked for stalls. They are then longer, and also happen
            in the test's own threads and in Leto's adapters.
        record: Called with a host's name and the description of a stall.

    Attributes:
        history: The stalls so far.
        source_lines: The location and text of each site at which a thread has stalled.
        is_blocked_by_tracer: Whether a debugger or a coverage tool has prevented stalls.
    """

    def __init__(
        self, seed: int, plan: StallPlan, *, is_requested: bool, record: Callable[[str, str], None]
    ) -> None:
        self.history: list[Stall] = []
        self.source_lines: dict[str, str] = {}
        self.is_blocked_by_tracer = False
        self._seed, self._plan, self._record = seed, plan, record
        self._is_requested = is_requested
        self._excluded = _NEVER_STALLING if is_requested else _NEVER_STALLING | {_ADAPTERS}
        self._excluded_modules: set[str | None] = set()  # those of these packages that have run
        self._lengths = _LONG if is_requested else _SHORT
        rng = stream(seed, "stalls")
        self._line_share = rng.choice(_LINE_SHARES) * (plan.sites != frozenset())
        self._longest_us = rng.choice(self._lengths.longest_us)
        self._sites: dict[int, Mapping[int, str]] = {}  # by the ID of the code, and then by line
        self._codes: list[CodeType] = []  # keeps these IDs valid
        self._visits = Counter[tuple[int, str]]()  # by process and site
        # For each process that stalls, the time at which it has its full budget again.
        self._recharged_at_us: dict[int, float] = {}
        self._tool_id: int | None = None

    def delays_of(self, pid: int) -> dict[tuple[int, int], Micros]:
        """Return the planned delays of a process, by the numbers of thread and time slice."""
        delays_us = Counter[tuple[int, int]]()
        for stall in self._plan.delays:
            if stall.time_slice[0] == pid:
                delays_us[stall.time_slice[1:]] += stall.duration_us
        return delays_us

    def on_second_thread(self, process: BaseProcess, starter: FrameType, *, is_test: bool) -> None:
        """Let a process stall from now on, because the code in `starter` starts a thread."""
        is_exempt = is_test or package_of(starter) == _ADAPTERS
        if self._line_share and (self._is_requested or not is_exempt):
            self._recharged_at_us.setdefault(process.pid, 0)
            self.watch_current_thread(process)

    def watch_current_thread(self, process: BaseProcess) -> None:
        """Observe the lines that the calling thread executes, if its process can stall."""
        if process.pid not in self._recharged_at_us:
            return
        if _MONITORING is not None:
            self._start_monitoring()
        elif sys.gettrace() is None:
            for frame, _ in walk_stack(sys._getframe()):  # noqa: SLF001 - documented
                frame.f_trace = self._on_call(frame, "call", None)
            sys.settrace(self._on_call)
        elif sys.gettrace() != self._on_call:
            self.is_blocked_by_tracer = True

    @contextmanager
    def enabled(self) -> Generator[None]:
        """Allow stalls within the block, and stop monitoring at its end."""
        try:
            yield
        finally:
            if self._tool_id is not None:
                _MONITORING.set_events(self._tool_id, 0)
                _MONITORING.register_callback(self._tool_id, _MONITORING.events.LINE, None)
                _MONITORING.free_tool_id(self._tool_id)
            self._sites.clear()
            self._codes.clear()

    # --- Observing lines with `sys.monitoring`, which switches each unselected line off ---

    def _start_monitoring(self) -> None:
        if self._tool_id is not None:
            return
        self._tool_id = next((n for n in _TOOL_IDS if _MONITORING.get_tool(n) is None), None)
        if self._tool_id is None:
            self.is_blocked_by_tracer = True
            return
        _MONITORING.use_tool_id(self._tool_id, "leto_sim")
        _MONITORING.register_callback(self._tool_id, _MONITORING.events.LINE, self._on_line_event)
        _MONITORING.restart_events()  # the previous seed has switched other lines off
        _MONITORING.set_events(self._tool_id, _MONITORING.events.LINE)

    def _on_line_event(self, code: CodeType, line: int) -> object:
        frame = sys._getframe(1)  # noqa: SLF001 - documented
        sites = self._sites.get(id(code))
        site = (self._select_sites(frame) if sites is None else sites).get(line)
        if site is None:
            return _MONITORING.DISABLE
        self._visit(site, frame)
        return None

    # --- Observing lines with `sys.settrace`, on Python 3.11 ---

    def _on_call(self, frame: FrameType, _event: str, _argument: object) -> Any:  # noqa: ANN401
        # `id` and `f_code` are slow, because each raises an audit event.
        if frame.f_globals.get("__name__") in self._excluded_modules:
            return None
        sites = self._sites.get(id(frame.f_code))
        if not (sites := self._select_sites(frame) if sites is None else sites):
            return None

        def on_line(frame: FrameType, event: str, _argument: object) -> None:
            if event == "line" and (site := sites.get(frame.f_lineno)):
                self._visit(site, frame)

        return on_line

    # --- Choosing stalls ---

    def _select_sites(self, frame: FrameType) -> Mapping[int, str]:
        """Choose the lines of a frame's code at which threads may stall, and remember them."""
        code, allowed, sites = frame.f_code, self._plan.sites, {}
        module = frame.f_globals.get("__name__")
        if package_of(frame) in self._excluded:
            self._excluded_modules.add(module)
        elif not code.co_filename.startswith("<"):
            for line in {line for _, _, line in code.co_lines() if line}:
                site = f"{module}:{line}"
                if (allowed is None or site in allowed) and self._draw(site) < self._line_share:
                    sites[line] = site
        self._sites[id(code)] = sites
        self._codes.append(code)
        return sites

    def _draw(self, key: str) -> float:
        """Return a number from 0 to 1 that depends only on the seed and `key`."""
        digest = blake2b(f"{self._seed} {key}".encode(), digest_size=4).digest()
        return int.from_bytes(digest) / 2**32

    def _visit(self, site: str, frame: FrameType) -> None:
        """Stall at the nth visit with a probability of 2/(n+2), so that hot loops cost little."""
        thread = current_thread()
        if thread is None or thread.import_depth or thread.is_done or thread.process.has_ended:
            return
        pid, now_us = thread.process.pid, thread.process.scheduler.now
        if pid not in self._recharged_at_us:
            return
        visit = self._visits[pid, site] = self._visits[pid, site] + 1
        draw = self._draw(f"{site} {pid} {visit}") * (visit + 2) / 2
        if draw >= 1:
            return
        duration_us = int(_SHORTEST_US * (self._longest_us / _SHORTEST_US) ** draw)
        share = self._lengths.time_share
        recharged_at_us = max(now_us, self._recharged_at_us[pid]) + duration_us / share
        if (recharged_at_us - now_us) * share <= self._lengths.burst_us:
            self._recharged_at_us[pid] = recharged_at_us
            self._stall(
                thread, Stall(site, (pid, thread.number, thread.slice_count), duration_us), frame
            )

    def _stall(self, thread: SimulatedThread, stall: Stall, frame: FrameType) -> None:
        process = thread.process
        self.history.append(stall)
        with outside():
            if stall.site not in self.source_lines:
                self.source_lines[stall.site] = describe_line(frame)
            length = f"{stall.duration_us / MS:.2f} ms"
            self._record(process.name, f"{thread.label} stalls for {length} before {stall.site}")
        if self._plan.pauses_process:
            process.only_thread = thread
        thread.stall(stall.duration_us)
        if self._plan.pauses_process:
            process.only_thread = None
            process.wake_threads()
