"""A replicated counter on asyncio: three nodes, over TCP, each with its log on disk.

A driver such as `CounterNode` has three jobs. It passes events to the Raft core, one at a time
(`drive`). It performs the actions that the core returns (`perform`). And it moves bytes between the
nodes (`receive`, `send_to`). Run it with `python -m examples.counter_asyncio`.

Its members are fixed. `sqlite_driver.py` shows how to add one, and how to replace a lost disk.
"""

import asyncio
import contextlib
import random
import tempfile
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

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
    """One node. `run` serves until it is cancelled, which has the effect of a crash."""

    def __init__(self, directory: Path) -> None:
        self.disk = Disk(directory)
        self.disk_thread = ThreadPoolExecutor(max_workers=1)  # keeps the writes in order
        self.disk_actions = deque[DiskAction]()
        self.raft = Node(Config(), self.disk.restored, random.Random())
        self.applier = Applier(Counter())
        self.events = asyncio.Queue[ev.Event | Done]()
        self.loop = asyncio.get_running_loop()
        self.outboxes = {
            m.node_id: asyncio.Queue[bytes](1_000) for m in peers.other_members(self.raft)
        }

    async def add(self, number: int) -> int:
        """Add to the counter on the leader, and return the new value once it is committed."""
        return decoded(await self.submit(proposal(encoded(number))))

    async def value(self) -> int:
        """Read the counter on any node. The result includes every acknowledged write."""
        return decoded(await self.submit(ev.ReadRequested))

    def submit(self, request: Request) -> asyncio.Future[bytes]:
        """Submit a request to the core, which responds with an `Answer` action."""
        answer = self.loop.create_future()
        self.events.put_nowait(self.applier.request(request, answer))
        return answer

    async def drive(self) -> None:
        """Pass each event to the core, and perform the resulting actions."""
        while True:
            event = self.applier.restored(await self.next_event())
            for action in self.raft.handle(event, now_us()):
                self.perform(action)

    async def next_event(self) -> ev.Event | Done:
        """Wait for the next event, or return `TimerFired` at the core's deadline."""
        if timeout_s := seconds_until(self.raft.deadline):  # a due timer goes before the queue
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    return await self.events.get()
        return ev.TimerFired()

    def perform(self, action: act.Action) -> None:
        """Start one action. Actions never have to wait for each other."""
        match action:
            case act.Send(to=to, message=message):
                with contextlib.suppress(KeyError, asyncio.QueueFull):  # dropping it is safe
                    self.outboxes[to].put_nowait(encode(message))
            case act.Apply():
                self.events.put_nowait(self.applier.apply(action))
            case act.Answer():
                self.applier.settle(action)
            case act.AnnounceRole() | act.Trace():
                pass
            case act.FailStop(reason=reason):
                raise OSError(reason)
            case _:  # disk I/O: Write, TakeSnapshot, RestoreSnapshot, ReadSnapshotChunk, Compact
                self.disk_actions.append(self.applier.frozen(action))
                self.disk_thread.submit(self.use_disk)

    def use_disk(self) -> None:
        """Perform all queued disk operations, so that their writes share a sync."""
        batch = [self.disk_actions.popleft() for _ in range(len(self.disk_actions))]
        self.disk.perform_all(batch, self.disk_done)

    def disk_done(self, done: Done) -> None:
        """Queue the result of a disk operation as an event. The disk thread calls this."""
        self.loop.call_soon_threadsafe(self.events.put_nowait, done)

    async def run(self) -> None:
        """Serve until cancelled."""
        try:
            async with asyncio.TaskGroup() as tasks:
                for member in peers.other_members(self.raft):
                    tasks.create_task(self.send_to(member))
                server = await asyncio.start_server(
                    lambda reader, writer: tasks.create_task(self.receive(reader, writer)),
                    *peers.listen_address(self.raft),
                )
                with contextlib.closing(server):  # `async with` would wait for peers to close
                    await self.drive()
        finally:
            self.disk_thread.shutdown()
            self.disk.close()

    async def receive(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Turn the bytes of an incoming connection into events."""
        inbox = peers.Inbox(peers.hello(self.disk))
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await reader.read(65536):
                for event in inbox.feed(data):
                    self.events.put_nowait(event)

    async def send_to(self, member: Member) -> None:
        """Send queued messages to one peer, and reconnect after errors."""
        while True:
            with contextlib.suppress(OSError):
                _, writer = await asyncio.open_connection(*peers.host_and_port(member))
                with contextlib.closing(writer):
                    writer.write(peers.greeting(self.disk))
                    while True:
                        writer.write(await self.outboxes[member.node_id].get())
                        await writer.drain()
            await asyncio.sleep(0.1)


async def main(root: Path) -> None:
    """Count to twenty. Kill the leader at ten, and restart it at the end."""
    bootstrap(root, {name: peers.free_address() for name in ("a", "b", "c")})
    nodes = [CounterNode(root / name) for name in ("a", "b", "c")]
    runs = {node.disk.name: asyncio.create_task(node.run()) for node in nodes}
    for _ in range(10):
        await try_each_node(nodes, lambda node: node.add(1), asyncio.sleep)
    killed = next(node for node in nodes if peers.is_leading(node.raft))
    runs[killed.disk.name].cancel()
    await asyncio.wait([runs[killed.disk.name]])
    nodes.remove(killed)
    for _ in range(10):
        await try_each_node(nodes, lambda node: node.add(1), asyncio.sleep)
    restarted = CounterNode(root / killed.disk.name)
    runs[restarted.disk.name] = asyncio.create_task(restarted.run())
    total = await try_each_node([restarted], lambda node: node.value(), asyncio.sleep)
    print(f"{restarted.disk.name} led, was killed, is back from its disk, and counts {total}")
    for run in runs.values():
        run.cancel()
    await asyncio.wait(runs.values())


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        asyncio.run(main(Path(scratch)))
