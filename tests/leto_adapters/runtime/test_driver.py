"""The contract of a world, kept with asyncio: a program that a test writes is run for real.

Each test runs on asyncio's own loop and on uvloop's.
"""

import asyncio
import contextlib
import itertools
import socket
import struct
import sys
import time
from collections import Counter
from contextlib import asynccontextmanager, closing

import pytest
import uvloop

from leto.raft.errors import EventOutOfOrder
from leto.server.addresses import Address
from leto.server.world import (
    BytesReceived,
    ClockTicked,
    Close,
    ConnectionAccepted,
    ConnectionClosed,
    ConnectionDialled,
    ConnectionId,
    Dial,
    DialFailed,
    DialId,
    DiskJob,
    DiskJobDone,
    DiskJobFailed,
    DiskSpaceMeasured,
    InputEnded,
    KeepAlive,
    OutputBacklog,
    PauseReading,
    Port,
    ResumeReading,
    Started,
    Stop,
    StopRequested,
    Transmit,
)
from leto.wal import ReadAt, SyncFile, WriteAt
from leto_adapters import logs
from leto_adapters.network.connection import LARGE_OUTPUT_BYTES, LARGE_READ_BYTES, Connection
from leto_adapters.network.dialer import CannotConnect, connect
from leto_adapters.network.listening import listen
from leto_adapters.runtime import clock
from leto_adapters.runtime.directory import DataDirectory
from leto_adapters.runtime.driver import Runtime

pytestmark = pytest.mark.extended

BYE = Stop(0, "bye")
HOUR_US = 3_600_000_000


@pytest.fixture(params=[asyncio.new_event_loop, uvloop.new_event_loop], autouse=True)
def new_loop(request):
    return request.param


class Script:
    """A program whose answers a test writes; it remembers what it was told, and when."""

    def __init__(self, answer=lambda _: ()):
        self.deadline = None
        self.events = []
        self.times = []
        self._answer = answer
        self._told = asyncio.Event()
        self.measured = asyncio.Event()

    def handle_all(self, events, now, unix_ms, /):
        orders = []
        for event in events:
            if BYE not in orders:
                orders += self.handle(event, now, unix_ms)
        return orders

    def handle(self, event, now, unix_ms, /):
        if isinstance(event, DiskSpaceMeasured):
            self.measured.set()  # told whenever it pleases: no script answers it
            return ()
        self.events.append(event)
        self.times.append((now, unix_ms))
        self._told.set()
        orders = list(self._answer(event))
        if isinstance(event, InputEnded):
            orders.append(Close(event.connection))
        return orders or ([BYE] if isinstance(event, StopRequested) else [])

    def all(self, kind):
        return [event for event in self.events if isinstance(event, kind)]

    async def until(self, condition):
        """Until it has been told what makes the condition true."""
        while not condition():
            self._told.clear()
            await self._told.wait()

    async def next(self, kind):
        """The last event of a kind, awaited if there is none yet."""
        await self.until(lambda: self.all(kind))
        return self.all(kind)[-1]


class Watched:
    """A transport of which a test sees what is written."""

    def __init__(self, transport, wrote):
        self._transport = transport
        self._wrote = wrote

    def __getattr__(self, name):
        return getattr(self._transport, name)

    def write(self, data):
        self._wrote(len(data))
        self._transport.write(data)


class Node:
    """A runtime that runs a script, with one client port."""

    def __init__(self, runtime, port):
        self.runtime = runtime
        self.port = port
        self.address = f"127.0.0.1:{port}"
        self.ended = asyncio.ensure_future(runtime.run())

    @asynccontextmanager
    async def client(self):
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
        try:
            yield reader, writer
        finally:
            writer.close()
            with contextlib.suppress(OSError):
                await writer.wait_closed()


@asynccontextmanager
async def running(script, path):
    with closing(DataDirectory(path)) as directory:
        sockets = listen(Address("127.0.0.1", 0))
        runtime = Runtime(script, directory, {Port.CLIENT: sockets})
        node = Node(runtime, sockets[0].getsockname()[1])
        yield node
        runtime.request_stop("the test is over")
        await asyncio.wait([node.ended])


def echo(event):
    if isinstance(event, BytesReceived):
        return [Transmit(event.connection, event.data.upper())]
    return []


# --- start and end -----------------------------------------------------------------------


async def test_stop_ends_the_run_with_its_last_words(tmp_path):
    async with running(Script(), tmp_path) as node:
        node.runtime.request_stop("SIGTERM")
        node.runtime.request_stop("SIGTERM")

        assert await node.ended == BYE


