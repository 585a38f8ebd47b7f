"""An event loop in a background thread, which runs the calls and blocks of other threads.

Invariants:
    1. Each thread that waits for the loop gets an answer, also if the loop is closed meanwhile.
    2. Closing waits for the program's threads only for a bounded time. It does not release the
       lease of a thread that is still in its block.
"""

import asyncio
import concurrent.futures
import copy
import threading
from collections.abc import Coroutine
from contextlib import AbstractAsyncContextManager
from typing import Any, Final, TypeVar

from leto.server.program import Refused
from leto_adapters.threads.blocks import Block, check_own_leases

ResultT = TypeVar("ResultT")

_LEAVE_TIMEOUT_S: Final = 2.0  # how long `close` waits for threads to leave their blocks
_CANCEL_TIMEOUT_S: Final = 1.0  # and how long for tasks that it has cancelled


class LoopThread:
    """An event loop that runs in a background thread.

    Args:
        closed_error: The exception that calls raise once `close` has begun.
    """

    def __init__(self, closed_error: Exception) -> None:
        self._closed_error = closed_error
        self._is_open = True
        # Both are reentrant, because a signal handler may call `close`.
        self._submit_lock, self._close_lock = threading.RLock(), threading.RLock()
        self._calls: dict[concurrent.futures.Future[Any], None] = {}  # those without an answer
        self._blocks: dict[Block[Any], None] = {}  # those whose task has not ended
        self._resource: Block[Any] | None = None
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="leto", daemon=True)
        self._thread.start()

    def open(self, resource: AbstractAsyncContextManager[ResultT]) -> ResultT:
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

    def run(self, coroutine: Coroutine[Any, Any, ResultT]) -> ResultT:
        """Run a coroutine on the loop, and block until it returns.

        Raises:
            LeaseLost: This thread is in a block whose lease is lost. The coroutine has not started.
        """
        call = self._submit(coroutine)
        try:
            return call.result()
        except concurrent.futures.CancelledError:
            self.check_open()
            raise

    def new_block(self, context: AbstractAsyncContextManager[ResultT]) -> Block[ResultT]:
        """Return a block of the calling thread, which `start` then enters."""
        return Block(context, self._loop)

    def start(self, block: Block[Any]) -> None:
        """Start the task of a block."""

        def on_task_ended(_call: object) -> None:
            self._blocks.pop(block, None)
            block.on_task_ended(copy.copy(self._closed_error))

        if not self._thread.is_alive():
            self.check_open()
            raise Refused("the object belongs to the parent process: create it after the fork")
        with self._submit_lock:
            call = self._submit(block.run(), is_exempt=block is self._resource)
            self._blocks[block] = None
            call.add_done_callback(on_task_ended)

    def close(self) -> None:
        """End the threads' blocks, exit the resource and stop the loop, unless that has begun."""
        with self._close_lock:
            with self._submit_lock:
                was_open, self._is_open = self._is_open, False
                blocks = [block for block in list(self._blocks) if block is not self._resource]
            if not (was_open and self._thread.is_alive()):
                return
            awaited = [block for block in blocks if block.has_left or not block.is_own]
            try:
                self._wait_for(_end_blocks(blocks, awaited))
            finally:
                try:
                    self._exit_resource()
                finally:
                    self._stop()

    def _submit(
        self, coroutine: Coroutine[Any, Any, ResultT], *, is_exempt: bool = False
    ) -> concurrent.futures.Future[ResultT]:
        with self._submit_lock:
            try:
                self.check_open()
                if not is_exempt:
                    check_own_leases()
            except BaseException:
                coroutine.close()
                raise
            call = asyncio.run_coroutine_threadsafe(coroutine, self._loop)
            self._calls[call] = None
            call.add_done_callback(self._calls.pop)
        return call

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
            for call in list(self._calls):  # their tasks have ignored the cancellation
                call.cancel()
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
