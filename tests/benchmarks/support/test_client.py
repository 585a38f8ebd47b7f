"""What redis-py says is sorted into done, refused and unknown; and it never sends twice."""

import contextlib
import socket
import threading

import attrs
import pytest

from benchmarks.support.client import HOST, Client, NotSent, Refused, Unknown
from leto.resp import RequestParser

HELLO = b"%1\r\n$5\r\nproto\r\n:3\r\n"


@attrs.define
class Node:
    """Answers SET with the same bytes each time, or hangs up; and counts them."""

    answer: bytes | None
    listener: socket.socket
    sets: int = 0

    @property
    def port(self):
        port = self.listener.getsockname()[1]
        assert isinstance(port, int)
        return port

    def serve(self):
        with contextlib.suppress(OSError):  # the listener is closed when the test ends
            while True:
                connection, _ = self.listener.accept()
                with connection:
                    self._converse(connection)

    def _converse(self, connection):
        parser = RequestParser()
        while chunk := connection.recv(65536):
            parser.feed(chunk)
            for request in parser.take(100):
                reply = self._reply(bytes(request[0]))
                if reply is None:
                    return
                connection.sendall(reply)

    def _reply(self, name):
        if name == b"SET":
            self.sets += 1
            return self.answer
        return HELLO if name == b"HELLO" else b"+OK\r\n"


@contextlib.contextmanager
def answering(answer):
    with socket.create_server((HOST, 0)) as listener:
        node = Node(answer, listener)
        thread = threading.Thread(target=node.serve, daemon=True)
        thread.start()
        yield node


def test_an_acknowledged_write_is_done():
    with answering(b"+OK\r\n") as node, Client(node.port) as client:
        reply = client.call("SET", "k", "v")

    assert reply


@pytest.mark.parametrize(
    "answer,outcome",
    [
        (b"-not leader 127.0.0.1:5379\r\n", Refused),
        (b"-CLUSTERDOWN no leader\r\n", Refused),
        (b"-LOADING from disk\r\n", Refused),
        (b"-ERR syntax error\r\n", Refused),
        (b"-UNKNOWN the write may still be applied\r\n", Unknown),
        (b"", Unknown),  # silence
        (None, Unknown),  # the connection closes
    ],
)
def test_nothing_is_sent_again_whatever_comes_of_it(answer, outcome):
    with (
        answering(answer) as node,
        Client(node.port, timeout_s=2 if answer == b"" else 60) as client,
        pytest.raises(outcome),
    ):
        client.call("SET", "k", "v")

    assert 1 == node.sets


def test_where_nobody_listens_nothing_was_sent():
    with socket.create_server((HOST, 0)) as listener:
        port = listener.getsockname()[1]

    with pytest.raises(NotSent):
        Client(port)
