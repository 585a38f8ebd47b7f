"""The node's side of the requests of connections, and its checks for damaged pages."""

import asyncio
import os
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Final, NoReturn

from leto.raft.events import ReadPolicy
from leto.server.program import NotDone, NotLeader, Refused
from leto.server.world import LogLevel
from leto_adapters import logs
from leto_adapters.database.errors import PageDamaged
from leto_adapters.database.node.protocol import (
    FRAME_HEADER,
    SOCKET_NAME,
    TIMEOUTS,
    NodeState,
    ReplyType,
    RequestType,
    encode_frame,
)
from leto_adapters.database.node.write_lock import LockQueue, LockRequest
from leto_adapters.database.storage.commits import Verdict
from leto_adapters.database.storage.copies import verify_store
from leto_adapters.database.storage.machine import PageMachine
from leto_adapters.database.storage.store import Snapshot
from leto_adapters.replicated.background_thread import BackgroundThread
from leto_adapters.replicated.disk_adapter import DiskAdapter
from leto_adapters.replicated.disk_node import DiskNode
from leto_adapters.replicated.socket_paths import socket_path

VERIFY_INTERVAL_S: Final = 86_400.0

_ATTACH_INTERVAL_S: Final = 0.5
_NO_VERDICT: Final = b"-"


