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
from leto.replicated.machine import common_of, twin_of
from leto.resp import ErrorReply, Reply, Request, RequestParser, encode_requests
from leto.server.log import errors
from leto.server.program import NotDone, Program, Refused
from leto.server.program.shared_machine import SharedMachine
from leto.server.program.watchers import Watchers
from leto.server.world import Stop
from leto_adapters.directory import DirectoryInUse
from leto_adapters.replicated.caller import Caller
from leto_adapters.replicated.machine import Machine
from leto_adapters.replicated.node import RETRY_S, Asked, ReplicatedNode, ends_with

ResultT = TypeVar("ResultT")
Start = Callable[[Machine], contextlib.AbstractAsyncContextManager[Machine]]

SOCKET: Final = "workers"
_SIZE: Final = Struct(">I")
_NUMBER: Final = Struct(">Q")
_FIRST: Final = _NUMBER.pack(0)  # of a frame, before all questions
_LOOK_S: Final = 0.1  # how often a process looks whether its node still leads
_PIECE_BYTES: Final = 64 << 10
_JUDGED_WITHIN_S: Final = 5.0  # else this process is wrong, and not the leader
_BACKLOG_MAX: Final = 64 << 20  # of a process that does not read; then it has to begin anew


@contextlib.contextmanager
def socket_in(directory: Path) -> Iterator[str]:
    """The path of the socket: a short one, since the system allows no more than a hundred letters."""
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        short = Path(f"/proc/self/fd/{descriptor}")
        yield str((short if short.exists() else directory) / SOCKET)
    finally:
        os.close(descriptor)


def frame(kind: bytes, *parts: bytes) -> bytes:
    """The bytes of a frame."""
    return b"".join((_SIZE.pack(sum(map(len, parts)) + 1), kind, *parts))


async def frames(reader: asyncio.StreamReader) -> AsyncGenerator[tuple[bytes, bytes], None]:
    """What the other side says, until it ends."""
    with contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
        while True:
            (size,) = _SIZE.unpack(await reader.readexactly(_SIZE.size))
            content = await reader.readexactly(size)
            yield content[:1], content[1:]


def request_in(data: bytes) -> Request:
    """The request that was written by `encode_requests`."""
    parser = RequestParser()
    parser.feed(data)
    [request] = parser.take(1)
    return request


