"""A worker closes the socket of a client that has left, and the main loop dies with EBADF."""

import socket
import time
from http.client import HTTPConnection

import waitress

OPTIONS = {"hosts": ["web"]}
CHUNKS = (b"a" * 100, b"b" * 100, b"c" * 100)


def application(_environment, start_response):
    start_response("200 OK", [])
    return CHUNKS


def scenario(w):
    w.host("web").start(lambda: waitress.serve(application, port=80))
    time.sleep(1)  # until it listens
    for _ in range(3):
        with socket.create_connection(("web", 80)) as impatient:
            impatient.sendall(b"GET / HTTP/1.1\r\nHost: web\r\n\r\n")
    client = HTTPConnection("web", timeout=10)
    client.request("GET", "/")
    assert client.getresponse().read() == b"".join(CHUNKS)
