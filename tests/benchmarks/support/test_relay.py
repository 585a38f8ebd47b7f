"""The relay that adds the delay of a network."""

import socket

from benchmarks.support.client import HOST
from benchmarks.support.relay import delayed_ports


def test_a_client_can_connect_at_once():
    with (
        socket.create_server((HOST, 0)) as server,
        delayed_ports([server.getsockname()[1]], 2) as [port],
        socket.create_connection((HOST, port)) as client,
    ):
        client.sendall(b"x")

        with server.accept()[0] as connection:
            assert connection.recv(1) == b"x"