@attrs.define(eq=False, repr=False)
class Host:
    """Tells one other process what the machine does, and asks the node on its behalf."""

    _machine: SharedMachine
    _node: ReplicatedNode[Any]
    _writer: asyncio.StreamWriter
    # While the snapshot is on its way: what has to come behind it.
    _since: list[bytes] | None = attrs.field(factory=list[bytes])
    _programs: Mapping[str, int | None] | None = None
    _telling: asyncio.Task[None] | None = None  # what the node knows

    async def serve(self, reader: asyncio.StreamReader) -> None:
        """Until one side ends."""
        pieces = self._machine.snapshot(_PIECE_BYTES)  # as it is now: and all that follows is told
        self._machine.followers.append(self)
        sending = asyncio.create_task(self._send_snapshot(pieces))
        try:
            async for kind, content in frames(reader):
                self._do(kind, content[: _NUMBER.size], content[_NUMBER.size :])
        finally:
            sending.cancel()
            if self._telling is not None:
                self._telling.cancel()
            self._machine.followers.remove(self)
            self._writer.close()

    def applied(self, request: Request, stamp_ms: int) -> None:
        """The machine has done a request."""
        self._tell(frame(b"A", _NUMBER.pack(stamp_ms), encode_requests([request])))

    def restored(self) -> None:
        """The machine was restored from a snapshot: the other process begins anew."""
        self._writer.close()

    def _do(self, kind: bytes, number: bytes, content: bytes) -> None:
        program: Program = self._node.program

        def answered(reply: Reply) -> None:
            told = reply.message.encode() if isinstance(reply, ErrorReply) else reply
            mark = b"!" if isinstance(reply, ErrorReply) else b"-" if reply is None else b"="
            assert told is None or isinstance(told, bytes), "the machine answers in bytes"
            self._tell(frame(b"R", number, mark, told or b""))

        def allowed(outcome: Readable | NotDone) -> None:
            reason = str(outcome).encode() if isinstance(outcome, NotDone) else b""
            self._tell(frame(b"L", number, reason))

        if kind == b"R":
            self._tell_programs()
            program.do(lambda: program.put(request_in(content), answered))
        elif number == _FIRST:
            self._telling = asyncio.create_task(self._tell_of_node())
        else:
            program.read(ReadPolicy(content.decode()), allowed)
        self._node.next_turn()

    def _tell_programs(self) -> None:
        ours = {self._node.name: self._machine.commands.version}
        programs = {**self._node.program.programs, **ours}
        if programs != self._programs:
            self._programs = programs
            self._tell(frame(b"P", json.dumps(programs).encode()))

    async def _tell_of_node(self) -> None:
        told: object = None
        while True:
            node = self._node
            known = (node.is_leader, node.leader_address, node.members)
            if known != told:
                self._tell(frame(b"N", json.dumps(known).encode()))
                told = known
            await asyncio.sleep(_LOOK_S)

    def _tell(self, data: bytes) -> None:
        if self._since is not None:
            self._since.append(data)
        elif not self._writer.is_closing():
            self._writer.write(data)
            if self._writer.transport.get_write_buffer_size() > _BACKLOG_MAX:
                self._writer.transport.abort()

    async def _send_snapshot(self, pieces: Iterator[bytes]) -> None:
        for piece in pieces:
            self._writer.write(frame(b"S", piece))
            await self._writer.drain()
        since, self._since = self._since, None
        for data in (frame(b"E"), *(since or ())):
            self._tell(data)


