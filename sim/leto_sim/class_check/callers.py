"""The making of a call in a thread or task of its own, because it may never return."""

import asyncio
import inspect
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Generator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final, Self

from leto_sim.class_check.case import (
    NEVER_RETURNS,
    Case,
    Function,
    Result,
    finish,
    is_async,
    outcome_or_failure,
    run_process,
)

_WITHOUT_LOOP: Final = ("no running event loop", "no current event loop")  # asyncio's messages


class CheckThread(threading.Thread):
    """A thread of the check, as opposed to one that the object has started."""


class Caller(ABC):
    """One call.

    Attributes:
        on_ended: Called when it has returned or raised.
        successor: A call that its thread or task makes next, unless that has already begun.
    """

    def __init__(self, call: Callable[[], Any]) -> None:
        self.began_s, self.duration_s, self.has_begun = 0.0, 0.0, False
        self.on_ended: list[Callable[[], object]] = []
        self.successor: Self | None = None
        self._call, self._ended = call, threading.Event()
        self._describe: Callable[[], Result] = lambda: NEVER_RETURNS

    def wait(self, timeout_s: float) -> None:
        """Begin the call unless it has begun, and block until it ends or the time is up."""
        if self._claim():
            self._start()
        self._ended.wait(timeout_s)

    def result(self) -> Result:
        """Describe the result as it is now, because it may be a live part of the object."""
        return self._describe()

    @abstractmethod
    def _start(self) -> None: ...

    def _claim(self) -> bool:
        is_new, self.has_begun = not self.has_begun, True
        return is_new

    @contextmanager
    def _recording(self) -> Generator[None]:
        self.began_s = time.monotonic()
        try:
            yield
        except AsyncCall:
            raise
        except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 - it is the result
            self._describe = partial(Result.raised, error)
        self.duration_s = time.monotonic() - self.began_s
        for listener in self.on_ended:
            listener()
        self._ended.set()


class ThreadCaller(Caller):
    """A call in a thread."""

    def _start(self) -> None:
        CheckThread(target=self._run).start()

    def _run(self) -> None:
        with self._recording():
            self._describe = partial(Result.of, self._call())
        if self.successor is not None and self.successor._claim():  # noqa: SLF001
            self.successor._run()  # noqa: SLF001


class TaskCaller(Caller):
    """A call in a task of `loop`."""

    def __init__(
        self, call: Callable[[], Awaitable[object]], loop: asyncio.AbstractEventLoop
    ) -> None:
        super().__init__(call)
        self.task: asyncio.Task[None] | None = None
        self._loop = loop

    def begin(self) -> None:
        """Begin the call unless it has begun. This is for the thread of the loop."""
        if self._claim():
            self._create_task()

    def _start(self) -> None:
        self._loop.call_soon_threadsafe(self._create_task)

    def _create_task(self) -> None:
        self.task = self._loop.create_task(self._run())

    async def _run(self) -> None:
        with self._recording():
            self._describe = partial(Result.of, await self._call())
        if self.successor is not None and self.successor._claim():  # noqa: SLF001
            await self.successor._run()  # noqa: SLF001


class AsyncCall(TypeError):
    """A call has returned a coroutine, which no thread would run."""


def call_in_thread(function: Function, subject: object) -> object:
    return finish(_reject_async(function(subject)))


def _reject_async(value: object) -> object:
    if inspect.iscoroutine(value):
        value.close()
    elif inspect.isawaitable(value) or not is_async(value):  # a future runs without an await
        return value
    name = getattr(value, "__qualname__", "a call")
    raise AsyncCall(f"{name} is async only in some runs: call it in a function with async def")


def needs_event_loop(case: Case) -> bool:
    """Make the case's calls without an event loop, and return whether any function lacks one."""
    reasons: list[str] = []

    def attempt(function: Function, subject: object) -> object:
        try:
            value = _reject_async(function(subject))
        except (AsyncCall, RuntimeError) as error:
            if isinstance(error, AsyncCall) or any(text in str(error) for text in _WITHOUT_LOOP):
                reasons.append(str(error))
            raise
        if asyncio.isfuture(value) or _is_awaitable_context(value):
            reasons.append(type(value).__name__)
        return value

    def main() -> None:
        functions = case.load()
        subject = attempt(lambda _: functions.create(), None)
        for function in (functions.prepare, *functions.calls, functions.state):
            ThreadCaller(partial(attempt, function, subject)).wait(case.subject.timeout_s)

    def run() -> tuple[()]:
        case.simulate(lambda host: run_process(host, main))
        return ()

    outcome_or_failure(run)  # the check itself reports any other error
    return bool(reasons)


def _is_awaitable_context(value: object) -> bool:
    """Return whether a value is like a query of aiosqlite, or a request of aiohttp."""
    return inspect.isawaitable(value) and hasattr(type(value), "__aenter__")
