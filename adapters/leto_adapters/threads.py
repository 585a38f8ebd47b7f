"""Blocking wrappers that let threaded programs use asyncio objects.

The objects live on an event loop in a background thread. A proxy waits for their coroutines, and
turns their async context managers into ordinary ones.
"""

import asyncio
import concurrent.futures
import inspect
import threading
from collections.abc import AsyncIterator, Awaitable, Coroutine, Iterator
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Any, Generic, TypeVar

ResultT = TypeVar("ResultT")


class Asynchronous:
    """A marker base class for objects that `BlockingProxy` wraps in another proxy."""


class LoopThread:
    """An event loop that runs in a background thread.

    Args:
        closed_error: The exception that `check_open` raises after `close`.
    """

    def __init__(self, closed_error: Exception) -> None:
        """Start a new event loop in a thread. After `close`, `check_open` raises `closed_error`."""
        self._closed_error = closed_error
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="leto", daemon=True)
        self._thread.start()

    def run(self, coroutine: Coroutine[Any, Any, ResultT]) -> ResultT:
        """Run a coroutine on the loop, and block until it returns."""
        return self.submit(coroutine).result()

    def submit(self, coroutine: Coroutine[Any, Any, ResultT]) -> concurrent.futures.Future[ResultT]:
        """Schedule a coroutine on the loop, and return a future for its result."""
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop)

    @property
    def is_closed(self) -> bool:
        """True after `close`."""
        return self._loop.is_closed()

    def check_open(self) -> None:
        """Raise `closed_error` if the loop has been closed."""
        if self.is_closed:
            raise self._closed_error

    def close(self) -> None:
        """Stop the loop and join its thread, unless that has already happened."""
        if self.is_closed:
            return
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()


class BlockingProxy(Generic[ResultT]):
    """A proxy that lets other threads use an object that lives on a `LoopThread`.

    Attribute access and calls are forwarded to the target. A call that returns an awaitable blocks
    until the result is available.
    """

    def __init__(self, target: ResultT, loop: LoopThread) -> None:
        self._target = target
        self._loop = loop

    def __getattr__(self, name: str) -> Any:  # noqa: ANN401 - the target's type, but blocking
        """Return the target's attribute, in a blocking proxy if it is callable or asynchronous."""
        attribute = getattr(self._target, name)
        return (
            BlockingProxy(attribute, self._loop) if callable(attribute) else self._wrap(attribute)
        )

    def __setattr__(self, name: str, value: object) -> None:
        """Set a private attribute on the proxy itself, and any other on the target."""
        if name.startswith("_"):
            super().__setattr__(name, value)
        else:  # forward it so that a machine can reject it; on the proxy it would be lost
            setattr(self._target, name, value)

    def __call__(self, *arguments: object, **keywords: object) -> Any:  # noqa: ANN401 - any result
        """Call the target; wait for an awaitable result, and wrap an async context manager."""
        self._loop.check_open()
        result = self._target(*arguments, **keywords)  # type: ignore[operator]  # may raise TypeError
        if inspect.isawaitable(result):
            return self._loop.run(as_coroutine(result))
        if isinstance(result, AbstractAsyncContextManager):
            return BlockingContext(result, self._loop)
        return self._wrap(result)

    def _wrap(self, value: Any) -> Any:  # noqa: ANN401 - any value
        """Return `value` in a blocking proxy if it has async methods, otherwise unchanged."""
        return BlockingProxy(value, self._loop) if isinstance(value, Asynchronous) else value

    def __bool__(self) -> bool:
        """Return True; without this, `bool` would call `__len__`, which the target may lack."""
        return True

    def __len__(self) -> int:
        return len(self._target)  # type: ignore[arg-type]  # may raise TypeError

    def __iter__(self) -> Iterator[Any]:
        """Iterate over a copy of a collection, or block for each item of an async iterator."""
        if isinstance(self._target, AsyncIterator):
            return self
        return iter(list(self._target))  # type: ignore[call-overload]  # a copy, as it may change

    def __next__(self) -> Any:  # noqa: ANN401 - any item
        """Block until the target, an async iterator that never ends, has its next item."""
        self._loop.check_open()
        return self._loop.run(as_coroutine(anext(self._target)))  # type: ignore[call-overload]  # may raise TypeError

    def __contains__(self, element: object) -> bool:
        return element in self._target  # type: ignore[operator]  # may raise TypeError

    def __getitem__(self, key: object) -> Any:  # noqa: ANN401 - any value
        return self._target[key]  # type: ignore[index]  # may raise TypeError


class BlockingContext(AbstractContextManager[ResultT], Generic[ResultT]):
    """An ordinary context manager that wraps an async one on a `LoopThread`.

    A thread cannot be cancelled, so an error such as `LeaseLost` is raised only when the block
    ends.
    """

    def __init__(self, context: AbstractAsyncContextManager[ResultT], loop: LoopThread) -> None:
        """Wrap `context`, which will run on `loop`.

        The loop completes `_enter_result` once it has entered the context. The calling thread
        completes `_block_outcome` when it leaves its `with` block.
        """
        self._context = context
        self._loop = loop
        self._enter_result = concurrent.futures.Future[ResultT]()
        self._block_outcome = concurrent.futures.Future[None]()
        self._task: asyncio.Task[None] | None = None

    def __enter__(self) -> ResultT:
        """Enter the async context on the loop, and block until that succeeds or fails."""
        self._context_future = self._loop.submit(self._run_context())
        futures: tuple[concurrent.futures.Future[Any], ...] = (
            self._enter_result,
            self._context_future,
        )
        concurrent.futures.wait(futures, return_when=concurrent.futures.FIRST_COMPLETED)
        if not self._enter_result.done():
            self._context_future.result()  # raises the error from `__aenter__`
        return self._enter_result.result()

    def __exit__(self, _error_type: object, error: BaseException | None, _trace: object) -> None:
        """Pass the block's outcome to the async context, and raise any new error from its exit."""
        if error is None:
            self._block_outcome.set_result(None)
        else:
            self._block_outcome.set_exception(error)
        failure = self._context_future.exception()
        if failure is not None and failure is not error:
            raise failure

    def cancel(self) -> None:
        """Cancel an `__enter__` that was interrupted, and wait until the context has cleaned up."""

        async def cancel_task() -> None:
            if self._task is not None:
                self._task.cancel()
                await asyncio.wait([self._task])

        self._loop.run(cancel_task())

    async def _run_context(self) -> None:
        """Enter the async context, wait for the thread to leave its block, then exit the context.

        Both must happen in the same task, because `asyncio.timeout` requires it.
        """
        self._task = asyncio.current_task()
        async with self._context as entered:
            self._enter_result.set_result(entered)
            # This task may be cancelled, for example when the node stops. The shield keeps
            # `_block_outcome` from being cancelled too, because the thread still has to complete
            # it.
            await asyncio.shield(asyncio.wrap_future(self._block_outcome))


async def as_coroutine(awaitable: Awaitable[ResultT]) -> ResultT:
    """Wrap any awaitable in a coroutine, which `run_coroutine_threadsafe` requires."""
    return await awaitable


# Names from earlier releases.
Seen = BlockingProxy
