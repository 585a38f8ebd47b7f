"""What nodes with a driver of your own say to each other, as bytes: a greeting, then Raft's messages.

Each node dials each other one, and sends on the connections that it dialled; so whatever arrives
came on a connection that the other side dialled. A message may be lost: Raft repeats.
"""

import socket

from leto.raft.configuration import Member
from leto.raft.events import MessageReceived
from leto.raft.messages import Message
from leto.raft.node import Node
from leto.wire import FrameReader, Goodbye, Hello, Ping, Unreadable, check_hello, decode, encode
from leto_adapters.driving.disk import Disk


def hello(disk: Disk) -> Hello:
    """What a node says first on each connection."""
    return Hello(
        cluster_id=disk.cluster_id,
        node_id=disk.restored.node_id,
        name=disk.name,
        incarnation=disk.restored.incarnation,
        peer_address="",
        client_address="",
        blank=False,
    )


def greeting(disk: Disk) -> bytes:
    """The `hello` of this node, as bytes."""
    return encode(hello(disk))


def other_members(raft: Node) -> list[Member]:
    """The members of the cluster beside this node; the log knows them and their addresses."""
    status = raft.status
    return [m for m in status.configuration.members if m.node_id != status.node_id]


def listen_address(raft: Node) -> tuple[str, int]:
    """The host and port at which this node listens."""
    me = raft.status.configuration.member(raft.status.node_id)
    assert me is not None, "it was founded as a member"
    return host_and_port(me)


def is_leading(raft: Node) -> bool:
    """Whether this node leads, as far as it knows."""
    return raft.status.leader == raft.status.node_id


def host_and_port(member: Member) -> tuple[str, int]:
    """Where a member listens."""
    host, _, port = member.address.rpartition(":")
    return host, int(port)


def free_address() -> str:
    """An address of this machine at which no program listens."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{probe.getsockname()[1]}"


class Inbox:
    """Turns the bytes of one incoming connection into events."""

    def __init__(self, ours: Hello) -> None:
        self._our_hello = ours
        self._peer_hello: Hello | None = None
        self._frames = FrameReader()

    def feed(self, data: bytes) -> list[MessageReceived]:
        """The messages that these bytes complete.

        Raises:
            ConnectionError: the other end is not an acceptable peer; close the connection.
        """
        received: list[MessageReceived] = []
        for frame in self._frames.feed(data):
            word = decode(frame)
            match word:
                case Hello():
                    self._on_hello(word)
                case Unreadable(reason=reason):
                    raise ConnectionError(reason)
                case Ping() | Goodbye() | None:
                    pass
                case _ if self._peer_hello is None:
                    raise ConnectionError("it did not say hello first")
                case _ if isinstance(word, Message):  # else it is for a `leto.server`
                    received.append(MessageReceived(self._peer_hello.node_id, word))
        if self._frames.error is not None:
            raise ConnectionError(self._frames.error)
        return received

    def _on_hello(self, theirs: Hello) -> None:
        rejection = check_hello(
            self._our_hello, theirs, expected_cluster=self._our_hello.cluster_id
        )
        if rejection is not None:
            raise ConnectionError(rejection)
        self._peer_hello = theirs


# Names from earlier releases.
others = other_members
where = listen_address
