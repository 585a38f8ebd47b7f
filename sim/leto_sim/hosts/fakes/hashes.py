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
from collections.abc import Iterable, Iterator
from concurrent.futures._base import _AcquireFutures
from functools import partial
from typing import Any, Final

from leto_sim.hosts import locks
from leto_sim.hosts.current import CURRENT
from leto_sim.hosts.fakes.fake import Function, MethodPatch, Wrapper, fake_method
from leto_sim.hosts.process import Process, current_process

_HASH: Final = "__leto_hash__"  # an attribute; the underscores hide it from the watch of packages
_NO_HASH: Final = -1  # its default in each class; Python never computes this hash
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


def set_hash(instance: Any, value: int) -> None:
    """Give a new object its hash, unless its subclass has already put it into a set."""
    if instance.__leto_hash__ == _NO_HASH and type(instance).__dictoffset__:  # not only slots
        object.__setattr__(instance, _HASH, value)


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


def _hash_of(instance: Any) -> int:
    value: int = instance.__leto_hash__
    if value == _NO_HASH:
        set_hash(instance, value := object.__hash__(instance))
    return value


def _hash_at_first_use(instance: Any) -> int:
    if instance.__leto_hash__ == _NO_HASH and (process := current_process()):
        draw_hash(process, instance)
    return _hash_of(instance)


def _hash_of_future(future: Any) -> int:
    """Return the hash of an asyncio future, which is new if its loop is."""
    if future.__leto_hash__ == _NO_HASH and (process := current_process()):
        is_new = getattr(future, "_loop", None) in process.loops
        set_hash(future, _next_hash(process, future) if is_new else object.__hash__(future))
    return _hash_of(future)


def _order_locks(_process: Process, _real: Function, holder: Any, futures: Iterable[Any]) -> None:
    """Implement the helper of `wait` and `as_completed` that would sort futures by address."""
    holder.futures = sorted(futures, key=hash)


def _as_completed(process: Process, real: Function, fs: Any, **options: Any) -> Any:
    """Implement `asyncio.as_completed`, which would start coroutines in the order of addresses."""
    if inspect.isawaitable(fs):
        return real(fs, **options)  # it raises TypeError
    awaitables = sorted(dict.fromkeys(fs), key=partial(_next_hash, process))
    return real([*map(asyncio.ensure_future, awaitables)], **options)


def _patch_hash(classes: Iterable[type], method: Function) -> Iterator[MethodPatch]:
    for cls in classes:
        yield from ((cls, _HASH, _NO_HASH), (cls, "__hash__", method))


FAKES: Final = [Wrapper(asyncio.as_completed, _as_completed)]
METHODS: Final = [
    *_patch_hash(_HASHED_AT_INIT + _HASHED_ELSEWHERE, _hash_of),
    *_patch_hash(_HASHED_AT_FIRST_USE, _hash_at_first_use),
    *_patch_hash(_FUTURES, _hash_of_future),
    *(fake_method(cls, "__init__", _init) for cls in _HASHED_AT_INIT),
    fake_method(_AcquireFutures, "__init__", _order_locks),
]
