"""Distributed locks and leader election for a replicated `Machine`.

Both are leases, which the machine's own commands acquire, renew and release.

A waiter's place in a lock's line is a lease too, so the line needs no commands of its own. The
tokens of these leases give the order. Their names are those of a fixed number of *slots*, so that a
host finds them without a scan of all leases, and dead waiters leave little behind.
"""

import asyncio
import contextlib
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Final

import attrs

from leto.replicated.machine import context_of
from leto_adapters.leases.claims import PLACE_TTL_MAX_MS, Claim, Outcome
from leto_adapters.leases.context import LeaseContext

if TYPE_CHECKING:
    from leto_adapters.replicated.machine import Machine

_SLOT_COUNT: Final = 64  # a process needs one; further processes wait for a free slot


@attrs.frozen
class Lease:
    """The replicated state of a lock that is held."""

    node: str  # the name of the holder's node
    key: str  # a random id of the holder
    token: int
    until_ms: int  # the expiry time, on the log's clock


def lock_context(
    machine: "Machine", name: str, ttl_s: float, timeout_s: float | None
) -> LeaseContext[int]:
    """Return a context manager that holds the lock `name` and yields its fencing token."""
    return LeaseContext(
        partial(LockClaim, machine, name),
        owner=context_of(machine),
        name=name,
        is_exclusive=True,
        ttl_s=ttl_s,
        timeout_s=timeout_s,
    )


@lru_cache(maxsize=128)
def _slots_of(name: str) -> tuple[str, ...]:
    return tuple(f"waiter:{number}:{name}" for number in range(_SLOT_COUNT))


class LockClaim(Claim[int]):
    """A claim of a lock of a `Machine`."""

    def __init__(self, machine: "Machine", name: str, ttl_ms: int) -> None:
        super().__init__(ttl_ms)
        self._machine, self._name = machine, name
        self._caller = machine._caller  # noqa: SLF001
        self._place_ttl_ms = min(ttl_ms, PLACE_TTL_MAX_MS)
        self._slot: str | None = None  # the one that this claim has asked for
        self._place: Lease | None = None  # the lease of that slot
        self._may_have_lock = False

    async def try_acquire(self) -> int | None:
        """Acquire the lock if it is this claim's turn; return its fencing token, or None."""
        if self._find_blocker() is not None:
            await self._keep_place()  # the first command also brings a stale copy up to date
            if self._find_blocker() is not None:
                return None
        self._may_have_lock = True  # in case no answer comes
        lease = await self._take(self._name, self.ttl_ms)
        self._may_have_lock = lease is not None
        return None if lease is None else lease.token

    async def wait_until_free(self) -> None:
        """Wait until the lease just ahead changes or expires, or the own place needs a renewal."""
        if (blocker := self._find_blocker()) is None:
            return
        name, lease = blocker
        wake_at_ms = min(lease.until_ms, self._renew_place_at_ms)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout((wake_at_ms - self._now_ms) / 1000):
                await self._caller.wait_until(lambda: self._machine._leases.get(name) != lease)  # noqa: SLF001

    async def try_renew(self, held: int) -> int | None:
        """Renew the lock, and return its fencing token if that is still `held`."""
        lease = await self._take(self._name, self.ttl_ms)
        return held if lease is not None and lease.token == held else None

    async def release(self, outcome: Outcome) -> None:  # noqa: ARG002 - released either way
        """Release the lock and the place in its line, which usually takes one log entry."""
        release = partial(self._machine._release_lease, key=self.holder_id)  # noqa: SLF001
        if self._slot is not None and self._may_have_lock:
            await asyncio.gather(release(self._slot), release(self._name), return_exceptions=True)
        elif self._slot is not None or self._may_have_lock:
            await release(self._slot or self._name)

    @property
    def _now_ms(self) -> int:
        return self._caller.log_time.now_ms

    @property
    def _renew_place_at_ms(self) -> int:
        if self._place is not None:
            return self._place.until_ms - self._place_ttl_ms // 2
        return self._now_ms + (0 if self._free_slots() else self._place_ttl_ms // 2)

    def _find_blocker(self) -> tuple[str, Lease] | None:
        """Return the waiter just ahead, or else the lock's holder, by this node's copy."""
        leases = self._machine._leases  # noqa: SLF001
        if not leases:
            return None
        now_ms, own_place = self._now_ms, self._place
        ahead = [
            (slot, place)
            for slot in _slots_of(self._name)
            if (place := leases.get(slot)) is not None
            and place.until_ms > now_ms
            and place.key != self.holder_id
            and (own_place is None or place.token < own_place.token)
        ]
        if ahead:
            return max(ahead, key=lambda waiter: waiter[1].token)
        holder = leases.get(self._name)
        return (self._name, holder) if holder is not None and holder.until_ms > now_ms else None

    def _free_slots(self) -> list[str]:
        """Return the slots that dead waiters have left, or else those that are empty."""
        leases, now_ms = self._machine._leases, self._now_ms  # noqa: SLF001
        places = {slot: leases.get(slot) for slot in _slots_of(self._name)}
        expired = [slot for slot, place in places.items() if place and place.until_ms <= now_ms]
        return expired or [slot for slot, place in places.items() if place is None]

    async def _keep_place(self) -> None:
        """Join the line, or renew the place in it if that is due."""
        if self._place is not None and self._now_ms < self._renew_place_at_ms:
            return
        if self._slot is None and (slots := self._free_slots()):
            self._slot = slots[int(self.holder_id, 16) % len(slots)]  # rivals choose others
        if self._slot is not None:
            self._place = await self._take(self._slot, self._place_ttl_ms)
            if self._place is None:
                self._slot = None

    async def _take(self, name: str, ttl_ms: int) -> Lease | None:
        """Acquire or renew the lease `name`; return None if it has another holder."""
        node_name = self._caller.node.name
        lease = await self._machine._take_lease(name, self.holder_id, node_name, ttl_ms)  # noqa: SLF001
        return lease if lease.key == self.holder_id else None
