"""A thread's `with` block around an async context, and the task that enters that context for it.

A lost lease cancels its task, but a thread cannot be cancelled. So the task stays in the context
until the thread leaves, and the thread's blocking calls raise `LeaseLost` instead.

Invariants:
    1. A task that holds a lease leaves its context only after the thread, or after `abandon`.
    2. A thread that stops waiting to enter leaves nothing behind.
    3. A thread's exception is never raised in the event loop, which `KeyboardInterrupt` would stop.
"""

import asyncio
import contextlib
import copy
import math
import os
import threading
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager
from contextvars import ContextVar
from typing import Any

from leto_adapters.leases.context import can_be_replaced
from leto_adapters.leases.lease import Lease, leases_of, now_s

# A thread-local variable would not do: a pool's thread may enter a block for one request, and then
# serve other requests before some thread leaves that block.
_OPEN_BLOCKS = ContextVar[tuple["Block[Any]", ...]]("leto_open_blocks", default=())


def check_own_leases() -> None:
    """Raise `LeaseLost` if the calling thread is in a block whose lease is lost."""
    for block in _OPEN_BLOCKS.get():
        if block.is_own and block.holds_leases:
            block.check_leases()


def _forget_left_blocks() -> None:
    if blocks := _OPEN_BLOCKS.get():
        _OPEN_BLOCKS.set(tuple(block for block in blocks if not block.has_left))


class Block[ResultT]:
    """One entry of a thread into an async context.

    The thread calls `wait_until_entered` and `leave`. `run`, `request_end` and `abandon` belong to
    the event loop.

    Attributes:
        has_left: Whether the thread has left the block, or has stopped waiting to enter it.
        leases: The leases that the context holds.
        task: The task that executes `run`, once the loop has created it.
    """

    def __init__(
        self, context: AbstractAsyncContextManager[ResultT], loop: asyncio.AbstractEventLoop
    ) -> None:
        _forget_left_blocks()  # the task copies the context, so each block would keep the last one
        self.has_left = False
        self.leases: tuple[Lease[Any], ...] = ()
        self.task: asyncio.Task[Any] | None = None
        self._context, self._loop = context, loop
        self._process_id, self._thread_id = os.getpid(), threading.get_ident()
        self._entered = Future[ResultT]()
        self._exited = Future[BaseException | None]()  # with the error from `__aexit__`
        self._should_end = threading.Event()
        self._may_exit = asyncio.Event()
        self._block_error: BaseException | None = None

    @property
    def is_own(self) -> bool:
        """True in the thread that has entered the block, but not in its copy after a fork."""
        return threading.get_ident() == self._thread_id and os.getpid() == self._process_id

    @property
    def holds_leases(self) -> bool:
        """True while the thread is in a block that has leases, even lost ones."""
        return bool(self.leases) and not self.has_left

    @property
    def is_held(self) -> bool:
        """True until a lease is lost, the program closes, or the thread leaves.

        It is false in the child of a fork, which would not learn of these events.
        """
        has_ended = self.has_left or self._should_end.is_set() or os.getpid() != self._process_id
        return not has_ended and all(lease.is_valid for lease in self.leases)

    def check_leases(self) -> None:
        """Raise `LeaseLost` if one of the block's leases is lost."""
        for lease in self.leases:
            lease.check()

    def wait_while_held(self, timeout_s: float) -> None:
        """Block until `is_held` is false, or for `timeout_s`."""
        deadline_s = now_s() + timeout_s
        while self.is_held and (remaining_s := deadline_s - now_s()) > 0:
            # The event loop may be too busy to notice that a lease has expired.
            wait_s = min([remaining_s, *(lease.remaining_s for lease in self.leases)])
            self._should_end.wait(None if wait_s == math.inf else wait_s)

    # --- In the thread ---

    def wait_until_entered(self) -> ResultT:
        """Return the context's value, or raise the error with which entering it has failed."""
        value = self._entered.result()
        if self.leases:
            _OPEN_BLOCKS.set((*_OPEN_BLOCKS.get(), self))
        return value

    def leave(self, error: BaseException | None) -> None:
        """Let the task exit the context, or stop entering it. `error` has ended the block."""
        self.has_left = True
        if not (error is None or isinstance(error, Exception)):
            error = asyncio.CancelledError()
        with contextlib.suppress(RuntimeError):  # the loop is closed, so the task has ended
            self._loop.call_soon_threadsafe(self._exit_with, error)

    def wait_until_exited(self, error: BaseException | None) -> None:
        """Wait for the task after `leave(error)`, and raise any new error from the context."""
        if os.getpid() != self._process_id:  # a forked child has no event loop
            return
        exit_error = self._exited.result()
        is_interrupted = not (error is None or isinstance(error, Exception))
        if exit_error is not None and exit_error is not error and not is_interrupted:
            raise exit_error
        if can_be_replaced(error) and any(lease.is_abandoned for lease in self.leases):
            self.check_leases()

    # --- In the event loop ---

    async def run(self) -> None:
        """Enter the context, and exit it when the thread leaves.

        One task does both, because `asyncio.timeout` and task groups require that.
        """
        assert self.task is not None, "this coroutine runs in that task"
        if self._may_exit.is_set():
            return
        try:
            value = await self._context.__aenter__()
        except (Exception, SystemExit) as error:  # noqa: BLE001 - it is the thread's
            self._fail_entry(error)
            return
        self.leases = leases_of(self.task)
        if not self._may_exit.is_set():  # the context may have swallowed the cancellation
            self._entered.set_result(value)
        await self._wait_for_thread()
        await self._exit_context(self._block_error)

    def request_end(self) -> None:
        """Stop waiting to enter, or tell the thread in the block that the program is closing."""
        if self._entered.done():
            self._should_end.set()
        else:
            self._exit_with(asyncio.CancelledError())

    def abandon(self) -> None:
        """Exit the context although the thread is still in its block, and let the leases expire."""
        if not self._may_exit.is_set():
            for lease in self.leases:
                lease.abandon()
            self._exit_with(asyncio.CancelledError())

    def on_task_ended(self, closed_error: Exception) -> None:
        """Wake the thread, whatever it waits for. If it has not entered, it raises the error."""
        if not self._entered.done():
            self._fail_entry(copy.copy(closed_error))
        if not self._exited.done():
            self._exited.set_result(None)

    def _fail_entry(self, error: BaseException) -> None:
        if not self.has_left:  # a thread that has left never reads the error
            self._entered.set_exception(error)

    def _exit_with(self, error: BaseException | None) -> None:
        if self._may_exit.is_set():
            return
        self._block_error = error
        self._should_end.set()
        self._may_exit.set()
        if self.task is not None and not self._entered.done():
            self.task.cancel()

    async def _wait_for_thread(self) -> None:
        while not self._may_exit.is_set():
            try:
                await self._may_exit.wait()
            except asyncio.CancelledError as cancellation:
                self._should_end.set()
                if not self.leases:  # such as the context of a node that has stopped
                    self._exit_with(cancellation)

    async def _exit_context(self, error: BaseException | None) -> None:
        error_type, trace = (None, None) if error is None else (type(error), error.__traceback__)
        try:
            await self._context.__aexit__(error_type, error, trace)
        except (Exception, SystemExit) as exit_error:  # noqa: BLE001 - it is the thread's
            self._exited.set_result(exit_error)