async def test_after_stop_nothing_is_told(tmp_path):
    script = Script(lambda event: [BYE] if isinstance(event, ConnectionAccepted) else [])
    async with running(script, tmp_path) as node, node.client():
        await node.ended

    assert [Started, ConnectionAccepted] == [type(event) for event in script.events]


async def test_last_replies_leave_before_the_end(tmp_path):
    def answer(event):
        if isinstance(event, BytesReceived):
            return [Transmit(event.connection, b"x" * 3_000_000), BYE]
        return []

    async with running(Script(answer), tmp_path) as node, node.client() as (reader, writer):
        writer.write(b"last")

        assert 3_000_000 == len(await reader.read(-1))


async def test_client_that_does_not_read_does_not_hold_up_the_end(tmp_path):
    def answer(event):
        if isinstance(event, ConnectionAccepted):
            return [Transmit(event.connection, b"x" * 50_000_000), BYE]
        return []

    async with running(Script(answer), tmp_path) as node:
        with socket.create_connection(("127.0.0.1", node.port)):
            assert await node.ended == BYE


async def test_client_that_comes_in_as_the_ports_are_closed_is_closed_too(monkeypatch, tmp_path):
    async def leave_open(runtime):
        open_yet.extend(runtime._servers)  # so a client finds them that was accepted just before
        runtime._servers, runtime._listeners = [], {}

    open_yet = []
    monkeypatch.setattr(Runtime, "_stop_listening", leave_open)
    async with running(Script(), tmp_path) as node:
        node.runtime.request_stop("enough")
        await node.ended
        async with node.client() as (reader, _):
            with contextlib.suppress(ConnectionResetError):
                assert b"" == await asyncio.wait_for(reader.read(), 10)
    for server in open_yet:
        server.close()


@pytest.mark.parametrize("kind", [Started, ConnectionAccepted, ClockTicked, DiskJobDone])
async def test_error_of_the_program_ends_the_run(tmp_path, kind):
    def answer(event):
        if isinstance(event, kind):
            raise EventOutOfOrder(event)
        return [DiskJob(1, ())] if isinstance(event, Started) else []

    script = Script(answer)
    script.deadline = 0
    async with running(script, tmp_path) as node, node.client():
        with pytest.raises(EventOutOfOrder):
            await node.ended

    assert isinstance(script.events[-1], kind), "nothing was told afterwards"


async def test_so_does_a_stop_iteration_of_the_program(tmp_path):
    async with running(Script(lambda _: next(iter(()))), tmp_path) as node:
        with pytest.raises(RuntimeError, match="StopIteration"):
            await node.ended


async def test_error_outside_of_the_program_ends_the_run(tmp_path):
    def broken():
        raise KeyError("a bug of the driver")

    async with running(Script(), tmp_path) as node:
        await asyncio.sleep(0)
        asyncio.get_running_loop().call_soon(broken)
        with pytest.raises(KeyError):
            await node.ended


async def test_trouble_of_the_operating_system_is_logged(tmp_path, monkeypatch):
    logged = []
    monkeypatch.setattr(logs, "write", logged.append)

    def no_descriptors():
        raise OSError(24, "Too many open files")

    async with running(Script(echo), tmp_path) as node:
        await asyncio.sleep(0)
        asyncio.get_running_loop().call_soon(no_descriptors)
        async with node.client() as (reader, writer):
            writer.write(b"alive?")

            assert await reader.read(100) == b"ALIVE?"

    assert ["connection error"] == [line.event for line in logged]


async def test_cancelled_run_closes_everything(tmp_path):
    script = Script()
    async with running(script, tmp_path) as node, node.client() as (reader, _):
        await script.next(ConnectionAccepted)
        node.ended.cancel()

        with contextlib.suppress(ConnectionResetError):
            assert await reader.read() == b""

    assert node.ended.cancelled()


async def test_what_happens_in_one_round_is_handled_in_one_turn(tmp_path):
    class Together(Script):
        def handle_all(self, events, now, unix_ms, /):
            turns.append(list(events))
            return super().handle_all(events, now, unix_ms)

    turns = []
    script = Together(echo)
    async with running(script, tmp_path) as node, node.client() as one, node.client() as other:
        await script.until(lambda: 2 == len(script.all(ConnectionAccepted)))
        for _, writer in (one, other):
            writer.write(b"hello")
        assert [b"HELLO", b"HELLO"] == [await reader.read(100) for reader, _ in (one, other)]

    assert [b"hello", b"hello"] in [
        [event.data for event in turn if isinstance(event, BytesReceived)] for turn in turns
    ]


