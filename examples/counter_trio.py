"""A port of `counter_asyncio` to trio. Run it with `python -m examples.counter_trio`.

Its members are fixed. `sqlite_driver.py` shows how to add one, and how to replace a lost disk.
"""

import contextlib
import math
import random
import tempfile
from concurrent.futures import Future
from functools import partial
from pathlib import Path

import trio

from examples.counter import Counter, decoded, encoded
from leto.raft import Config, Node
from leto.raft import actions as act
from leto.raft import events as ev
from leto.raft.configuration import Member
from leto.wire import encode
from leto_adapters.driving import peers
from leto_adapters.driving.applier import (
    Applier,
    Request,
    now_us,
    proposal,
    seconds_until,
    try_each_node,
)
from leto_adapters.driving.disk import Disk, DiskAction, Done, bootstrap


class CounterNode:
    """One node. `run` serves until `scope` is cancelled, which has the effect of a crash."""

    def __init__(self, directory: Path) -> None:
        self.disk = Disk(directory)
        self.raft = Node(Config(), self.disk.restored, random.Random())
        self.applier = Applier(Counter())
        self.scope = trio.CancelScope()
        self.event_sender, self.events = trio.open_memory_channel[ev.Event | Done](math.inf)
        self.disk_sender, self.disk_actions = trio.open_memory_channel[DiskAction](math.inf)
        ids = [member.node_id for member in peers.other_members(self.raft)]
        self.outboxes = {to: trio.open_memory_channel[bytes](1_000) for to in ids}

    async def add(self, number: int) -> int:
        """Add to the counter on the leader, and return the new value once it is committed."""
        return decoded(await self.submit(proposal(encoded(number))))

    async def value(self) -> int:
        """Read the counter on any node. The result includes every acknowledged write."""
        return decoded(await self.submit(ev.ReadRequested))

    async def submit(self, request: Request) -> bytes:
        """Submit a request to the core, which responds with an `Answer` action."""
        answer, answered = Future[bytes](), trio.Event()
        answer.add_done_callback(lambda _: answered.set())
        self.event_sender.send_nowait(self.applier.request(request, answer))
        await answered.wait()
        return answer.result()

    async def drive(self) -> None:
        """Pass each event to the core, and perform the resulting actions."""
        while True:
            event = self.applier.restored(await self.next_event())
            for action in self.raft.handle(event, now_us()):
                self.perform(action)

    async def next_event(self) -> ev.Event | Done:
        """Wait for the next event, or return `TimerFired` at the core's deadline."""
        if timeout_s := seconds_until(self.raft.deadline):  # a due timer goes before the queue
            with trio.move_on_after(timeout_s):
                return await self.events.receive()
        return ev.TimerFired()

    def perform(self, action: act.Action) -> None:
        """Start one action. Actions never have to wait for each other."""
        match action:
            case act.Send(to=to, message=message):
                with contextlib.suppress(KeyError, trio.WouldBlock):  # dropping it is safe
                    self.outboxes[to][0].send_nowait(encode(message))
            case act.Apply():
                self.event_sender.send_nowait(self.applier.apply(action))
            case act.Answer():
                self.applier.settle(action)
            case act.AnnounceRole() | act.Trace():
                pass
            case act.FailStop(reason=reason):
                raise OSError(reason)
            case _:  # disk I/O: Write, TakeSnapshot, RestoreSnapshot, ReadSnapshotChunk, Compact
                self.disk_sender.send_nowait(self.applier.frozen(action))

    async def run(self) -> None:
        """Serve until `scope` is cancelled."""
        try:
            with self.scope:
                async with trio.open_nursery() as tasks:
                    for member in peers.other_members(self.raft):
                        tasks.start_soon(self.send_to, member)
                    host, port = peers.listen_address(self.raft)
                    tasks.start_soon(partial(trio.serve_tcp, self.receive, port, host=host))
                    tasks.start_soon(self.use_disk)
                    await self.drive()
        finally:
            self.disk.close()

    async def use_disk(self) -> None:
        """Perform the disk operations in order, in a thread because they block."""

        def done(event: Done) -> None:
            trio.from_thread.run_sync(self.event_sender.send_nowait, event)

        async for first in self.disk_actions:  # the writes that have queued up share a sync
            count = self.disk_actions.statistics().current_buffer_used
            batch = [first, *(self.disk_actions.receive_nowait() for _ in range(count))]
            await trio.to_thread.run_sync(self.disk.perform_all, batch, done)

    async def receive(self, stream: trio.SocketStream) -> None:
        """Turn the bytes of an incoming connection into events."""
        inbox = peers.Inbox(peers.hello(self.disk))
        with contextlib.suppress(OSError, trio.BrokenResourceError):
            async for data in stream:
                for event in inbox.feed(bytes(data)):
                    self.event_sender.send_nowait(event)

    async def send_to(self, member: Member) -> None:
        """Send queued messages to one peer, and reconnect after errors."""
        while True:
            with contextlib.suppress(OSError, trio.BrokenResourceError):
                async with await trio.open_tcp_stream(*peers.host_and_port(member)) as stream:
                    await stream.send_all(peers.greeting(self.disk))
                    async for data in self.outboxes[member.node_id][1]:
                        await stream.send_all(data)
            await trio.sleep(0.1)


async def main(root: Path) -> None:
    """Count to twenty. Kill the leader at ten, and restart it at the end."""
    bootstrap(root, {name: peers.free_address() for name in ("a", "b", "c")})
    nodes = [CounterNode(root / name) for name in ("a", "b", "c")]
    async with trio.open_nursery() as cluster:
        for node in nodes:
            cluster.start_soon(node.run)
        for _ in range(10):
            await try_each_node(nodes, lambda node: node.add(1), trio.sleep)
        killed = next(node for node in nodes if peers.is_leading(node.raft))
        killed.scope.cancel()
        nodes.remove(killed)
        for _ in range(10):
            await try_each_node(nodes, lambda node: node.add(1), trio.sleep)
        restarted = CounterNode(root / killed.disk.name)
        cluster.start_soon(restarted.run)
        total = await try_each_node([restarted], lambda node: node.value(), trio.sleep)
        print(f"{restarted.disk.name} led, was killed, is back from its disk, and counts {total}")
        cluster.cancel_scope.cancel()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        trio.run(main, Path(scratch))
