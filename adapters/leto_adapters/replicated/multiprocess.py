"""One node for several processes of a machine: the workers of a web server, say.

Responsible for which process runs the node (the one that has the directory's lock), and for a socket in that directory by
which the others follow it. Every process has the whole machine, and reads it without asking; what it
calls goes to the node's process. When that ends, another one runs the node.

    u32 size | kind | content          a frame, of either side

    from the node's process            S a piece of a snapshot; E its end
                                       A stamp, request: was done, in this order
                                       R number, reply: to a request; or L number, reason: to a read
                                       P the versions of the program, JSON
                                       N who leads, and where the members are, JSON
    from the others                    R number, request: put it into the log
                                       L number, policy: may the machine be read?
                                       L 0, stale: tell N, too; an earlier release answers it as a read

Invariants:
    1. Everything is told in the order in which it was done: so a process that is told that it may read has
       done all that came before.
"""

import asyncio
import contextlib
import json
import os
from collections.abc import AsyncGenerator, Callable, Iterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from struct import Struct
from typing import Any, Final, TypeVar

import attrs

from leto.raft.actions import Readable
from leto.raft.events import ReadPolicy
from leto.replicated.machine import clone_machine, context_of
from leto.resp import ErrorReply, Reply, Request, RequestParser, encode_requests
from leto.server.log import errors
from leto.server.program import NotDone, Program, Refused
from leto.server.program.replicated_machine import ReplicatedMachine
from leto.server.program.watchers import Watchers
from leto.server.world import Stop
from leto_adapters.directory import DirectoryInUse
from leto_adapters.replicated.caller import Caller
from leto_adapters.replicated.machine import Machine
from leto_adapters.replicated.node import RETRY_S, NodeHandle, ReplicatedNode, cancel_when_stopped

ResultT = TypeVar("ResultT")
StartNode = Callable[[Machine], contextlib.AbstractAsyncContextManager[Machine]]

SOCKET_NAME: Final = "workers"
_SIZE: Final = Struct(">I")
_U64: Final = Struct(">Q")
_SUBSCRIBE_REQUEST_ID: Final = _U64.pack(0)  # of a frame, before all questions
_POLL_INTERVAL_S: Final = 0.1  # how often a process looks whether its node still leads
_CHUNK_BYTES: Final = 64 << 10
_VERDICT_TIMEOUT_S: Final = 5.0  # else this process is wrong, and not the leader
_BACKLOG_MAX_BYTES: Final = 64 << 20  # of a process that does not read; then it has to begin anew


@contextlib.contextmanager
def socket_path(directory: Path) -> Iterator[str]:
    """The path of the socket: a short one, since the system allows no more than a hundred letters."""
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        short = Path(f"/proc/self/fd/{descriptor}")
        yield str((short if short.exists() else directory) / SOCKET_NAME)
    finally:
        os.close(descriptor)


def encode_frame(kind: bytes, *parts: bytes) -> bytes:
    """The bytes of a frame."""
    return b"".join((_SIZE.pack(sum(map(len, parts)) + 1), kind, *parts))


async def read_frames(reader: asyncio.StreamReader) -> AsyncGenerator[tuple[bytes, bytes], None]:
    """What the other side says, until it ends."""
    with contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
        while True:
            (size,) = _SIZE.unpack(await reader.readexactly(_SIZE.size))
            content = await reader.readexactly(size)
            yield content[:1], content[1:]


def decode_request(data: bytes) -> Request:
    """The request that was written by `encode_requests`."""
    parser = RequestParser()
    parser.feed(data)
    [request] = parser.take(1)
    return request


