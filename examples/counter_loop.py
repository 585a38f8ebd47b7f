"""A replicated counter in a synchronous loop, such as that of a game, a simulation or a test.

There are no threads, sockets or coroutines. In each frame, a node handles its queued events and its
timer. The three nodes run in one process and exchange messages through queues. The disk is real,
and blocks the frame. Run it with `python -m examples.counter_loop`.

Its members are fixed. `sqlite_driver.py` shows how to add one, and how to replace a lost disk.
"""

import contextlib
import itertools
import random
import tempfile
import time
from collections import deque
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from pathlib import Path
from typing import TypeAlias

from examples.counter import Counter, decoded, encoded
from leto.raft import Config, Node
from leto.raft import actions as act
from leto.raft import events as ev
from leto.raft.types import NodeId
from leto_adapters.driving.applier import Applier, NotDone, Request, now_us, proposal
from leto_adapters.driving.disk import Disk, Done, bootstrap

FRAME_S = 1 / 60

Mailboxes: TypeAlias = dict[NodeId, deque[ev.Event | Done]]


class CounterNode:
    """One node, which runs only while `frame` is called."""

    def __init__(self, directory: Path, network: Mailboxes) -> None:
        self.disk = Disk(directory)
        self.raft = Node(Config(), self.disk.restored, random.Random())
        self.applier = Applier(Counter())
        self.events = deque[ev.Event | Done]()
        self.network = network
        self.network[self.raft.status.node_id] = self.events

    def add(self, number: int) -> Future[bytes]:
        """Add to the counter on the leader, and return the new value once it is committed."""
        return self.submit(proposal(encoded(number)))

    def value(self) -> Future[bytes]:
        """Read the counter on any node. The result includes every acknowledged write."""
        return self.submit(ev.ReadRequested)

    def submit(self, request: Request) -> Future[bytes]:
        """Submit a request to the core, which responds with an action in a later frame."""
        answer = Future[bytes]()
        self.events.append(self.applier.request(request, answer))
        return answer

    def frame(self) -> None:
        """Handle all queued events, and the timer whenever it is due."""
        while True:
            if self.raft.deadline is not None and self.raft.deadline <= now_us():
                self.handle(ev.TimerFired())  # a due timer goes before the queue
            if not self.events:
                return
            self.handle(self.applier.restored(self.events.popleft()))

    def handle(self, event: ev.Event) -> None:
        """Pass one event to the core, and perform the resulting actions."""
        for action in self.raft.handle(event, now_us()):
            self.perform(action)

    def perform(self, action: act.Action) -> None:
        """Start one action. Actions never have to wait for each other."""
        match action:
            case act.Send(to=to, message=message):
                with contextlib.suppress(KeyError):  # dropping it is safe
                    self.network[to].append(ev.MessageReceived(self.raft.status.node_id, message))
            case act.Apply():
                self.events.append(self.applier.apply(action))
            case act.Answer():
                self.applier.settle(action)
            case act.AnnounceRole() | act.Trace():
                pass
            case act.FailStop(reason=reason):
                raise OSError(reason)
            case _:  # disk I/O: Write, TakeSnapshot, RestoreSnapshot, ReadSnapshotChunk, Compact
                self.disk.perform(self.applier.frozen(action), self.events.append)

    def stop(self) -> None:
        """Disconnect the node from the network, and close its files."""
        del self.network[self.raft.status.node_id]
        self.disk.close()


class Game:
    """The main loop, which runs each node once per frame."""

    def __init__(self, nodes: Iterable[CounterNode]) -> None:
        self.nodes = list(nodes)

    def frame(self) -> None:
        """Run one frame. A real game would also update and draw its world here."""
        for node in self.nodes:
            node.frame()
        time.sleep(FRAME_S)

    def play_until_done(
        self, nodes: Iterable[CounterNode], submit: Callable[[CounterNode], Future[bytes]]
    ) -> int:
        """Submit a request to each node in turn, and run frames, until one of them succeeds."""
        for node in itertools.cycle(nodes):
            answer = submit(node)
            while not answer.done():
                self.frame()
            try:
                return decoded(answer.result())
            except NotDone as error:
                if not error.is_safe_to_repeat:
                    raise
        raise AssertionError("there are no nodes")


def main(root: Path) -> None:
    """Count to twenty. Kill the leader at ten, and restart it at the end."""
    bootstrap(root, {name: f"mailbox-{name}" for name in ("a", "b", "c")})
    network: Mailboxes = {}
    game = Game(CounterNode(root / name, network) for name in ("a", "b", "c"))
    for _ in range(10):
        game.play_until_done(game.nodes, lambda node: node.add(1))
    killed = next(node for node in game.nodes if node.raft.status.is_ready)
    game.nodes.remove(killed)
    killed.stop()
    for _ in range(10):
        game.play_until_done(game.nodes, lambda node: node.add(1))
    restarted = CounterNode(root / killed.disk.name, network)
    game.nodes.append(restarted)
    total = game.play_until_done([restarted], lambda node: node.value())
    print(f"{restarted.disk.name} led, was killed, is back from its disk, and counts {total}")
    for node in game.nodes:
        node.stop()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        main(Path(scratch))