# --- time --------------------------------------------------------------------------------


async def test_deadline_may_move_in_both_directions(tmp_path):
    waits_us, moves, deadlines, ticks = iter([HOUR_US, 20_000, 40_000]), [], [], []

    def answer(event):
        now = script.times[-1][0]
        if isinstance(event, Started | ConnectionAccepted):
            script.deadline = now + next(waits_us)
            moves.append(now)
            deadlines.append(script.deadline)
        elif isinstance(event, ClockTicked):
            ticks.append(now)
            if now >= deadlines[-1]:
                script.deadline = None
        return []

    script = Script(answer)
    async with running(script, tmp_path) as node:
        await script.next(Started)
        async with node.client(), node.client():
            await script.until(lambda: len(moves) == 3 and script.deadline is None)

    # On a busy machine, the second deadline may pass before it is postponed.
    is_postponed = moves[2] < deadlines[1]
    assert len(ticks) <= (1 if is_postponed else 2)
    assert deadlines[1] <= ticks[0]
    assert deadlines[2] <= ticks[-1]


@pytest.mark.plain
async def test_a_deadline_is_kept_though_the_machine_was_suspended(tmp_path, monkeypatch):
    def answer(event):
        is_first = isinstance(event, Started)
        script.deadline = script.times[0][0] + HOUR_US if is_first else None
        return []

    script = Script(answer)
    async with running(script, tmp_path):
        await script.next(Started)

        woken_at = script.deadline + 1
        monkeypatch.setattr(clock, "monotonic_us", lambda: woken_at)

        await script.next(ClockTicked)


async def test_deadline_that_is_due_lets_others_in_between(tmp_path):
    def answer(event):
        script.deadline = 0
        return echo(event)

    script = Script(answer)
    async with running(script, tmp_path) as node, node.client() as (reader, writer):
        writer.write(b"ping")

        assert await reader.read(100) == b"PING"

    assert len(script.all(ClockTicked)) > 1


# --- connections -------------------------------------------------------------------------


async def test_client_is_announced_heard_answered_and_seen_off(tmp_path):
    script = Script(echo)
    async with running(script, tmp_path) as node:
        async with node.client() as (reader, writer):
            local = writer.get_extra_info("sockname")
            writer.write(b"hello")
            reply = await reader.read(100)
        await script.next(ConnectionClosed)

    remote = f"127.0.0.1:{local[1]}"
    connection = ConnectionId(1)
    assert b"HELLO" == reply
    assert [
        ConnectionAccepted(connection, Port.CLIENT, node.address, remote),
        BytesReceived(connection, b"hello"),
        InputEnded(connection),
        ConnectionClosed(connection, "closed"),
    ] == script.events[1:5]


async def test_client_that_has_ended_its_side_is_still_answered(tmp_path):
    async with running(Script(echo), tmp_path) as node, node.client() as (reader, writer):
        writer.write(b"last words")
        writer.write_eof()

        assert b"LAST WORDS" == await reader.read()


async def test_client_that_still_sends_finds_why_it_is_closed(tmp_path):
    """A socket that is closed with unread bytes is reset, and what was sent last is lost."""

    def answer(event):
        if isinstance(event, BytesReceived):
            return [Transmit(event.connection, b"enough"), Close(event.connection)]
        return []

    script = Script(answer)
    async with running(script, tmp_path) as node, node.client() as (reader, writer):
        for _ in range(100):
            writer.write(bytes(1 << 20))
            await writer.drain()

        assert b"enough" == await reader.read()
        assert 1 == len(script.all(BytesReceived))
        writer.close()
        await script.next(ConnectionClosed)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux lets the end leave with the output")
async def test_client_finds_the_end_together_with_the_last_bytes(tmp_path):
    """Some clients use a connection again at once, unless it has ended."""

    def answer(event):
        if isinstance(event, BytesReceived):
            return [Transmit(event.connection, b"+OK", is_last=True), Close(event.connection)]
        return []

    def say_goodbye(port):
        with socket.create_connection(("127.0.0.1", port)) as client:
            client.sendall(b"QUIT")
            return client.recv(9), client.recv(9, socket.MSG_DONTWAIT)

    async with running(Script(answer), tmp_path) as node:
        for _ in range(20):
            assert (b"+OK", b"") == await asyncio.to_thread(say_goodbye, node.port)


