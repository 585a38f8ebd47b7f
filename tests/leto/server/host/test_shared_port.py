import pytest

from leto.server.host.shared_port import shared_port_acceptor
from leto.server.world import ConnectionAccepted, ConnectionId, Port

ACCEPTED = ConnectionAccepted(ConnectionId(1), Port.PEER, "127.0.0.1:1", "127.0.0.1:2")


class Endpoints:
    """Remembers what reached it."""

    def __init__(self):
        self.heard = []

    def accept(self, event):
        assert ACCEPTED == event
        return self

    def on_data(self, data):
        self.heard.append(data)

    def on_backlog(self, unsent_bytes):
        self.heard.append(unsent_bytes)

    def on_closed(self, reason):
        self.heard.append(reason)


@pytest.mark.parametrize(
    "pieces,nodes,clients",
    [
        ([b"LR", b"..."], [b"LR", b"...", 7, "gone"], []),
        ([b"L", b"R..."], [b"LR...", 7, "gone"], []),
        ([b"LEAVE b\r\n"], [], [b"LEAVE b\r\n", 7, "gone"]),
        ([b"*", b"1\r\n"], [], [b"*1\r\n", 7, "gone"]),
        ([b"L"], [], []),
        ([], [], []),
    ],
)
def test_the_first_bytes_tell_a_node_from_a_client(pieces, nodes, clients):
    for_nodes, for_clients = Endpoints(), Endpoints()
    connection = shared_port_acceptor(for_nodes.accept, for_clients.accept)(ACCEPTED)

    for piece in pieces:
        connection.on_data(piece)
    connection.on_backlog(7)
    connection.on_closed("gone")

    assert nodes == for_nodes.heard
    assert clients == for_clients.heard
