"""What is written for asyncio, for programs with threads.

Responsible for a loop in a thread of its own, and for what other threads see of an object that lives there:
what would be awaited is waited for, and an asynchronous block is an ordinary one.
"""

import asyncio
import concurrent.futures
import inspect
import threading
from collections.abc import Awaitable, Coroutine, Iterator
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Any, Generic, TypeVar

ResultT = TypeVar("ResultT")


class Asynchronous:
    """An object whose methods are awaited: threads see it as `BlockingProxy`."""


class LoopThread:
    """An event loop in a thread of its own.

    Args:
        closed: what is raised after its end.
    """

    def __init__(self, closed_error: Exception) -> None:
        self._closed_error = closed_error
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="leto", daemon=True)
        self._thread.start()

    def run(self, work: Coroutine[Any, Any, ResultT]) -> ResultT:
        """Have something done there, and wait for it."""
        return self.submit(work).result()

    def submit(self, work: Coroutine[Any, Any, ResultT]) -> concurrent.futures.Future[ResultT]:
        """Have something done there."""
        return asyncio.run_coroutine_threadsafe(work, self._loop)

    def check_open(self) -> None:
        """Raise an error after the end."""
        if self._loop.is_closed():
            raise self._closed_error

    def close(self) -> None:
        """End the thread."""
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()


class BlockingProxy(Generic[ResultT]):
    """An object of the loop's as other threads see it: what it would have awaited has been waited for."""

    def __init__(self, target: ResultT, loop: LoopThread) -> None:
        self._target = target
        self._loop = loop

    def __getattr__(self, name: str) -> Any:  # noqa: ANN401 - of the target's type, without `await`
        found = getattr(self._target, name)
        return BlockingProxy(found, self._loop) if callable(found) else self._wrap(found)

    def __setattr__(self, name: str, value: object) -> None:
        if name.startswith("_"):
            super().__setattr__(name, value)
        else:  # a machine refuses it: here, the change would be lost
            setattr(self._target, name, value)

    def __call__(self, *arguments: object, **named: object) -> Any:  # noqa: ANN401 - the same
        self._loop.check_open()
        result = self._target(*arguments, **named)  # type: ignore[operator]  # if not, that is said
        if inspect.isawaitable(result):
            return self._loop.run(as_coroutine(result))
        if isinstance(result, AbstractAsyncContextManager):
            return BlockingContext(result, self._loop)
        return self._wrap(result)

    def _wrap(self, found: Any) -> Any:  # noqa: ANN401 - the same
        return BlockingProxy(found, self._loop) if isinstance(found, Asynchronous) else found

    def __bool__(self) -> bool:
        return True

    def __len__(self) -> int:
        return len(self._target)  # type: ignore[arg-type]  # if it has none, that is said

    def __iter__(self) -> Iterator[Any]:
        return iter(list(self._target))  # type: ignore[call-overload]  # the same; it may change meanwhile

    def __contains__(self, element: object) -> bool:
        return element in self._target  # type: ignore[operator]  # the same

    def __getitem__(self, key: object) -> Any:  # noqa: ANN401 - the target's
        return self._target[key]  # type: ignore[index]  # the same


class BlockingContext(AbstractContextManager[ResultT], Generic[ResultT]):
    """An asynchronous block as an ordinary one. It cannot be cancelled: what went wrong is raised at its end."""

    def __init__(self, block: AbstractAsyncContextManager[ResultT], loop: LoopThread) -> None:
        self._context = block
        self._loop = loop
        self._entered = concurrent.futures.Future[ResultT]()
        self._exited = concurrent.futures.Future[None]()

    def __enter__(self) -> ResultT:
        self._context_future = self._loop.submit(self._run_context())
        either: tuple[concurrent.futures.Future[Any], ...] = (self._entered, self._context_future)
        concurrent.futures.wait(either, return_when=concurrent.futures.FIRST_COMPLETED)
        if not self._entered.done():
            self._context_future.result()  # raises: it has ended before the block began
        return self._entered.result()

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        if error is None:
            self._exited.set_result(None)
        else:
            self._exited.set_exception(error)
        failure = self._context_future.exception()
        if failure is not None and failure is not error:
            raise failure

    async def _run_context(self) -> None:
        """Be in the block in one task, as it must be."""
        async with self._context as entered:
            self._entered.set_result(entered)
            # The block may be cancelled, as when its node has ended; its thread leaves all the same.
            await asyncio.shield(asyncio.wrap_future(self._exited))


async def as_coroutine(work: Awaitable[ResultT]) -> ResultT:
    """What is awaited, as a coroutine."""
    return await work


# Names from earlier releases.
Seen = BlockingProxy
