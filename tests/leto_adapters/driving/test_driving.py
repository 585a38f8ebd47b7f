"""The building blocks for custom drivers."""

import random
import subprocess
import sys
from collections import deque
from concurrent.futures import Future
from contextlib import closing

import pytest

from examples.counter import Counter, decoded, encoded
from leto.raft import Config, Node
from leto.raft import actions as act
from leto.raft import events as ev
from leto.raft.configuration import AddMember
from leto.raft.types import EntryId
from leto.wire import encode
from leto_adapters.driving import peers
from leto_adapters.driving.applier import Applier, proposal
from leto_adapters.driving.disk import Disk, bootstrap, create_empty_node


class Driver:
    def __init__(self, disk):
        self.disk, self.counter = disk, Counter()
        self.raft = Node(Config(), disk.restored, random.Random(1))
        self.applier, self.events = Applier(self.counter), deque()

    def turn(self, other, now_us):
        """Handle the waiting events. Each message uses a new connection to `other`."""
        self.events.append(ev.TimerFired())
        while self.events:
            for action in self.raft.handle(self.applier.restored(self.events.popleft()), now_us):
                match action:
                    case act.Send(message=message):
                        inbox = peers.Inbox(peers.hello(other.disk))
                        other.events += inbox.feed(peers.greeting(self.disk) + encode(message))
                    case act.Apply():
                        self.events.append(self.applier.apply(action))
                    case act.Answer():
                        self.applier.settle(action)
                    case act.AnnounceRole() | act.Trace():
                        pass
                    case _:
                        self.disk.perform(self.applier.frozen(action), self.events.append)


def test_an_empty_node_is_added_and_receives_the_log(tmp_path):
    bootstrap(tmp_path, {"a": "a:1"})
    with closing(Disk(tmp_path / "a")) as disk:
        member = create_empty_node(
            tmp_path / "b", name="b", address="b:2", cluster_id=disk.cluster_id
        )
        with closing(Disk(tmp_path / "b")) as new_disk:
            old, new = Driver(disk), Driver(new_disk)
            counted, added = Future(), Future()
            requests = {
                100: (proposal(encoded(5)), counted),
                110: (
                    lambda request_id: ev.ChangeRequested(request_id, (AddMember(member),)),
                    added,
                ),
            }
            for turn in range(200):
                if turn in requests:
                    old.events.append(old.applier.request(*requests[turn]))
                old.turn(new, turn * 20_000)
                new.turn(old, turn * 20_000)

    assert (5, b"") == (decoded(counted.result(0)), added.result(0))
    assert 5 == decoded(new.counter.snapshot())
    assert ("b", 2) == peers.listen_address(new.raft)


def test_a_directory_is_created_exactly_once(tmp_path):
    with pytest.raises(FileNotFoundError, match="create_empty_node"):
        Disk(tmp_path)
    create_empty_node(tmp_path, name="a", address="a:1", cluster_id=1)
    with pytest.raises(FileExistsError):
        create_empty_node(tmp_path, name="a", address="a:1", cluster_id=1)


@pytest.mark.extended
def test_a_driver_imports_no_redis_commands():
    code = (
        "import sys; from leto_adapters.driving import applier, disk, peers;"
        "sys.exit('leto.kv' in sys.modules)"
    )

    assert 0 == subprocess.call([sys.executable, "-c", code])


def test_requests_without_a_command_succeed():
    applier = Applier(Counter())
    outcomes = [act.Transferred(2), act.SnapshotDone(EntryId(1, 1)), act.Readable(1)]
    futures = [Future() for _ in outcomes]

    for outcome, future in zip(outcomes, futures, strict=True):
        event = applier.request(ev.ReadRequested, future, read=lambda: b"a part")
        applier.settle(act.Answer(event.request_id, outcome))

    assert [b"", b"", b"a part"] == [future.result() for future in futures]
