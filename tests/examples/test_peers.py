from contextlib import closing

import attrs
import pytest

from leto.raft.events import MessageReceived
from leto.raft.messages import TimeoutNow
from leto.wire import ClusterId, Ping, encode
from leto_adapters.driving import peers
from leto_adapters.driving.disk import Disk, bootstrap

MESSAGE = TimeoutNow(term=3)


@pytest.fixture
def hellos(tmp_path):
    bootstrap(tmp_path, {"a": "127.0.0.1:1", "b": "127.0.0.1:2"})
    with closing(Disk(tmp_path / "a")) as ours, closing(Disk(tmp_path / "b")) as theirs:
        return peers.hello(ours), peers.hello(theirs)


def test_messages_come_from_whoever_said_hello(hellos):
    ours, theirs = hellos
    inbox = peers.Inbox(ours)
    data = encode(theirs) + encode(Ping()) + encode(MESSAGE)

    received = [event for byte in data for event in inbox.feed(bytes((byte,)))]

    assert [MessageReceived(theirs.node_id, MESSAGE)] == received


def test_nobody_is_heard_before_saying_hello(hellos):
    inbox = peers.Inbox(hellos[0])

    with pytest.raises(ConnectionError, match="before its Hello"):
        inbox.feed(encode(MESSAGE))


def test_another_cluster_is_refused(hellos):
    ours, theirs = hellos
    stranger = attrs.evolve(theirs, cluster_id=ClusterId(theirs.cluster_id ^ 1))

    with pytest.raises(ConnectionError, match="cluster"):
        peers.Inbox(ours).feed(encode(stranger))


def test_what_is_no_frame_ends_the_connection(hellos):
    with pytest.raises(ConnectionError):
        peers.Inbox(hellos[0]).feed(b"GET / HTTP/1.1\r\n\r\n")