class Service:
    """The server for the connections of all processes on a host."""

    def __init__(self, node: DiskNode[PageMachine], machine: PageMachine, directory: Path) -> None:
        assert isinstance(node.caller.machine, DiskAdapter), "the machine is on disk"
        self.node = node
        self.machine = machine
        self.adapter = node.caller.machine
        self._directory = directory
        self._lock_queue = LockQueue(node, lambda: machine.visible.head.number)
        self._sessions: set[asyncio.Task[None]] = set()

    async def run(self) -> NoReturn:
        """Serve until the task is cancelled."""
        loop = asyncio.get_running_loop()
        self.machine.on_new_version = self._lock_queue.drop
        self.machine.on_damage = lambda reason: _call_in(loop, self._on_damage, reason)
        with socket_path(self._directory, SOCKET_NAME) as path:
            with suppress(FileNotFoundError):
                os.unlink(path)  # noqa: PTH108 - too fast to block the loop
            server = await asyncio.start_unix_server(self._start_session, path)
        verification = asyncio.create_task(self._verify_daily())
        try:
            while True:
                self._lock_queue.attach()
                await asyncio.sleep(_ATTACH_INTERVAL_S)
        finally:
            server.close()
            tasks = [verification, *self._sessions]
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)

    def _start_session(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.create_task(_Session(self).serve(reader, writer))
        self._sessions.add(task)
        task.add_done_callback(self._sessions.discard)
        task.add_done_callback(lambda _: writer.close())

    def check_page(self, number: int) -> None:
        """Read a page that a connection has found damaged, and start a repair if it still is."""
        with closing(Snapshot()) as snapshot:
            try:
                snapshot.begin(self.machine.visible.file)
                snapshot.read(number)
            except PageDamaged as error:
                self._on_damage(str(error))

    async def _verify_daily(self) -> NoReturn:
        """Read all pages once a day, to find damage before a second node has some too."""
        while True:
            await asyncio.sleep(VERIFY_INTERVAL_S)
            await self._verify()

    async def _verify(self) -> None:
        thread, is_over = BackgroundThread("leto-verify"), False
        try:
            await asyncio.wrap_future(
                thread.submit(verify_store, self.machine.visible.file, lambda: is_over)
            )
        except PageDamaged as error:
            self._on_damage(str(error))
        finally:
            is_over = True
            thread.shutdown()

    def _on_damage(self, reason: str) -> None:
        """Start a repair. A node without peers keeps serving its other pages."""
        if len(self.node.members) > 1:
            self.adapter.report_damage(reason)
        else:
            logs.log(LogLevel.ERROR, "the database is damaged: restore a backup", reason=reason)


def _call_in(loop: asyncio.AbstractEventLoop, callback: Callable[[str], None], text: str) -> None:
    loop.call_soon_threadsafe(callback, text)


class _Failure(Exception):
    """The reply to a request that has not succeeded."""

    def __init__(self, reply_type: ReplyType, reason: object) -> None:
        self.frame = encode_frame(reply_type, str(reason).encode())


class _Session:
    """The requests of one connection, which sends one at a time."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._node = service.node
        self._lock_request: LockRequest | None = None

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Answer requests until the connection closes, and then release its lock."""
        try:
            with suppress(asyncio.IncompleteReadError, ConnectionError):
                while True:
                    size, type_byte = FRAME_HEADER.unpack(
                        await reader.readexactly(FRAME_HEADER.size)
                    )
                    reply = await self._handle(
                        RequestType(type_byte), await reader.readexactly(size)
                    )
                    if reply and not writer.is_closing():
                        writer.write(reply)
        finally:
            self._unlock()

    async def _handle(self, request_type: RequestType, payload: bytes) -> bytes:
        """Serve a request, and return the frame of its reply; empty if it has none."""
        (timeout_s, lock_timeout_s), body = TIMEOUTS.unpack_from(payload), payload[TIMEOUTS.size :]
        verdict = _NO_VERDICT
        try:
            match request_type:
                case RequestType.STALE:
                    await self._pass_barrier(timeout_s, ReadPolicy.STALE)
                case RequestType.BARRIER:
                    await self._pass_barrier(timeout_s)
                case RequestType.LOCK:
                    await self._lock(body, timeout_s, lock_timeout_s)
                case RequestType.COMMIT:
                    verdict = await self._commit(body, timeout_s)
                case RequestType.UNLOCK:
                    self._unlock()
                    return b""
                case RequestType.DAMAGE:
                    self._service.check_page(int(body))
                    return b""
        except _Failure as failure:
            self._unlock()
            return failure.frame
        file, head = self._service.machine.visible
        state = NodeState(self._service.adapter.cluster_id, head.number, verdict, file.name)
        return encode_frame(ReplyType.OK, state.encode())

    async def _pass_barrier(self, timeout_s: float, policy: ReadPolicy = ReadPolicy.INDEX) -> None:
        try:
            await self._node.query(lambda _: None, policy=policy, patience_s=timeout_s)
        except NotDone as error:
            raise _Failure(ReplyType.UNAVAILABLE, error) from None

    async def _lock(self, owner: bytes, timeout_s: float, lock_timeout_s: float) -> None:
        """Take the write lock, and wait until this host has the version to build on.

        The lock cannot replace the read barrier, because a deposed leader may grant it. But the
        barrier takes no extra time, since the request is already in the queue.
        """
        self._unlock()
        self._lock_request = request = LockRequest(self._node, owner)
        await self._pass_barrier(timeout_s)
        if not request.granted.done():
            await asyncio.wait([request.granted], timeout=lock_timeout_s)
        if not request.granted.done():
            raise _Failure(ReplyType.LOCKED, "another transaction holds the write lock")
        if self._service.machine.visible.head.number < request.granted.result():
            # Without being asked, the leader would announce that commit only after a delay.
            await self._pass_barrier(timeout_s)

    async def _commit(self, command: bytes, timeout_s: float) -> bytes:
        try:
            async with asyncio.timeout(timeout_s):
                verdict = (await self._node.propose(command))[:1]
        except NotLeader as error:
            raise _Failure(ReplyType.UNAVAILABLE, error) from None
        except Refused as error:
            raise _Failure(ReplyType.REJECTED, error) from None
        except (NotDone, TimeoutError) as error:
            raise _Failure(ReplyType.UNKNOWN, str(error) or "no majority has responded") from None
        if verdict != Verdict.STAGED.value:
            self._unlock()
        return verdict

    def _unlock(self) -> None:
        if self._lock_request is not None:
            self._lock_request.release(self._service.machine.visible.head.number)
            self._lock_request = None
