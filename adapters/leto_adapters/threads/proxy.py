"""The proxy through which threads use an object that lives on a `LoopThread`."""

import inspect
from collections.abc import AsyncIterator, Awaitable, Coroutine, Iterator
from contextlib import AbstractAsyncContextManager
from typing import Any

from leto_adapters.threads.context import BlockingContext
from leto_adapters.threads.loop import LoopThread


class Asynchronous:
    """A marker base class for objects that `BlockingProxy` wraps in another proxy."""


class BlockingProxy[ResultT]:
    """A proxy that lets other threads use an object that lives on a `LoopThread`.

    Attribute access and calls are forwarded to the target. A call that returns an awaitable blocks
    until the result is available.
    """

    _target: ResultT
    _loop: LoopThread

    def __init__(self, target: ResultT, loop: LoopThread) -> None:
        vars(self).update(_target=target, _loop=loop)  # each call would pay for `__setattr__`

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
            return self._loop.run(_as_coroutine(result))
        if isinstance(result, AbstractAsyncContextManager):
            return BlockingContext(result, self._loop)
        return self._wrap(result)

    def _wrap(self, value: Any) -> Any:  # noqa: ANN401 - any value
        """Return `value` in a blocking proxy if it has async methods, otherwise unchanged."""
        return BlockingProxy(value, self._loop) if isinstance(value, Asynchronous) else value

    def __bool__(self) -> bool:
        """Ask the target; without this, `bool` would call `__len__`, which the target may lack."""
        return bool(self._target)

    def __len__(self) -> int:
        return len(self._target)  # type: ignore[arg-type]  # may raise TypeError

    def __iter__(self) -> Iterator[Any]:
        """Iterate over a copy of a collection, or block for each item of an async iterator."""
        if isinstance(self._target, AsyncIterator):
            return self
        items: list[Any] = list(self._target)  # type: ignore[call-overload]  # it may change
        return iter(items)

    def __next__(self) -> Any:  # noqa: ANN401 - any item
        """Block until the target, an async iterator that never ends, has its next item."""
        self._loop.check_open()
        return self._loop.run(_as_coroutine(anext(self._target)))  # type: ignore[call-overload]  # may raise TypeError

    def __contains__(self, element: object) -> bool:
        return element in self._target  # type: ignore[operator]  # may raise TypeError

    def __getitem__(self, key: object) -> Any:  # noqa: ANN401 - any value
        return self._target[key]  # type: ignore[index]  # may raise TypeError


def _as_coroutine[ResultT](awaitable: Awaitable[ResultT]) -> Coroutine[Any, Any, ResultT]:
    """Return a coroutine for any awaitable, which a task requires."""

    async def wait() -> ResultT:
        return await awaitable

    # A coroutine is not wrapped, so that a call that is rejected can close it.
    return awaitable if inspect.iscoroutine(awaitable) else wait()
