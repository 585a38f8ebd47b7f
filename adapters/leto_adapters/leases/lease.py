"""A lease that the cluster has granted: its deadline in this process, its renewal and its loss."""

import asyncio
import contextlib
import logging
import os
import threading
import time
from typing import Any, Final

from leto_adapters.leases.claims import Claim

LOGGER: Final = logging.getLogger("leto")  # importing `logs` would load the server

_RENEWALS_PER_TTL: Final = 3
_CLOCK_DRIFT_MAX: Final = 0.01  # by this share, the cluster's clock may be faster than this host's


class LeaseLost(Exception):
    """The error for a block whose lease was not renewed in time.

    Another process may now hold the lock, leadership or job.
    """


def now_s() -> float:
    """Return the monotonic time. On Linux, it also advances while the host is suspended."""
    if hasattr(time, "CLOCK_BOOTTIME"):
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    return time.monotonic()


def remaining_ttl_s(claim: Claim[Any], requested_at_s: float) -> float:
    """Return for how long a lease certainly lasts, whenever the cluster has granted the request."""
    return requested_at_s + claim.ttl_ms / 1000 * (1 - _CLOCK_DRIFT_MAX) - now_s()


_leases_by_task: dict[asyncio.Task[Any], list[Lease[Any]]] = {}


def leases_of(task: asyncio.Task[Any]) -> tuple[Lease[Any], ...]:
    """Return the leases in whose blocks a task is."""
    return tuple(_leases_by_task.get(task, ()))


class Lease[ResultT]:
    """The lease of a running block. It is renewed until `end`, and its loss cancels the task.

    Any thread may use `remaining_s`, `is_valid` and `check`. They read the clock themselves,
    because the event loop may be late.

    Attributes:
        claim: The requests to the cluster.
        task: The task that has entered the block.
        is_abandoned: Whether the lease must expire, instead of being released.
    """

    def __init__(
        self, name: str, claim: Claim[ResultT], value: ResultT, requested_at_s: float
    ) -> None:
        """Start to renew the lease, which the current task has requested at `requested_at_s`."""
        task = asyncio.current_task()
        assert task is not None, "a block runs in a task"
        self.claim, self.task = claim, task
        self.is_abandoned = False
        self._name, self._process_id = name, os.getpid()
        self._requested_at_s = requested_at_s  # of the last request that has succeeded
        self._loss_reason: str | None = None
        self._loss_lock = threading.Lock()
        self._has_cancelled_task = False
        self._earlier_cancellations = task.cancelling()
        self._loop = task.get_loop()
        self._expiry_timer = self._loop.call_later(self.remaining_s, self._on_expiry_timer)
        self._renewal_task = self._loop.create_task(self._renew_periodically(value))
        _leases_by_task.setdefault(task, []).append(self)

    @property
    def remaining_s(self) -> float:
        """The time until the lease is lost, unless it is renewed."""
        return remaining_ttl_s(self.claim, self._requested_at_s)

    @property
    def is_valid(self) -> bool:
        """False once the lease is lost."""
        if self.remaining_s <= 0:
            self._record_loss(f"it was not renewed within {self.claim.ttl_ms / 1000:g} s")
        return self._loss_reason is None

    @property
    def is_inherited(self) -> bool:
        """True in the child of a fork, which does not learn when its parent releases the lease."""
        return os.getpid() != self._process_id

    def check(self) -> None:
        """Raise `LeaseLost` if the lease is lost."""
        if not self.is_valid:
            raise LeaseLost(f"the lease of {self._name!r} is lost: {self._loss_reason}")

    def abandon(self) -> None:
        """Let the lease expire, because a thread is still in its block when the program closes."""
        self.is_abandoned = True
        LOGGER.warning(
            "the lease of %r is left to expire: a thread is still in its block", self._name
        )

    def end(self) -> bool:
        """Stop renewing; return whether the loss is the only reason for the task's cancellation."""
        self._stop_keeping()
        _leases_by_task[self.task].remove(self)
        if not _leases_by_task[self.task]:
            del _leases_by_task[self.task]
        return self._has_cancelled_task and self.task.uncancel() <= self._earlier_cancellations

    def _record_loss(self, reason: str) -> None:
        with self._loss_lock:
            if self._loss_reason is not None:
                return
            self._loss_reason = reason
        LOGGER.warning("the lease of %r is lost: %s", self._name, reason)

    def _stop_keeping(self) -> None:
        self._expiry_timer.cancel()
        self._renewal_task.cancel()

    def _cancel_block(self) -> None:
        self._stop_keeping()
        self._has_cancelled_task = self.task.cancel()

    def _on_expiry_timer(self) -> None:
        if self.is_valid:
            self._expiry_timer = self._loop.call_later(self.remaining_s, self._on_expiry_timer)
        else:
            self._cancel_block()

    async def _renew_periodically(self, value: ResultT) -> None:
        interval_s = self.claim.ttl_ms / 1000 / _RENEWALS_PER_TTL
        requested_at_s = self._requested_at_s
        while True:
            await asyncio.sleep(requested_at_s + interval_s - now_s())
            requested_at_s = now_s()
            if self.is_valid:
                with contextlib.suppress(Exception):  # the next round tries again
                    self._on_answer(await self.claim.try_renew(value), requested_at_s)
            else:  # the timer is late, as after a suspend of the host
                self._cancel_block()

    def _on_answer(self, renewed: ResultT | None, requested_at_s: float) -> None:
        if not self.is_valid:
            return
        if renewed is None:
            self._record_loss("the cluster has refused to renew it")
            self._cancel_block()
        else:
            self._requested_at_s = requested_at_s
