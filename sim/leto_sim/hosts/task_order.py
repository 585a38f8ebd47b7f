"""The order in which an event loop runs the user's tasks.

Tasks do not stall, so seeds change that order only through the timing of I/O. If it is the same in
all runs of a test, the search has not looked for races between tasks, and a notice says so.
"""

import asyncio
from collections import deque
from typing import Any, Final
from zlib import crc32

import attrs

from leto_sim.hosts.frames import is_installed, package_of

_RECORD: Final = "_leto_order"  # the attribute of a task that holds its `_Task`


@attrs.define
class _Task:
    number: int
    creator: int
    has_started: bool = False


class TaskOrder:
    """The steps of the user's tasks in one process.

    Attributes:
        digest: A checksum of their order.
        is_concurrent: Whether a task has continued after a step of another, except for one that it
            has created itself, and may just have awaited.
    """

    def __init__(self) -> None:
        self.digest, self.is_concurrent = 0, False
        self._task_count = 0
        self._previous: _Task | None = None

    def watch_loop(self, loop: asyncio.BaseEventLoop) -> None:
        vars(loop)["_ready"] = _ReadyQueue(self)

    def watch_task(self, task: asyncio.Task[Any]) -> None:
        """Record the steps of a new task, if it runs the user's code."""
        frame = getattr(task.get_coro(), "cr_frame", None)
        if frame is None or package_of(frame) == "leto_adapters":
            return
        is_wrapper = frame.f_code is asyncio.wait_for.__code__ or package_of(frame) == "leto_sim"
        if is_wrapper or not is_installed(frame.f_code.co_filename):
            self._task_count += 1
            creator = getattr(asyncio.current_task(task.get_loop()), _RECORD, None)
            setattr(task, _RECORD, _Task(self._task_count, creator.number if creator else 0))

    def on_step(self, task: _Task) -> None:
        previous, self._previous = self._previous, task
        if previous is not None and previous is not task:
            self.digest = crc32(b"%d " % task.number, self.digest)
            self.is_concurrent |= task.has_started and previous.creator != task.number
        task.has_started = True


class _ReadyQueue(deque[Any]):
    """A loop's queue of callbacks, from which it takes each one just before it calls it."""

    def __init__(self, order: TaskOrder) -> None:
        super().__init__()
        self._order = order

    def popleft(self) -> Any:  # noqa: ANN401 - a handle
        handle = super().popleft()
        owner = getattr(handle._callback, "__self__", None)  # noqa: SLF001
        if issubclass(type(owner), asyncio.Task) and (task := getattr(owner, _RECORD, None)):
            self._order.on_step(task)
        return handle
