"""A node that runs in a program: what it is asked, from any event loop.

Responsible for turning its answers into results and exceptions. How it is started is `starting`'s business.
"""

import asyncio
import os
import re
from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import Any, Final, Generic, TypeVar

from leto.raft.actions import Readable, RoleName
from leto.raft.events import ReadPolicy
from leto.raft.status import Status
from leto.server.program import (
    NodeStopped,
    NotDone,
    Refused,
    ResultCallback,
    Unknown,
)
from leto.server.program.watchers import Watchers
from leto.server.server import Server
from leto.server.world import ClockTicked, LogLevel, Stop
from leto_adapters import logs
from leto_adapters.clock import monotonic_us
from leto_adapters.runtime import Runtime

_ARGUMENT_BY_FLAG: Final = {
    "-raftdir": "directory=",
    "-join": "join=",
    "-id ": "name=",
    "-raftbind": "address=",
    "-listen": "address=",
    "-advertise": "advertise=",
}
_FLAG_PATTERN: Final = re.compile(rf"(?<!\w)(?:{'|'.join(_ARGUMENT_BY_FLAG)})")

MachineT = TypeVar("MachineT")
ResultT = TypeVar("ResultT")

QUERY_TIMEOUT_S = 4.0
RETRY_S = 0.05


class NodeHandle(ABC, Generic[MachineT]):
    """What answers a program's questions, from any event loop, until it ends.

    Args:
        name: of the node.
        run: done when it has ended.
        timeout_s: how long a program waits for an answer; None: without a limit.
        watchers: are woken when the machine has changed.
    """

    def __init__(
        self, name: str, run: asyncio.Task[Stop], timeout_s: float | None, watchers: Watchers
    ) -> None:
        self.name = name
        self._watchers = watchers
        self._timeout_s = timeout_s
        self._run_task = run
        self._loop = asyncio.get_running_loop()
        self._process_id = os.getpid()
        self._pending_futures: set[asyncio.Future[Any]] = set()
        run.add_done_callback(self._on_stopped)

    @abstractmethod
    def next_turn(self) -> None:
        """Let the node look at the new requests."""

    @abstractmethod
    async def _query_once(self, read: Callable[[MachineT], ResultT], policy: ReadPolicy) -> ResultT:
        """Read the machine if the policy allows that now; else raise `NotDone`."""

    @property
    def is_running(self) -> bool:
        """Whether the node has not ended: a running node answers, or waits for a majority."""
        return not self._run_task.done()

    @property
    def is_here(self) -> bool:
        """Whether the node runs in this thread."""
        return asyncio._get_running_loop() is self._loop  # noqa: SLF001 - None outside of one

    def check_process(self) -> None:
        """Raise `Refused` in a process that was forked from that of the node."""
        if os.getpid() != self._process_id:
            raise Refused(
                "the node runs in the process that this one was forked from: start it here"
            )

    async def submit(self, ask: Callable[[ResultCallback], None]) -> bytes:
        """Have `submit` ask the node something, and wait for the answer.

        Raises:
            NotDone: as for `propose`.
        """
        self.check_process()
        if self._run_task.done():
            raise stopped_error(self._run_task)
        if not self.is_here:
            return await self.run_in_node_loop(self.submit(ask))
        future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

        def answer(result: bytes | NotDone) -> None:
            if future.done():
                return
            if isinstance(result, NotDone):
                future.set_exception(result)
            else:
                future.set_result(result)

        ask(answer)  # it is answered in the next turn, or later
        self.next_turn()
        try:
            async with asyncio.timeout(self._timeout_s):
                return await self.wait_while_running(future)
        except TimeoutError:
            why = f"no answer within {self._timeout_s:g} s: it may have been done, or may be yet"
            raise Unknown(why) from None

    async def query(
        self,
        read: Callable[[MachineT], ResultT],
        *,
        policy: ReadPolicy = ReadPolicy.INDEX,
        patience_s: float | None = QUERY_TIMEOUT_S,
    ) -> ResultT:
        """Read the machine, on any node: nothing acknowledged anywhere before is missing.

        `read` is called at the moment at which that holds; it must not change the machine.
        By `INDEX` a majority is asked each time; by `LEASE` a leader answers alone as long as
        `change_lease` allows; `STALE` asks no other node, and may miss anything recent.

        Raises:
            NotDone: no leader has confirmed it in `patience_s`, for the reason given; None: it waits
                as long as a command does.
        """
        patience_s = self._timeout_s if patience_s is None else patience_s
        failure: NotDone = Refused(f"no leader has confirmed it within {patience_s} s")
        limit = asyncio.timeout(patience_s)
        try:
            async with limit:
                while True:
                    try:
                        return await self._query_once(read, policy)
                    except NodeStopped:
                        raise
                    except NotDone as refused:  # a read that was not done may be asked for again
                        failure = refused
                    await asyncio.sleep(RETRY_S)
        except TimeoutError:
            if limit.expired():
                raise failure from None
            raise  # the reader's own

    async def run_in_node_loop(self, work: Coroutine[Any, Any, ResultT]) -> ResultT:
        """Have something awaited in its loop, from another one."""
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, self._loop))

    async def wait_while_running(self, future: asyncio.Future[ResultT]) -> ResultT:
        """Wait for something that will not come once the node has ended.

        Raises:
            NodeStopped: the node has ended.
        """
        self._pending_futures.add(future)
        try:
            return await future
        finally:
            self._pending_futures.discard(future)

    async def wait_for_change(self) -> None:
        """Wait until the machine may have changed, or the node ends.

        Raises:
            NodeStopped: the node has ended before.
        """
        woken = asyncio.Event()
        self._watchers.add(woken.set)
        try:
            await woken.wait()
        finally:
            self._watchers.remove(woken.set)

    def _on_stopped(self, run: asyncio.Task[Stop]) -> None:
        if not run.cancelled() and (run.exception() is not None or run.result().exit_code):
            # The program may call nothing for a while.
            logs.log(LogLevel.ERROR, "this node has ended", reason=str(stopped_error(run)))
        self._watchers.on_node_stopped(str(stopped_error(run)))
        for future in list(self._pending_futures):
            if not future.done():
                future.set_exception(stopped_error(run))

    # Names from earlier releases.
    ask = submit
    next_change = wait_for_change
    there = run_in_node_loop
    while_it_runs = wait_while_running


