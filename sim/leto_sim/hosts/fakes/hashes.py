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
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from leto_sim.hosts import locks
from leto_sim.hosts.current import CURRENT
from leto_sim.hosts.fakes.fake import Function, Wrapper, fake_method
from leto_sim.hosts.process import Process, current_process

_HASH: Final = "__leto_hash__"  # an attribute; the underscores hide it from the watch of packages
_CLASSES: Final = (
    *(asyncio.Future, vars(asyncio.futures)["_PyFuture"], concurrent.futures.Future),
    *(asyncio.Barrier, asyncio.Condition, asyncio.Event, asyncio.Lock, asyncio.Semaphore),
    *(asyncio.Queue, asyncio.Server, asyncio.StreamReader, asyncio.StreamWriter),
    *(asyncio.BaseTransport, asyncio.TaskGroup, asyncio.Timeout),
    *(threading.Barrier, threading.Condition, threading.Event, threading.Semaphore),
    *(queue.Queue, vars(queue)["_PySimpleQueue"]),
    *(http.client.HTTPConnection, socketserver.BaseRequestHandler, socketserver.BaseServer),
)
# These get their hashes in `threads`, as tasks do. A socket has that of its descriptor.
_OTHER_CLASSES: Final = (
    asyncio.BaseEventLoop,
    concurrent.futures.ThreadPoolExecutor,
    threading.Thread,
)


def set_hash(instance: object, value: int) -> None:
    """Give a new object its hash, unless its subclass has already put it into a set."""
    if _find_hash(instance) is None:
        with suppress(AttributeError):  # it has only slots
            object.__setattr__(instance, _HASH, value)


def _find_hash(instance: object) -> int | None:
    try:
        value: int = object.__getattribute__(instance, _HASH)  # it calls no `__getattr__`
    except AttributeError:
        return None
    return value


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


def _hash_of(instance: object) -> int:
    if (value := _find_hash(instance)) is None:
        set_hash(instance, value := object.__hash__(instance))
    return value


def _hash_of_protocol(protocol: object) -> int:
    """Draw a hash at its first use, because a protocol seldom calls an inherited `__init__`."""
    if _find_hash(protocol) is None and (process := current_process()):
        draw_hash(process, protocol)
    return _hash_of(protocol)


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
    *(fake_method(cls, "__init__", _init) for cls in (*_CLASSES, locks.Lock, locks.RLock)),
    *((cls, "__hash__", _hash_of) for cls in (*_CLASSES, *_OTHER_CLASSES, locks.Lock, locks.RLock)),
    (asyncio.BaseProtocol, "__hash__", _hash_of_protocol),
    fake_method(vars(concurrent.futures._base)["_AcquireFutures"], "__init__", _order_locks),  # noqa: SLF001
]
