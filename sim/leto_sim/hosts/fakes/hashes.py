"""Repeatable hashes for the objects of the standard library that programs keep in sets.

Python hashes them by their addresses, so the order of such a set would differ between two runs of
one seed. Here the seed chooses each hash, so a program that relies on one order can still fail.

1. An object's hash never changes during a search, or sets would lose the object.
2. So an object from before the search keeps the hash of its address.
"""

import asyncio
import concurrent.futures
import http.client
import inspect
import queue
import socketserver
import threading
from collections.abc import Callable, Iterable
from concurrent.futures._base import _AcquireFutures
from functools import partial
from typing import Any, Final
from weakref import WeakKeyDictionary, ref

from leto_sim.hosts import locks
from leto_sim.hosts.current import CURRENT
from leto_sim.hosts.fakes.fake import Function, MethodPatch, Wrapper, fake_method
from leto_sim.hosts.process import Process, current_process

# By the ID of each object. An attribute would show in `vars`, and would be copied with the object.
_HASHES: Final[dict[int, tuple[int, ref[object]]]] = {}
_HASHED_AT_INIT: Final = (
    *(asyncio.Barrier, asyncio.Condition, asyncio.Event, asyncio.Lock, asyncio.Semaphore),
    *(asyncio.Queue, asyncio.Server, asyncio.StreamReader, asyncio.StreamWriter),
    *(asyncio.BaseTransport, asyncio.TaskGroup, concurrent.futures.Future),
    *(threading.Barrier, threading.Condition, threading.Event, threading.Semaphore),
    *(queue.Queue, vars(queue)["_PySimpleQueue"]),
    *(http.client.HTTPConnection, socketserver.BaseRequestHandler, socketserver.BaseServer),
)
# `threads` gives these their hashes, and tasks too. A socket has a number of its own.
_HASHED_ELSEWHERE: Final = (
    asyncio.BaseEventLoop,
    concurrent.futures.ThreadPoolExecutor,
    threading.Thread,
)
# A protocol seldom calls an inherited `__init__`, and most locks and futures are never hashed.
_HASHED_AT_FIRST_USE: Final = (asyncio.BaseProtocol, locks.Lock, locks.RLock)
_FUTURES: Final = (asyncio.Future, vars(asyncio.futures)["_PyFuture"])


class OrderedWeakSet(WeakKeyDictionary[Any, None]):
    """A weak set in the order of insertion, for objects whose hashes cannot be replaced."""

    def add(self, member: object) -> None:
        self[member] = None

    def discard(self, member: object) -> None:
        self.pop(member, None)


def set_hash(instance: object, value: int) -> None:
    """Give a new object its hash, unless its subclass has already put it into a set."""
    if _find_hash(instance) is None and type(instance).__weakrefoffset__:
        _HASHES[id(instance)] = value, ref(instance, partial(_HASHES.pop, id(instance)))


def _find_hash(instance: object) -> int | None:
    known = _HASHES.get(id(instance))  # one that a finalizer has added may outlive its object
    return known[0] if known and known[1]() is instance else None


def draw_hash(process: Process, instance: object) -> None:
    set_hash(instance, _next_hash(process, instance))


def _next_hash(process: Process, instance: object) -> int:
    """Return a number that depends on the seed, and on how many such objects came before.

    Only the first run imports a shared package and fills its caches. The objects that this creates
    must not change the hashes of others, so each class is counted alone, and so are imports.
    """
    kind = type(instance), not CURRENT.thread.import_depth
    number = process.hash_counts[kind] = process.hash_counts.get(kind, 0) + 1
    return hash((number, process.hash_seed, number))  # that of integers is the same in each process


def _init(
    process: Process, real_init: Function, instance: object, /, *arguments: Any, **options: Any
) -> None:
    draw_hash(process, instance)
    real_init(instance, *arguments, **options)


def _is_new_future(process: Process, future: object) -> bool:
    return getattr(future, "_loop", None) in process.loops


def _patch_hash(cls: Any, is_new: Callable[[Process, object], bool]) -> MethodPatch:
    """Return a `__hash__`. An object without a hash draws one if it `is_new`."""

    def get_hash(instance: object) -> int:
        inherited: Callable[[object], int] = super(cls, type(instance)).__hash__  # type: ignore[assignment,unused-ignore]  # it is unbound
        if inherited is not object.__hash__:  # a later base class defines equality
            return inherited(instance)
        if (known := _find_hash(instance)) is not None:
            return known
        process, value = current_process(), object.__hash__(instance)
        if process and type(instance).__weakrefoffset__ and is_new(process, instance):
            value = _next_hash(process, instance)
        set_hash(instance, value)
        return value

    return cls, "__hash__", get_hash


def _order_locks(_process: Process, _real: Function, holder: Any, futures: Iterable[Any]) -> None:
    """Implement the helper of `wait` and `as_completed` that would sort futures by address."""
    holder.futures = sorted(futures, key=hash)


def _as_completed(process: Process, real: Function, fs: Any, **options: Any) -> Any:
    """Implement `asyncio.as_completed`, which would start coroutines in the order of addresses."""
    if inspect.isawaitable(fs):
        return real(fs, **options)  # it raises TypeError
    awaitables = sorted(dict.fromkeys(fs), key=partial(_next_hash, process))
    return real([*map(asyncio.ensure_future, awaitables)], **options)


FAKES: Final = [Wrapper(asyncio.as_completed, _as_completed)]
METHODS: Final = [
    *(_patch_hash(cls, lambda *_: False) for cls in _HASHED_AT_INIT + _HASHED_ELSEWHERE),
    *(_patch_hash(cls, lambda *_: True) for cls in _HASHED_AT_FIRST_USE),
    *(_patch_hash(cls, _is_new_future) for cls in _FUTURES),
    *(fake_method(cls, "__init__", _init) for cls in _HASHED_AT_INIT),
    fake_method(_AcquireFutures, "__init__", _order_locks),
]
