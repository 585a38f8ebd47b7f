"""A dict, a counter, a lock and a queue on the keys of a cluster.

Responsible for how each is kept in Redis's types, so that any client can look at it. Values are JSON, of the
types that a field of a `leto_adapters.replicated.Machine` may have.
"""

import asyncio
from contextlib import AbstractAsyncContextManager
from typing import Any, Final, Generic, TypeVar, cast

import attrs

from leto.replicated.codec import Codec
from leto.replicated.encoding import from_bytes, to_bytes
from leto.replicated.values import codec_of
from leto_adapters.client import scripts
from leto_adapters.client.session import Session
from leto_adapters.leases import LeaseContext
from leto_adapters.threads import Asynchronous

T = TypeVar("T")

POLL_INTERVAL_S: Final = 0.1  # how often it is asked whether something is free


class Primitive(Asynchronous):
    """Something under a name."""

    def __init__(self, session: Session, name: str) -> None:
        self._session = session
        self._name = name


class Counter(Primitive):
    """Counts: a Redis number."""

    async def add(self, number: int = 1) -> int:
        """Count, once; return the new value."""
        return int(await self._session.write("INCRBY", self._name, number))

    async def value(self) -> int:
        """What it has come to."""
        return int(await self._session.read("GET", self._name) or 0)


class ReplicatedDict(Primitive, Generic[T]):
    """Values by text: a Redis hash."""

    def __init__(self, session: Session, name: str, kind: type[T]) -> None:
        super().__init__(session, name)
        self._codec = codec_of(kind)

    async def get(self, key: str) -> T | None:
        """The value of a key."""
        return self._decode_value(await self._session.read("HGET", self._name, key))

    async def items(self) -> dict[str, T]:
        """All of it."""
        found = await self._session.read("HGETALL", self._name)
        return {key.decode(): cast("T", self._decode_value(value)) for key, value in found.items()}

    async def set(self, key: str, value: T) -> None:
        """Give a key a value."""
        await self._session.write("HSET", self._name, key, to_bytes(self._codec.encode(value)))

    async def setdefault(self, key: str, value: T) -> T:
        """Give a key a value unless it has one; return what it has."""
        await self._session.write("HSETNX", self._name, key, to_bytes(self._codec.encode(value)))
        return cast("T", await self.get(key))

    async def pop(self, key: str) -> bool:
        """Delete a key; tell if it had a value."""
        return bool(await self._session.write("HDEL", self._name, key))

    def _decode_value(self, data: bytes | None) -> T | None:
        return None if data is None else cast("T", self._codec.decode(from_bytes(data)))


class LockContext(LeaseContext[int]):
    """The block that holds a lock; it is given the token."""

    def __init__(self, session: Session, name: str, ttl_s: float, holder: str) -> None:
        super().__init__(ttl_s, session, name, is_exclusive=True)
        self._session = session
        self._name = name
        self._holder = holder
        self._remaining_ttl_ms = 0  # by another one

    async def _try_acquire(self) -> int | None:
        arguments = (self._key, self._ttl_ms, self._holder)
        keys = (self._name, f"{self._name}:tokens")
        token, self._remaining_ttl_ms = await self._session.write(
            "EVAL", scripts.ACQUIRE_LOCK, len(keys), *keys, *arguments
        )
        return token or None

    async def _try_renew(self, held: int) -> bool:
        return await self._try_acquire() == held

    async def _wait_until_free(self) -> None:
        await asyncio.sleep(min(max(self._remaining_ttl_ms, 1) / 1000, POLL_INTERVAL_S))

    async def _release(self, *, has_failed: bool) -> None:  # noqa: ARG002 - the block's own affair
        await self._session.write("EVAL", scripts.RELEASE_LOCK, 1, self._name, self._key)


@attrs.frozen
class Job(Generic[T]):
    """An element of a queue that a worker has."""

    number: int
    item: T


class Queue(Primitive, Generic[T]):
    """A queue whose elements are not lost with the worker that has one: a Redis list."""

    def __init__(self, session: Session, name: str, kind: type[T]) -> None:
        super().__init__(session, name)
        self.codec = codec_of(kind)

    async def put(self, item: T) -> int:
        """Put an element at the end; return its number."""
        data = to_bytes(self.codec.encode(item))
        keys = (self._name, f"{self._name}:last")
        return int(await self._session.write("EVAL", scripts.PUT_JOB, len(keys), *keys, data))

    async def length(self) -> int:
        """How many elements wait."""
        return int(await self._session.read("LLEN", self._name))

    def job(self, *, ttl_s: float = 30) -> AbstractAsyncContextManager[Job[T]]:
        """Wait for an element, and have it while a block runs.

        It is done when the block ends, and waits again if that raises. If the worker dies it waits
        again after `ttl_s`: what there was to do may then have been done.
        """
        return JobContext(self._session, self._name, self.codec, ttl_s)


class JobContext(LeaseContext[Job[T]]):
    """The block that has an element."""

    def __init__(self, session: Session, name: str, codec: Codec, ttl_s: float) -> None:
        super().__init__(ttl_s, session, name, is_exclusive=False)
        self._session = session
        self._keys = name, f"{name}:until", f"{name}:taken"
        self._codec = codec

    async def _run_script(self, script: str, *arguments: object) -> Any:  # noqa: ANN401 - the script's
        keys = self._keys
        return await self._session.write("EVAL", script, len(keys), *keys, self._key, *arguments)

    async def _try_acquire(self) -> Job[T] | None:
        found = await self._run_script(scripts.TAKE_JOB, self._ttl_ms)
        if found is None:
            return None
        number, _, data = found.partition(b" ")
        return Job(int(number), cast("T", self._codec.decode(from_bytes(data))))

    async def _try_renew(self, held: Job[T]) -> bool:  # noqa: ARG002 - a key has one
        return bool(await self._run_script(scripts.RENEW_JOB, self._ttl_ms))

    async def _wait_until_free(self) -> None:
        await asyncio.sleep(POLL_INTERVAL_S)

    async def _release(self, *, has_failed: bool) -> None:
        await self._run_script(scripts.FINISH_JOB, "failed" if has_failed else "done")
