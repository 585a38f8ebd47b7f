"""Distributed locks and leader election for a replicated `Machine`.

Both are leases, which the machine's own commands acquire, renew and release.
"""

import asyncio
import contextlib
from typing import TYPE_CHECKING

import attrs

from leto.replicated.machine import context_of
from leto_adapters.leases import LeaseContext

if TYPE_CHECKING:
    from leto_adapters.replicated.machine import Machine


@attrs.frozen
class Lease:
    """The replicated state of a lock that is held."""

    node: str  # the name of the holder's node
    key: str  # a random id of the holder
    token: int
    until_ms: int  # the expiry time, on the log's clock


class LockContext(LeaseContext[int]):
    """A context manager that holds a lock of a `Machine` and yields its fencing token."""

    def __init__(self, machine: "Machine", name: str, ttl_s: float) -> None:
        """Prepare to hold the lock `name`, stored in the state machine, for `ttl_s` at a time."""
        super().__init__(ttl_s, context_of(machine), name, is_exclusive=True)
        self._machine = machine
        self._name = name
        self._other_lease: Lease | None = None  # the lease that blocked the last attempt

    async def _try_acquire(self) -> int | None:
        """Acquire or renew the lock; return its fencing token, or None if it has another holder.

        `_take_lease` is a replicated command that returns the lock's current lease. This context
        holds the lock if the lease has its random holder id (`_holder_id`).
        """
        name, node_name = self._name, self._machine._caller.node.name  # noqa: SLF001
        lease = await self._machine._take_lease(name, self._holder_id, node_name, self._ttl_ms)  # noqa: SLF001
        self._other_lease = lease if lease.key != self._holder_id else None
        return None if self._other_lease else lease.token

    async def _try_renew(self, held: int) -> bool:
        """Renew the lock, and return whether its fencing token is still `held`."""
        return await self._try_acquire() == held

    async def _wait_until_free(self) -> None:
        """Wait until the other holder's lease changes or expires."""
        machine, name, other_lease = self._machine, self._name, self._other_lease
        assert other_lease is not None, "the last attempt found another holder"
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(max(other_lease.until_ms - machine.now_ms, 0) / 1000):
                await machine._caller.wait_until(lambda: machine._leases.get(name) != other_lease)  # noqa: SLF001

    async def _release(self, *, has_failed: bool) -> None:  # noqa: ARG002 - released either way
        """Release the lock if this context holds it, whether or not the `with` block raised."""
        await self._machine._release_lease(self._name, self._holder_id)  # noqa: SLF001