@attrs.define(eq=False, repr=False)
class WorkerConnection:
    """Tells one other process what the machine does, and asks the node on its behalf."""

    _machine: ReplicatedMachine
    _node: ReplicatedNode[Any]
    _writer: asyncio.StreamWriter
    # While the snapshot is on its way: what has to come behind it.
    _buffered_frames: list[bytes] | None = attrs.field(factory=list[bytes])
    _programs: Mapping[str, int | None] | None = None
    _status_task: asyncio.Task[None] | None = None  # what the node knows

    async def serve(self, reader: asyncio.StreamReader) -> None:
        """Until one side ends."""
        pieces = self._machine.snapshot(_CHUNK_BYTES)  # as it is now: and all that follows is told
        self._machine.observers.append(self)
        sending = asyncio.create_task(self._send_snapshot(pieces))
        try:
            async for kind, content in read_frames(reader):
                self._on_frame(kind, content[: _U64.size], content[_U64.size :])
        finally:
            sending.cancel()
            if self._status_task is not None:
                self._status_task.cancel()
            self._machine.observers.remove(self)
            self._writer.close()

    def on_applied(self, request: Request, stamp_ms: int) -> None:
        """The machine has done a request."""
        self._send(encode_frame(b"A", _U64.pack(stamp_ms), encode_requests([request])))

    def on_restored(self) -> None:
        """The machine was restored from a snapshot: the other process begins anew."""
        self._writer.close()

    def _on_frame(self, kind: bytes, number: bytes, content: bytes) -> None:
        program: Program = self._node.program

        def answered(reply: Reply) -> None:
            told = reply.message.encode() if isinstance(reply, ErrorReply) else reply
            mark = b"!" if isinstance(reply, ErrorReply) else b"-" if reply is None else b"="
            assert told is None or isinstance(told, bytes), "the machine answers in bytes"
            self._send(encode_frame(b"R", number, mark, told or b""))

        def allowed(outcome: Readable | NotDone) -> None:
            reason = str(outcome).encode() if isinstance(outcome, NotDone) else b""
            self._send(encode_frame(b"L", number, reason))

        if kind == b"R":
            self._send_program_versions()
            program.schedule(lambda: program.submit_request(decode_request(content), answered))
        elif number == _SUBSCRIBE_REQUEST_ID:
            self._status_task = asyncio.create_task(self._send_status_updates())
        else:
            program.read(ReadPolicy(content.decode()), allowed)
        self._node.next_turn()

    def _send_program_versions(self) -> None:
        ours = {self._node.name: self._machine.commands.version}
        programs = {**self._node.program.program_versions, **ours}
        if programs != self._programs:
            self._programs = programs
            self._send(encode_frame(b"P", json.dumps(programs).encode()))

    async def _send_status_updates(self) -> None:
        told: object = None
        while True:
            node = self._node
            known = (node.is_leader, node.leader_address, node.members)
            if known != told:
                self._send(encode_frame(b"N", json.dumps(known).encode()))
                told = known
            await asyncio.sleep(_POLL_INTERVAL_S)

    def _send(self, data: bytes) -> None:
        if self._buffered_frames is not None:
            self._buffered_frames.append(data)
        elif not self._writer.is_closing():
            self._writer.write(data)
            if self._writer.transport.get_write_buffer_size() > _BACKLOG_MAX_BYTES:
                self._writer.transport.abort()

    async def _send_snapshot(self, pieces: Iterator[bytes]) -> None:
        for piece in pieces:
            self._writer.write(encode_frame(b"S", piece))
            await self._writer.drain()
        since, self._buffered_frames = self._buffered_frames, None
        for data in (encode_frame(b"E"), *(since or ())):
            self._send(data)


