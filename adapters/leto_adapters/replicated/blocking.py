"""`replicate` for programs without asyncio: Flask, Django, threads, trio.

Responsible for the node's beginning and end. That its commands return when they are done, and locks and jobs are
ordinary blocks, is known to `leto_adapters.threads`.
"""

import atexit
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Self, TypeVar

from leto.raft import Config
from leto.raft.events import ReadPolicy
from leto.server.program import NodeStopped
from leto_adapters.certificates import Tls
from leto_adapters.replicated.machine import Machine
from leto_adapters.replicated.startup import JOIN_TIMEOUT_S, replicate
from leto_adapters.threads import BlockingContext, BlockingProxy, LoopThread, as_coroutine

ResultT = TypeVar("ResultT")
SharedT = TypeVar("SharedT", bound=Machine)


def replicate_blocking(
    machine: SharedT,
    *,
    name: str,
    directory: str | Path,
    address: str,
    join: str | Sequence[str] | None = None,
    config: Config | None = None,
    patience_s: float | None = JOIN_TIMEOUT_S,
    tls: Tls | None = None,
    advertise: str | None = None,
    pass_over: Sequence[int] = (),
    shared_by_workers: bool = False,
    timeout_s: float | None = None,
) -> "Blocking[SharedT]":
    """Run a node that replicates `machine`, until `close` or the end of a block or of the program.

    It returns when the node is a voter of its cluster. Arguments and errors are those of `replicate`.
    """
    return Blocking(
        machine,
        replicate(
            machine,
            name=name,
            directory=directory,
            address=address,
            join=join,
            config=config,
            patience_s=patience_s,
            tls=tls,
            advertise=advertise,
            pass_over=pass_over,
            shared_by_workers=shared_by_workers,
            timeout_s=timeout_s,
        ),
    )


class Blocking(BlockingProxy[SharedT]):
    """A replicated machine for programs with threads: its commands return when they are done."""

    def __init__(self, machine: SharedT, running: AbstractAsyncContextManager[SharedT]) -> None:
        super().__init__(machine, LoopThread(NodeStopped("it was closed")))
        self._running = BlockingContext(running, self._loop)
        try:
            self._running.__enter__()
        except BaseException:
            self._loop.close()
            raise
        atexit.register(self.close)

    def read(
        self, look: Callable[[SharedT], ResultT], *, policy: ReadPolicy = ReadPolicy.INDEX
    ) -> ResultT:
        """Look at the machine when nothing is missing that was acknowledged anywhere before."""
        self._loop.check_open()
        read = self._target.read(look, policy=policy)
        return self._loop.run(as_coroutine(read))

    def close(self) -> None:
        """End the node."""
        atexit.unregister(self.close)
        try:
            self._running.__exit__(None, None, None)
        finally:
            self._loop.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