class Guest(Asked[Any]):
    """The node of another process, as this process knows it; also the `LogAccess` of its calls."""

    def __init__(
        self, name: str, machine: SharedMachine, run: asyncio.Task[Stop], timeout_s: float | None
    ) -> None:
        super().__init__(name, run, timeout_s, Watchers())
        self.is_leader = False
        self.leader_address: str | None = None
        self.members: dict[str, str] = {}
        self.programs: Mapping[str, int | None] = {}
        self.is_ready = asyncio.Event()
        self._machine = machine
        self._writer: asyncio.StreamWriter | None = None
        self._last = 0
        self._puts: dict[int, tuple[Request, Callable[[Reply], None]]] = {}
        self._reads: dict[int, Callable[[str], None]] = {}
        self._judge_at = 0.0
        machine.outcomes.tell_difference = self._differ

    def __getattr__(self, name: str) -> object:
        raise AttributeError(
            f"{name}: with shared_by_workers=True a node has only name, is_running, is_leader,"
            " leader_address and members"
        )

    def next_turn(self) -> None:
        """There is none here: what is asked is sent at once."""

    def do(self, work: Callable[[], None]) -> None:
        """Have this done where `put` may be called: here."""
        work()

    def put(self, request: Request, then: Callable[[Reply], None]) -> None:
        """Have a request put into the log."""
        self._last += 1
        self._puts[self._last] = request, then
        self._send(b"R", self._last, encode_requests([request]))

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

        self._last += 1
        self._reads[self._last] = look
        self._send(b"L", self._last, policy.value.encode())
        return await self.while_it_runs(result)

    async def follow(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Do what the machine does there, until the other side ends."""
        self._machine.begin_restore()
        writer.write(frame(b"L", _FIRST, ReadPolicy.STALE.value.encode()))
        try:
            async for kind, content in frames(reader):
                if kind == b"E":
                    self._machine.finish_restore()
                    self._writer = writer
                    self.is_ready.set()
                    self._ask_again()
                else:
                    await self._take(kind, content)
                self._watchers.wake_all()
        finally:
            self._writer = None
            self.is_leader, self.leader_address = False, None
            writer.close()
            with contextlib.suppress(ConnectionError):
                await writer.wait_closed()

    async def _take(self, kind: bytes, content: bytes) -> None:
        match kind:
            case b"S":
                self._machine.restore_chunk(content)
                await asyncio.sleep(0)
            case b"A":
                (stamp_ms,) = _NUMBER.unpack_from(content)
                self._machine.begin(request_in(content[_NUMBER.size :]), stamp_ms)
                if self._machine.outcomes.is_in_doubt and self._loop.time() > self._judge_at:
                    self._machine.outcomes.judge()
            case b"P":
                self.programs = json.loads(content)
            case b"N":
                self.is_leader, self.leader_address, self.members = json.loads(content)
            case _:
                self._answer(kind, content)

    def _differ(self, *_: object) -> None:
        """This process has other results than the leader. The nodes vote on which of them is right."""
        if not self._machine.outcomes.is_in_doubt:
            self._judge_at = self._loop.time() + _JUDGED_WITHIN_S

    def _answer(self, kind: bytes, content: bytes) -> None:
        (number,) = _NUMBER.unpack_from(content)
        told = content[_NUMBER.size :]
        if kind == b"L":
            if number:
                self._reads.pop(number)(told.decode())
            return
        _, then = self._puts.pop(number)
        mark, data = told[:1], told[1:]
        then(ErrorReply(data.decode()) if mark == b"!" else None if mark == b"-" else data)

    def _ask_again(self) -> None:
        """Another process has the node: what the last one was asked may have been done."""
        puts, self._puts = self._puts, {}
        reads, self._reads = self._reads, {}
        for _, then in puts.values():
            then(errors.UNKNOWN)
        for read in reads.values():
            read("another process has the node")

    def _send(self, kind: bytes, number: int, content: bytes) -> None:
        if self._writer is not None and not self._writer.is_closing():
            self._writer.write(frame(kind, _NUMBER.pack(number), content))


@asynccontextmanager
async def shared_node(
    machine: Machine,
    shared: SharedMachine,
    name: str,
    directory: Path,
    start: Start,
    timeout_s: float | None,
) -> AsyncGenerator[Machine, None]:
    """Have the machine follow a node that processes of this directory share; run it if no other does."""
    beginning = twin_of(machine)
    keeping = asyncio.create_task(_keep(beginning, directory, start, lambda: guest))
    guest = Guest(name, shared, keeping, timeout_s)
    common_of(machine).caller = Caller(shared, guest, guest)
    ready = asyncio.create_task(guest.is_ready.wait())
    try:
        await asyncio.wait((keeping, ready), return_when=asyncio.FIRST_COMPLETED)
        if keeping.done():
            await keeping  # raises
        async with ends_with(keeping):
            yield machine
    finally:
        ready.cancel()
        keeping.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await keeping


async def _keep(
    beginning: Machine, directory: Path, start: Start, guest: Callable[[], Guest]
) -> Stop:
    """Follow whichever process has the node, be it this one."""
    async with contextlib.AsyncExitStack() as hosting:
        while True:
            try:
                with socket_in(directory) as path:
                    reader, writer = await asyncio.open_unix_connection(path)
            except OSError:  # there is no node, or it has just begun
                with contextlib.suppress(DirectoryInUse):  # another process was faster
                    node = await hosting.enter_async_context(start(twin_of(beginning)))
                    await hosting.enter_async_context(_served(node, directory))
                    continue
                await asyncio.sleep(RETRY_S)
            else:
                await guest().follow(reader, writer)


@asynccontextmanager
async def _served(node: Machine, directory: Path) -> AsyncGenerator[None, None]:
    """Let other processes follow this machine."""
    caller = common_of(node).caller
    assert isinstance(caller, Caller), "it is replicated"
    assert isinstance(caller.node, ReplicatedNode), "in this process"
    served, asked = caller.machine, caller.node

    serving: dict[asyncio.StreamWriter, asyncio.Future[None]] = {}

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        ended = serving[writer] = asyncio.get_running_loop().create_future()
        try:
            await Host(served, asked, writer).serve(reader)
        finally:
            del serving[writer]
            ended.set_result(None)

    with socket_in(directory) as path:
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