class RemoteNode(NodeHandle[Any]):
    """The node of another process, as this process knows it; also the `LogAccess` of its calls."""

    def __init__(
        self,
        name: str,
        machine: ReplicatedMachine,
        run: asyncio.Task[Stop],
        timeout_s: float | None,
    ) -> None:
        super().__init__(name, run, timeout_s, Watchers())
        self.is_leader = False
        self.leader_address: str | None = None
        self.members: dict[str, str] = {}
        self.program_versions: Mapping[str, int | None] = {}
        self.is_ready = asyncio.Event()
        self._machine = machine
        self._writer: asyncio.StreamWriter | None = None
        self._last_request_id = 0
        self._pending_writes: dict[int, tuple[Request, Callable[[Reply], None]]] = {}
        self._pending_reads: dict[int, Callable[[str], None]] = {}
        self._verdict_deadline = 0.0
        machine.result_checksum.on_mismatch = self._on_result_mismatch

    def __getattr__(self, name: str) -> object:
        raise AttributeError(
            f"{name}: with shared_by_workers=True a node has only name, is_running, is_leader,"
            " leader_address and members"
        )

    def next_turn(self) -> None:
        """There is none here: what is asked is sent at once."""

    def schedule(self, work: Callable[[], None]) -> None:
        """Have this done where `submit_request` may be called: here."""
        work()

    def submit_request(self, request: Request, on_reply: Callable[[Reply], None]) -> None:
        """Have a request put into the log."""
        self._last_request_id += 1
        self._pending_writes[self._last_request_id] = request, on_reply
        self._send(b"R", self._last_request_id, encode_requests([request]))

    async def _query_once(self, read: Callable[[Any], ResultT], policy: ReadPolicy) -> ResultT:
        """Read the machine when the node's process says so."""
        result: asyncio.Future[ResultT] = self._loop.create_future()

        def look(refused: str) -> None:
            if result.done():
                return
            if refused:
                result.set_exception(Refused(refused))
                return
            try:
                result.set_result(read(self._machine.machine))
            except Exception as error:  # noqa: BLE001 - the reader's own
                result.set_exception(error)

        self._last_request_id += 1
        self._pending_reads[self._last_request_id] = look
        self._send(b"L", self._last_request_id, policy.value.encode())
        return await self.wait_while_running(result)

    async def follow(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Do what the machine does there, until the other side ends."""
        self._machine.begin_restore()
        writer.write(encode_frame(b"L", _SUBSCRIBE_REQUEST_ID, ReadPolicy.STALE.value.encode()))
        try:
            async for kind, content in read_frames(reader):
                if kind == b"E":
                    self._machine.finish_restore()
                    self._writer = writer
                    self.is_ready.set()
                    self._fail_pending_requests()
                else:
                    await self._on_frame(kind, content)
                self._watchers.wake_all()
        finally:
            self._writer = None
            self.is_leader, self.leader_address = False, None
            writer.close()
            with contextlib.suppress(ConnectionError):
                await writer.wait_closed()

    async def _on_frame(self, kind: bytes, content: bytes) -> None:
        match kind:
            case b"S":
                self._machine.restore_chunk(content)
                await asyncio.sleep(0)
            case b"A":
                (stamp_ms,) = _U64.unpack_from(content)
                self._machine.begin(decode_request(content[_U64.size :]), stamp_ms)
                if (
                    self._machine.result_checksum.has_unresolved_mismatch
                    and self._loop.time() > self._verdict_deadline
                ):
                    self._machine.result_checksum.raise_if_unresolved()
            case b"P":
                self.program_versions = json.loads(content)
            case b"N":
                self.is_leader, self.leader_address, self.members = json.loads(content)
            case _:
                self._on_response(kind, content)

    def _on_result_mismatch(self, *_: object) -> None:
        """This process has other results than the leader. The nodes vote on which of them is right."""
        if not self._machine.result_checksum.has_unresolved_mismatch:
            self._verdict_deadline = self._loop.time() + _VERDICT_TIMEOUT_S

    def _on_response(self, kind: bytes, content: bytes) -> None:
        (number,) = _U64.unpack_from(content)
        told = content[_U64.size :]
        if kind == b"L":
            if number:
                self._pending_reads.pop(number)(told.decode())
            return
        _, then = self._pending_writes.pop(number)
        mark, data = told[:1], told[1:]
        then(ErrorReply(data.decode()) if mark == b"!" else None if mark == b"-" else data)

    def _fail_pending_requests(self) -> None:
        """Another process has the node: what the last one was asked may have been done."""
        puts, self._pending_writes = self._pending_writes, {}
        reads, self._pending_reads = self._pending_reads, {}
        for _, then in puts.values():
            then(errors.UNKNOWN)
        for read in reads.values():
            read("another process has the node")

    def _send(self, kind: bytes, number: int, content: bytes) -> None:
        if self._writer is not None and not self._writer.is_closing():
            self._writer.write(encode_frame(kind, _U64.pack(number), content))


@asynccontextmanager
async def shared_node(
    machine: Machine,
    shared: ReplicatedMachine,
    name: str,
    directory: Path,
    start: StartNode,
    timeout_s: float | None,
) -> AsyncGenerator[Machine, None]:
    """Have the machine follow a node that processes of this directory share; run it if no other does."""
    beginning = clone_machine(machine)
    keeping = asyncio.create_task(_follow_or_host_node(beginning, directory, start, lambda: guest))
    guest = RemoteNode(name, shared, keeping, timeout_s)
    context_of(machine).caller = Caller(shared, guest, guest)
    ready = asyncio.create_task(guest.is_ready.wait())
    try:
        await asyncio.wait((keeping, ready), return_when=asyncio.FIRST_COMPLETED)
        if keeping.done():
            await keeping  # raises
        async with cancel_when_stopped(keeping):
            yield machine
    finally:
        ready.cancel()
        keeping.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await keeping


async def _follow_or_host_node(
    beginning: Machine, directory: Path, start: StartNode, guest: Callable[[], RemoteNode]
) -> Stop:
    """Follow whichever process has the node, be it this one."""
    async with contextlib.AsyncExitStack() as hosting:
        while True:
            try:
                with socket_path(directory) as path:
                    reader, writer = await asyncio.open_unix_connection(path)
            except OSError:  # there is no node, or it has just begun
                with contextlib.suppress(DirectoryInUse):  # another process was faster
                    node = await hosting.enter_async_context(start(clone_machine(beginning)))
                    await hosting.enter_async_context(_serve_workers(node, directory))
                    continue
                await asyncio.sleep(RETRY_S)
            else:
                await guest().follow(reader, writer)


@asynccontextmanager
async def _serve_workers(node: Machine, directory: Path) -> AsyncGenerator[None, None]:
    """Let other processes follow this machine."""
    caller = context_of(node).caller
    assert isinstance(caller, Caller), "it is replicated"
    assert isinstance(caller.node, ReplicatedNode), "in this process"
    served, asked = caller.machine, caller.node

    serving: dict[asyncio.StreamWriter, asyncio.Future[None]] = {}

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        ended = serving[writer] = asyncio.get_running_loop().create_future()
        try:
            await WorkerConnection(served, asked, writer).serve(reader)
        finally:
            del serving[writer]
            ended.set_result(None)

    with socket_path(directory) as path:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path)  # noqa: PTH108 - it takes no time
        server = await asyncio.start_unix_server(serve, path)
    try:
        yield
    finally:
        server.close()
        for writer in serving:
            writer.close()
        await asyncio.gather(*serving.values())
