"""A server with threads is shut down, with and without an earlier client."""

import threading

from websockets.sync.client import connect
from websockets.sync.server import serve


def echo(connection):
    for message in connection:
        connection.send(message)


def main():
    for has_client in (False, True):
        with serve(echo, "127.0.0.1", 0) as server:
            port = server.socket.getsockname()[1]
            thread = threading.Thread(target=server.serve_forever)
            thread.start()
            if has_client:
                with connect(f"ws://127.0.0.1:{port}", proxy=None) as client:
                    client.send("hello")
                    assert client.recv() == "hello"
            server.shutdown()
            thread.join(20)
            assert not thread.is_alive()