class ReplicatedNode(NodeHandle[MachineT]):
    """A node that runs. Made by `replicate`; its coroutines may be awaited in any event loop."""

    def __init__(
        self,
        machine: MachineT,
        server: Server,
        runtime: Runtime,
        run: asyncio.Task[Stop],
        timeout_s: float | None = None,
    ) -> None:
        super().__init__(server.settings.name, run, timeout_s, server.program.watchers)
        self.program = server.program
        self._machine = machine
        self._server = server
        self._runtime = runtime

    def next_turn(self) -> None:
        self._runtime.post_fact(ClockTicked())

    @property
    def status(self) -> Status:
        """What the core knows: role, term, indexes, configuration, followers."""
        raft = self._server.status.raft
        assert raft is not None, "a node is handed out once it has booted"
        return raft

    @property
    def is_leader(self) -> bool:
        """Whether this node leads."""
        return self.is_running and self.status.role is RoleName.LEADER

    @property
    def leader_address(self) -> str | None:
        """The address of the node that leads, as far as this one knows."""
        return self.program.leader_address if self.is_running else None

    @property
    def members(self) -> dict[str, str]:
        """The members of the cluster: the address of each, by name."""
        return {member.name: member.address for member in self.status.configuration.members}

    async def propose(self, command: bytes) -> bytes:
        """Replicate a command, asked of any node; what the machine returned for it.

        It has been applied here, and is on the disks of a majority. It waits for a leader while
        there is none, and outlives one that dies. A caller that gives up waiting does not take
        it back.

        Raises:
            NotLeader: certainly not done; there was no leader for seconds.
            Refused: certainly not done, and why.
            CommandFailed: the machine's `apply` raised on it, which has changed nothing.
            Unknown: it may have been done. `leto.sessions` makes repeating it safe.
            NodeStopped: the node has ended; the same as Unknown.
        """
        return await self.submit(lambda answer: self.program.propose(command, answer))

    async def transfer_leadership(self, to: str | None = None) -> None:
        """Let another node lead: the one of that name, or the one that lacks least.
        Proposals wait until it does.

        Raises:
            NotDone: as for `propose`; `Unknown` if it was asked, and may take over yet.
        """
        await self.submit(lambda answer: self.program.transfer(to, answer))

    async def change_lease(self, seconds: float) -> None:
        """Let a leader answer `LEASE` queries alone for almost so long after a majority has
        heard it; 0 takes that back. As long, no other leader is elected after a crash.

        Raises:
            NotDone: as for `propose`.
        """
        lease_us = round(seconds * 1_000_000)
        await self.submit(lambda answer: self.program.change_lease(lease_us, answer))

    async def remove(self, name: str) -> None:
        """End the membership of a node, dead or alive.

        Raises:
            NotDone: as for `propose`.
        """
        await self.submit(lambda answer: self.program.remove(name, answer))

    # --- inside --------------------------------------------------------------------------

    async def _query_once(self, read: Callable[[MachineT], ResultT], policy: ReadPolicy) -> ResultT:
        results: list[ResultT] = []
        broken: list[Exception] = []

        def look(answer: ResultCallback, allowed: Readable | NotDone) -> None:
            if isinstance(allowed, NotDone):
                answer(allowed)
                return
            try:
                results.append(read(self._machine))
            except Exception as error:  # noqa: BLE001 - the caller's own: raised again to them
                broken.append(error)
            # Only now: the process may have been asleep since the lease was looked at.
            answer(Refused("the lease has run out") if _has_lease_expired(allowed) else b"")

        await self.submit(
            lambda answer: self.program.read(policy, lambda allowed: look(answer, allowed))
        )
        if broken:
            raise broken[0]
        return results[0]


def _has_lease_expired(readable: Readable) -> bool:
    return readable.valid_until is not None and monotonic_us() >= readable.valid_until


def stopped_error(run: asyncio.Task[Stop]) -> NodeStopped:
    """Why a node has ended."""
    if run.cancelled():
        return NodeStopped("it was cancelled")
    broken = run.exception()
    return NodeStopped(
        str(broken)
        if broken
        else replace_flags_with_arguments(run.result().message) or "it has stopped"
    )


@asynccontextmanager
async def cancel_when_stopped(run: asyncio.Task[Stop]) -> AsyncGenerator[None, None]:
    """Cancel a block when the node of a program ends: code that only reads would not notice.

    Raises:
        NodeStopped: the node has ended, and the text says why.
    """
    limit = asyncio.timeout(None)

    def end(_: object) -> None:
        limit.reschedule(asyncio.get_running_loop().time())

    try:
        async with limit:
            run.add_done_callback(end)
            try:
                yield
            finally:
                run.remove_done_callback(end)
    except TimeoutError:
        if run.done() and limit.expired():
            raise stopped_error(run) from None
        raise  # the block's own


def replace_flags_with_arguments(text: str) -> str:
    """What a node says to operators, for programs: they have given no flags, but arguments."""
    return _FLAG_PATTERN.sub(lambda flag: _ARGUMENT_BY_FLAG[flag[0]], text)
