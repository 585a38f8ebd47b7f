"""The ordinary context manager with which threads enter an async one."""

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager

from leto_adapters.leases.context import block_to_leave, parse_timeout
from leto_adapters.threads.blocks import Block, check_own_leases
from leto_adapters.threads.loop import LoopThread


class BlockingContext[ResultT](AbstractContextManager[ResultT]):
    """A thread's lock, leadership or job. A blocking `lock`, `lead` or `job` returns one.

    A thread cannot be cancelled. If its lease is lost, the blocking calls that it then begins in
    the block raise `LeaseLost`, and so does the end of the block.

    A context can be kept, and entered by several threads. Each of them gets a lease of its own, and
    `is_held` and `wait_until_lost` refer to that. In other threads, they refer to all these leases.
    """

    def __init__(self, context: AbstractAsyncContextManager[ResultT], loop: LoopThread) -> None:
        """Wrap `context`, which will run on `loop`."""
        self._context = context
        self._loop = loop
        self._blocks: list[Block[ResultT]] = []

    @property
    def is_held(self) -> bool:
        """True while the block runs and its lease is valid, until `close` begins."""
        blocks = self._blocks_of_caller()
        return bool(blocks) and all(block.is_held for block in blocks)

    def wait_until_lost(self, timeout_s: float | None = None) -> bool:
        """Block until `is_held` is false.

        Args:
            timeout_s: How long to wait, or None for no limit.

        Returns:
            True if the lease is not held, and False if the time has passed.

        Raises:
            ValueError: `timeout_s` is negative.
        """
        limit_s = parse_timeout(timeout_s)
        if not (blocks := self._blocks_of_caller()):
            return True
        blocks[-1].wait_while_held(limit_s)
        return not blocks[-1].is_held

    def __enter__(self) -> ResultT:
        """Enter the async context on the loop, and block until that succeeds or fails."""
        self._loop.check_open()
        check_own_leases()
        block = self._loop.new_block(self._context)
        try:
            self._loop.start(block)
            value = block.wait_until_entered()
            check_own_leases()  # this thread may have waited long, or have been paused
            self._blocks.append(block)
        except BaseException as error:  # also from a signal handler
            block.leave(error)
            raise
        return value

    def __exit__(self, _error_type: object, error: BaseException | None, _trace: object) -> None:
        """Pass the block's outcome to the async context, and raise any new error from its exit."""
        block = block_to_leave(self._blocks_of_caller(), lambda block: block.is_own)
        self._blocks.remove(block)
        block.leave(error)
        block.wait_until_exited(error)

    def _blocks_of_caller(self) -> Sequence[Block[ResultT]]:
        """Return the blocks of the calling thread, or all blocks if it has entered none."""
        blocks = list(self._blocks)
        return [block for block in blocks if block.is_own] or blocks
