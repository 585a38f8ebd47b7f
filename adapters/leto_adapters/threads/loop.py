"""An event loop in a background thread, which runs the calls and blocks of other threads.

Invariants:
    1. Each thread that waits for the loop gets an answer, also if the loop is closed meanwhile.
    2. Closing waits for the program's threads only for a bounded time. It does not release the
       lease of a thread that is still in its block.
"""

import asyncio
import concurrent.futures
import copy
import os
import sys
import threading
from collections import deque
from collections.abc import Coroutine
from contextlib import AbstractAsyncContextManager, ExitStack
from contextvars import copy_context
from typing import Any, Final

from leto.server.program import Refused
from leto_adapters.threads.blocks import Block, check_own_leases

_LEAVE_TIMEOUT_S: Final = 2.0  # how long `close` waits for threads to leave their blocks
_CANCEL_TIMEOUT_S: Final = 1.0  # and how long for tasks that it has cancelled
_WAKE_TIMEOUT_S: Final = 0.25  # how long a call counts on another thread to wake the loop


class _Call[ResultT]:
    """A coroutine that a thread waits for.

    Attributes:
        running: A lock that is held until the task or the loop has ended. It is much faster than a
            `concurrent.futures.Future`.
    """

    def __init__(self, coroutine: Coroutine[Any, Any, ResultT]) -> None:
        self.coroutine = coroutine
        self.context = copy_context()
        self.task: asyncio.Task[ResultT] | None = None
        self.running = threading.Lock()
        self.running.acquire()