async def test_many_clients_may_come_at_once(tmp_path):
    script = Script()
    async with running(script, tmp_path) as node, node.client():
        await script.next(ConnectionAccepted)
        [listening] = node.runtime._listeners[Port.CLIENT]
        information = listening.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 32)

        assert (511,) == struct.unpack_from("I", information, 28)  # tcpi_sacked: its backlog


async def test_small_packets_leave_at_once_and_vanished_clients_are_found(tmp_path):
    script = Script(lambda event: [KeepAlive(60)] if isinstance(event, ConnectionAccepted) else [])
    async with running(script, tmp_path) as node, node.client():
        await script.next(ConnectionAccepted)
        async with node.client():
            await script.until(lambda: 2 == len(script.all(ConnectionAccepted)))
            held = node.runtime._connections[script.all(ConnectionAccepted)[1].connection]
            opened = held.transport.get_extra_info("socket")

            assert opened.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
            assert opened.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
            assert 60 == opened.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE)


async def test_close_lets_the_output_leave_first(tmp_path):
    def answer(event):
        if isinstance(event, ConnectionAccepted):
            return [Transmit(event.connection, b"x" * 5_000_000), Close(event.connection)]
        return []

    script = Script(answer)
    async with running(script, tmp_path) as node, node.client() as (reader, _):
        assert 5_000_000 == len(await reader.read(-1))


async def test_abort_drops_the_output(tmp_path):
    def answer(event):
        if isinstance(event, ConnectionAccepted):
            return [
                Transmit(event.connection, b"x" * 50_000_000),
                Close(event.connection, abort=True),
            ]
        return []

    script = Script(answer)
    async with running(script, tmp_path) as node, node.client() as (reader, _):
        with pytest.raises((ConnectionResetError, asyncio.IncompleteReadError)):
            await reader.readexactly(50_000_000)
        await script.next(ConnectionClosed)


async def test_orders_for_a_connection_that_has_ended_are_without_effect(tmp_path):
    def answer(event):
        if isinstance(event, ConnectionAccepted | ConnectionClosed):
            one = event.connection
            late = [Transmit(one, b"x"), PauseReading(one), ResumeReading(one), Close(one)]
            return [Close(one, abort=True), *late]
        return []

    script = Script(answer)
    async with running(script, tmp_path) as node:
        async with node.client():
            await script.next(ConnectionClosed)
        node.runtime.request_stop("")

        assert await node.ended == BYE


async def test_output_that_cannot_leave_is_told_until_it_has_left(tmp_path):
    size = 50_000_000

    def answer(event):
        if isinstance(event, ConnectionAccepted):
            return [Transmit(event.connection, b"x" * size), Transmit(event.connection, b"y" * 10)]
        return []

    script = Script(answer)
    async with running(script, tmp_path) as node, node.client() as (reader, _):
        await script.next(OutputBacklog)
        before = [event.unsent_bytes for event in script.all(OutputBacklog)]
        await reader.readexactly(size + 10)
        await script.until(lambda: not script.all(OutputBacklog)[-1].unsent_bytes)

    assert 2 == len(before)
    assert 0 < before[0] < size
    assert before[0] + 10 == before[1]


@pytest.mark.plain
async def test_a_reset_is_reported_although_reading_is_paused(tmp_path, monkeypatch):
    def answer(event):
        return [PauseReading(event.connection)] if isinstance(event, BytesReceived) else []

    monkeypatch.setattr("leto_adapters.network.connection._RESET_POLL_AFTER_S", 0.1)
    script = Script(answer)
    async with running(script, tmp_path) as node, node.client() as (_, writer):
        writer.write(b"x")
        received = await script.next(BytesReceived)
        no_linger = struct.pack("ii", 1, 0)
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, no_linger)

        writer.transport.abort()

        assert received.connection == (await script.next(ConnectionClosed)).connection


async def test_the_backlog_is_reported_again_when_a_client_has_read_a_part(tmp_path):
    def answer(event):
        is_new = isinstance(event, ConnectionAccepted)
        return [Transmit(event.connection, bytes(60_000_000))] if is_new else []

    script = Script(answer)
    async with running(script, tmp_path) as node, node.client() as (reader, _):
        await script.next(OutputBacklog)

        await reader.readexactly(10_000_000)

        await script.until(lambda: script.all(OutputBacklog)[-1].unsent_bytes <= 50_000_000)
        assert script.all(OutputBacklog)[-1].unsent_bytes > 0


