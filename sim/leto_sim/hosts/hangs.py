"""The detection of deadlocks, and the explanation of a hang: where each thread and task waits."""

import asyncio
import gc
import sys
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import contextmanager
from traceback import walk_stack
from types import AsyncGeneratorType, FrameType
from typing import Any, Final

from leto_sim.hosts.current import outside
from leto_sim.hosts.errors import Deadlock
from leto_sim.hosts.frames import describe_line, is_internal, package_of
from leto_sim.hosts.threads import SimulatedThread

_FRAMES_MAX: Final = 3


@contextmanager
def waiting_for(
    thread: SimulatedThread, find_blocker: Callable[[], SimulatedThread | None]
) -> Generator[None]:
    """Wrap a wait that only one other thread can end; fail the run if that completes a cycle."""
    thread.find_blocker = find_blocker
    cycle, blocker = [thread], find_blocker()
    while blocker is not None and blocker not in cycle:
        cycle.append(blocker)
        blocker = None if blocker.find_blocker is None else blocker.find_blocker()
    if blocker is thread and not any(member.process.has_ended for member in cycle):
        with outside():
            lines = [*describe_threads(sorted(cycle, key=lambda member: member.number))]
        headline = "each of these threads waits for one of them to release a lock, or to end"
        thread.process.dispatcher.fail(Deadlock("\n".join([headline, *lines])))
    try:
        yield
    finally:
        thread.find_blocker = None


def describe_threads(threads: Iterable[SimulatedThread]) -> Iterator[str]:
    """Yield, for each thread that has not ended, the lines at which it waits."""
    for thread, stack in stacks_of_threads(threads):
        yield from _describe_stack(f"{thread.process.name}, {thread.label}", stack)


def stacks_of_threads(
    threads: Iterable[SimulatedThread],
) -> Iterator[tuple[SimulatedThread, list[FrameType]]]:
    """Yield each thread that has not ended with its frames, the innermost first."""
    innermost_frames = sys._current_frames()  # noqa: SLF001 - documented
    for thread in threads:
        innermost = innermost_frames.get(thread.real_thread.ident or 0)
        if innermost is not None and not thread.is_done:
            yield thread, [frame for frame, _ in walk_stack(innermost)]


def describe_tasks(host: str, loop: asyncio.AbstractEventLoop) -> Iterator[str]:
    """Yield, for each pending task of an event loop, the lines at which it waits."""
    for task in sorted(asyncio.all_tasks(loop), key=hash):
        yield from _describe_stack(f"{host}, task {task.get_name()}", stack_of_task(task))


def stack_of_task(task: asyncio.Task[Any]) -> list[FrameType]:
    """Return the frames in which a task waits, the innermost first."""
    stack: list[FrameType] = []
    awaited: object = task.get_coro()
    while awaited is not None:
        if type(awaited).__name__ in {"async_generator_asend", "async_generator_athrow"}:
            awaited = gc.get_referents(awaited)[0]  # the generator, which it has no attribute for
        prefix = "ag" if isinstance(awaited, AsyncGeneratorType) else "cr"
        if frame := getattr(awaited, f"{prefix}_frame", None):
            stack.insert(0, frame)
        awaited = getattr(awaited, f"{prefix}_await", None)
    return stack


def _describe_stack(title: str, stack: Sequence[FrameType]) -> Iterator[str]:
    """Yield a title and the program's innermost frames, or else one of the standard library."""
    frames = [frame for frame in stack if not is_internal(frame)][:_FRAMES_MAX]
    frames = frames or [frame for frame in stack if package_of(frame) != "leto_sim"][:1]
    yield f"  {title}, waits at"
    yield from (f"    {describe_line(frame)}" for frame in frames)
