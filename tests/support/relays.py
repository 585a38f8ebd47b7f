"""TCP relays on loopback, which record what passes through them."""

import socket
import threading
from contextlib import ExitStack, suppress

from tests.support.real_nodes import free_ports

TLS_HANDSHAKE = b"\x16"
REJECTIONS = {
    "error": b"-ERR unknown command\r\n",
    "close": b"",
    "alert": bytes.fromhex("15 0303 0002 02 28"),  # handshake_failure
}


class Relays(ExitStack):
    """Any number of relays with one recording.

    Attributes:
        streams: What each side of each connection has sent.
        rejection: What to answer to TLS instead of passing it on, or None.
    """

    def __init__(self):
        super().__init__()
        self.streams = []
        self.rejection = None
        self._connections = []
        self.callback(self.cut)

    def to(self, port):
        """Start a relay to a port, and return its address."""
        [own_port] = free_ports(1)
        listener = self.enter_context(socket.create_server(("127.0.0.1", own_port)))
        self.callback(_shut_down, listener)
        _start(self._accept, listener, port)
        return f"127.0.0.1:{own_port}"

    def saw(self, *texts):
        """Return those texts that were readable."""
        return [text for text in texts if any(text.encode() in each for each in self.streams)]

    def saw_only_tls(self):
        return {TLS_HANDSHAKE} == {bytes(stream[:1]) for stream in self.streams if stream}

    def cut(self):
        """End all connections, and forget the recording."""
        connections, self._connections, self.streams = self._connections, [], []
        for connection in connections:
            _shut_down(connection)

    def _accept(self, listener, port):
        with suppress(OSError):
            while True:
                _start(self._serve, listener.accept()[0], port)

    def _serve(self, near, port):
        with suppress(OSError), near, socket.create_connection(("127.0.0.1", port)) as far:
            self._connections += [near, far]
            if self.rejection is not None and near.recv(1, socket.MSG_PEEK) == TLS_HANDSHAKE:
                near.recv(1 << 16)
                near.sendall(self.rejection)
                return
            replies = _start(self._copy, far, near)
            self._copy(near, far)
            replies.join()

    def _copy(self, source, target):
        self.streams.append(stream := bytearray())
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                stream += data
                target.sendall(data)
        _shut_down(target, socket.SHUT_WR)


def _start(function, *arguments):
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread


def _shut_down(connection, how=socket.SHUT_RDWR):
    with suppress(OSError):
        connection.shutdown(how)