@pytest.mark.parametrize("ends", [False, True])
async def test_long_output_leaves_in_order_and_lets_others_have_their_turn(
    tmp_path, monkeypatch, ends
):
    parts = [b"a" * 9_000_000, b"b" * 10, b"c" * 9_000_000, b"d"]
    written = []
    rounds = itertools.count()
    this_round = next(rounds)

    def answer(event):
        if not isinstance(event, ConnectionAccepted):
            return []
        transport = node.runtime._connections[event.connection].transport
        connection = node.runtime._connections[event.connection]
        connection.transport = Watched(transport, lambda size: written.append((this_round, size)))
        closed = [Close(event.connection)] if ends else []
        return [*(Transmit(event.connection, part) for part in parts), *closed]

    script = Script(answer)
    async with running(script, tmp_path) as node, node.client() as (reader, _):
        reading = asyncio.ensure_future(reader.readexactly(sum(map(len, parts))))
        while not reading.done():
            this_round = next(rounds)
            await asyncio.sleep(0)
        received = await reading
        if not ends:
            await script.until(lambda: not script.all(OutputBacklog)[-1].unsent_bytes)

    assert b"".join(parts) == received
    if not ends:
        in_rounds = Counter()
        for number, size in written:
            in_rounds[number] += size
        assert max(in_rounds.values()) <= 2 * LARGE_OUTPUT_BYTES


async def test_paused_connection_is_not_read_until_resumed(tmp_path):
    one = ConnectionId(1)

    def answer(event):
        match event:
            case BytesReceived(connection=1):
                return [PauseReading(one), PauseReading(one), Transmit(one, b"paused")]
            case BytesReceived():
                return [ResumeReading(one), ResumeReading(one)]
            case _:
                return []

    script = Script(answer)
    async with running(script, tmp_path) as node, node.client() as (reader, first):
        first.write(b"1")
        await reader.readexactly(6)
        first.write(b"2")
        await asyncio.sleep(0.02)
        async with node.client() as (_, second):
            second.write(b"resume")
            await reader.readexactly(6)

    assert [b"1", b"resume", b"2"] == [event.data for event in script.all(BytesReceived)]


@pytest.mark.plain
async def test_who_sends_much_lets_others_have_their_turn(tmp_path, monkeypatch):
    rounds, of_pieces, receive = itertools.count(), [], Connection.data_received

    def data_received(connection, data):  # not in the script, whose turns the disk thread can shift
        if len(data) >= LARGE_READ_BYTES:
            of_pieces.append(this_round)
        receive(connection, data)

    monkeypatch.setattr(Connection, "data_received", data_received)
    this_round = next(rounds)
    script = Script()
    async with running(script, tmp_path) as node, node.client() as (_, writer):
        writer.write(bytes(20_000_000))
        while sum(len(event.data) for event in script.all(BytesReceived)) < 20_000_000:
            this_round = next(rounds)
            await asyncio.sleep(0)

    assert len(of_pieces) > 10
    assert sorted(set(of_pieces)) == of_pieces


# --- dialling ----------------------------------------------------------------------------


async def test_dialled_connection_is_announced_and_carries_bytes(tmp_path):
    def answer(event):
        match event:
            case Started():
                return [Dial(DialId(7), address)]
            case ConnectionDialled(connection=connection):
                return [Transmit(connection, b"to myself")]
            case _:
                return []

    with closing(DataDirectory(tmp_path)) as directory:
        sockets = listen(Address("127.0.0.1", 0))
        address = f"127.0.0.1:{sockets[0].getsockname()[1]}"
        script = Script(answer)
        runtime = Runtime(script, directory, {Port.PEER: sockets})
        ended = asyncio.ensure_future(runtime.run())
        heard = await script.next(BytesReceived)
        runtime.request_stop("")
        await ended

    [dialled] = script.all(ConnectionDialled)
    [accepted] = script.all(ConnectionAccepted)
    assert (DialId(7), address) == (dialled.dial, dialled.remote)
    assert (Port.PEER, address) == (accepted.port, accepted.local)
    assert dialled.local == accepted.remote
    assert BytesReceived(accepted.connection, b"to myself") == heard


async def test_failed_dial_is_told(tmp_path):
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        dial = [Dial(DialId(1), address)]
        script = Script(lambda event: dial if isinstance(event, Started) else [])

        async with running(script, tmp_path):
            failed = await script.next(DialFailed)

        assert (DialId(1), True) == (failed.dial, failed.refused)