class LoopThread:
    """An event loop that runs in a background thread.

    Args:
        closed_error: The exception that calls raise once `close` has begun.
    """

    def __init__(self, closed_error: Exception) -> None:
        self._closed_error = closed_error
        self._is_open = True
        self._has_stopped = False
        self._close_lock = threading.RLock()  # reentrant, because a signal handler may call `close`
        # What threads wait for. Each adds its entry before it reads one of the two flags, and
        # `close` sets the flag before it reads the entries. A lock would slow concurrent calls.
        self._new_calls = deque[_Call[Any]]()
        self._blocks: dict[Block[Any], None] = {}
        self._started_calls: dict[asyncio.Task[Any], _Call[Any]] = {}
        self._is_waking = False  # whether `_start_calls` is scheduled, or is about to be
        self._resource: Block[Any] | None = None
        self._loop = asyncio.new_event_loop()
        self._process_id: int | None = os.getpid()  # None once the thread has ended
        self._thread = threading.Thread(target=self._run_loop, name="leto", daemon=True)
        self._thread.start()

    def open[ResultT](self, resource: AbstractAsyncContextManager[ResultT]) -> ResultT:
        """Enter the context of the node or connection until `close`, which a failure calls too."""
        self._resource = block = self.new_block(resource)
        try:
            self.start(block)
            return block.wait_until_entered()
        except BaseException:  # after an interrupt, the node is still starting
            self.close()
            raise

    def check_open(self) -> None:
        """Raise `closed_error` if `close` has begun."""
        if not self._is_open:
            raise copy.copy(self._closed_error)  # raising an exception changes its traceback

    def run[ResultT](self, coroutine: Coroutine[Any, Any, ResultT]) -> ResultT:
        """Run a coroutine on the loop, and block until it returns.

        Raises:
            LeaseLost: This thread is in a block whose lease is lost. The coroutine has not started.
            Refused: This process has inherited the loop through a fork.
        """
        try:
            self.check_open()
            self._check_process()
            check_own_leases()
        except Exception:
            coroutine.close()
            raise
        call = _Call(coroutine)
        self._new_calls.append(call)
        if not self._has_stopped:
            self._wait_until_ended(call)
        if call.task is None:
            coroutine.close()
        elif call.task.done() and not call.task.cancelled():
            return call.task.result()
        self.check_open()
        raise concurrent.futures.CancelledError

    def new_block[ResultT](self, context: AbstractAsyncContextManager[ResultT]) -> Block[ResultT]:
        """Return a block of the calling thread, which `start` then enters."""
        return Block(context, self._loop)

    def start(self, block: Block[Any]) -> None:
        """Start the task of a block."""
        self._check_process()
        self._blocks[block] = None
        try:
            self.check_open()
            self._loop.call_soon_threadsafe(self._start_task, block)
        except Exception:
            self._blocks.pop(block, None)
            self.check_open()  # the loop may just have been closed
            raise

    def close(self) -> None:
        """End the threads' blocks, exit the resource and stop the loop, unless that has begun."""
        with self._close_lock:
            was_open, self._is_open = self._is_open, False
            if not (was_open and self._has_thread):
                return
            blocks = [block for block in list(self._blocks) if block is not self._resource]
            # This thread cannot leave a block while it waits here.
            awaited = [block for block in blocks if not (block.is_own and block.holds_leases)]
            with ExitStack() as later_steps:  # they also run after a second Ctrl-C
                later_steps.callback(self._stop)
                later_steps.callback(self._exit_resource)
                self._wait_for(_end_blocks(blocks, awaited))

    def _run_loop(self) -> None:
        try:
            self._loop.run_forever()
        finally:
            self._process_id = None

    @property
    def _has_thread(self) -> bool:
        """False after the loop's end, in the child of a fork, and while Python shuts down."""
        return self._process_id == os.getpid() and not sys.is_finalizing()

    def _check_process(self) -> None:
        if not self._has_thread:
            self.check_open()
            raise Refused("the object belongs to the parent process: create it after the fork")

    def _wait_until_ended(self, call: _Call[Any]) -> None:
        """Wait for a queued call, and wake the loop unless another thread has undertaken that.

        A wake-up is a system call, which hands the interpreter lock to another thread. So calls
        share one. But a signal may interrupt the other thread, so this one does not rely on it.
        """
        if self._is_waking and call.running.acquire(timeout=_WAKE_TIMEOUT_S):
            return
        self._is_waking = True
        try:
            self._loop.call_soon_threadsafe(self._start_calls)
        except RuntimeError:
            if not self._has_stopped:  # otherwise the loop has just been closed
                raise
        call.running.acquire()

    def _start_calls(self) -> None:
        self._is_waking = False
        while self._new_calls:
            call = self._new_calls.popleft()
            call.task = self._loop.create_task(call.coroutine, context=call.context)
            self._started_calls[call.task] = call
            call.task.add_done_callback(self._on_call_ended)

    def _on_call_ended(self, task: asyncio.Task[Any]) -> None:
        if not task.cancelled():
            task.exception()  # or asyncio would log it if the thread has stopped waiting
        self._started_calls.pop(task).running.release()

    def _start_task(self, block: Block[Any]) -> None:
        block.task = self._loop.create_task(block.run())
        block.task.add_done_callback(lambda _task: self._on_task_ended(block))

    def _on_task_ended(self, block: Block[Any]) -> None:
        self._blocks.pop(block, None)
        block.on_task_ended(self._closed_error)

    def _wait_for(self, step: Coroutine[Any, Any, None]) -> None:
        asyncio.run_coroutine_threadsafe(step, self._loop).result()

    def _exit_resource(self) -> None:
        if self._resource is not None and self._resource.task is not None:
            self._resource.leave(None)
            self._resource.wait_until_exited(None)

    def _stop(self) -> None:
        try:
            self._wait_for(_cancel_other_tasks())
        finally:
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()
            self._has_stopped = True
            # These have come too late, or their tasks have ignored the cancellation.
            for call in *self._new_calls.copy(), *self._started_calls.values():
                call.running.release()
            for block in list(self._blocks):
                self._on_task_ended(block)
            self._loop.close()


async def _end_blocks(blocks: list[Block[Any]], awaited: list[Block[Any]]) -> None:
    """Ask all blocks to end, wait a while for some of them, and abandon those that remain."""
    for block in blocks:
        block.request_end()
    try:
        if tasks := [block.task for block in awaited if block.task is not None]:
            await asyncio.wait(tasks, timeout=_LEAVE_TIMEOUT_S)
    finally:
        for block in blocks:
            block.abandon()


async def _cancel_other_tasks() -> None:
    if tasks := asyncio.all_tasks() - {asyncio.current_task()}:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks, timeout=_CANCEL_TIMEOUT_S)