async def test_dial_that_fails_after_it_succeeded_is_a_closed_connection(tmp_path, monkeypatch):
    async def connect_and_fail(address, protocol, *_):
        connection = protocol()
        await connect(address, lambda: connection)
        raise CannotConnect("no answer within 2 s")

    monkeypatch.setattr("leto_adapters.runtime.driver.connect", connect_and_fail)

    script = Script(lambda event: [Dial(DialId(1), address)] if isinstance(event, Started) else [])
    with socket.create_server(("127.0.0.1", 0)) as other:
        address = f"127.0.0.1:{other.getsockname()[1]}"
        async with running(script, tmp_path):
            await script.next(ConnectionClosed)
            await asyncio.sleep(0.01)

    assert [] == script.all(DialFailed)
    assert 1 == len(script.all(ConnectionDialled)) == len(script.all(ConnectionClosed))


@pytest.mark.parametrize("new_loop", [uvloop.new_event_loop], indirect=True)
async def test_node_survives_a_dial_whose_time_is_up_as_it_succeeds(tmp_path, monkeypatch):
    def take_long(connection, transport):
        connection_made(connection, transport)
        time.sleep(0.2)

    def answer(event):
        match event:
            case Started():
                return [Dial(DialId(1), address)]
            case DialFailed() if not script.all(ConnectionDialled):  # the time was up too early
                return [Dial(DialId(len(script.events)), address)]
            case ConnectionAccepted():
                return [
                    Transmit(each.connection, b"hello") for each in script.all(ConnectionDialled)
                ]
            case _:
                return []

    connection_made = Connection.connection_made
    script = Script(answer)
    with socket.create_server(("127.0.0.1", 0)) as other:
        address = f"127.0.0.1:{other.getsockname()[1]}"
        with monkeypatch.context() as slow:
            slow.setattr(Connection, "connection_made", take_long)
            slow.setattr("leto_adapters.network.dialer.DIAL_TIMEOUT_S", 0.1)
            async with running(script, tmp_path) as node:
                await script.next(ConnectionDialled)
                await asyncio.sleep(0.01)
                slow.undo()
                async with node.client():
                    await script.next(ConnectionAccepted)
                    await asyncio.sleep(0.01)

                    assert not node.ended.done()


# --- files -------------------------------------------------------------------------------


async def test_disk_jobs_are_performed_and_answered(tmp_path):
    (tmp_path / "1.wal").write_bytes(b"abc")
    jobs = [
        DiskJob(1, (WriteAt("1.wal", 3, b"def"), SyncFile("1.wal"))),
        DiskJob(2, (ReadAt("1.wal", 2, 2),)),
        DiskJob(3, (SyncFile("2.wal"),)),
        DiskJob(4, (SyncFile("1.wal"),)),
    ]

    script = Script(lambda event: jobs if isinstance(event, Started) else [])
    async with running(script, tmp_path):
        await script.next(DiskJobFailed)
        await asyncio.sleep(0.01)

    reason = "SyncFile 2.wal: No such file or directory"
    assert [DiskJobDone(1), DiskJobDone(2, (b"cd",)), DiskJobFailed(3, reason)] == script.events[
        1:-1
    ]


@pytest.mark.parametrize("abort", [False, True])
async def test_orders_for_a_closed_connection_are_ignored(tmp_path, abort):
    def answer(event):
        if not isinstance(event, BytesReceived):
            return []
        closed = event.connection
        return [
            Close(closed, abort),
            Transmit(closed, b"late"),
            Transmit(closed, bytes(2 * LARGE_OUTPUT_BYTES), is_last=True),
            ResumeReading(closed),
            PauseReading(closed),
            Close(closed),
        ]

    async with running(Script(answer), tmp_path) as node, node.client() as (reader, writer):
        writer.write(b"hello")
        with contextlib.suppress(ConnectionResetError):
            assert b"" == await reader.read(-1)

    assert BYE == await node.ended


async def test_an_error_while_sending_ends_only_that_connection(tmp_path, monkeypatch):
    def fail(_size):
        raise OSError("the record cannot be encrypted")

    def connection_made(self, transport, made=Connection.connection_made):
        made(self, Watched(transport, fail))

    monkeypatch.setattr(Connection, "connection_made", connection_made)
    async with running(Script(echo), tmp_path) as node, node.client() as (reader, writer):
        writer.write(b"hello")
        with contextlib.suppress(ConnectionResetError):
            assert b"" == await reader.read(-1)

    assert BYE == await node.ended
