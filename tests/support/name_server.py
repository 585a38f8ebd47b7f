"""A caching DNS server for `installations`: `python name_server.py ADDRESS DIRECTORY`.

Each file in the directory is named after a host, and holds its IPv4 address. Like CoreDNS in
Kubernetes, the server keeps each answer for 30 seconds, also that a name does not exist.
"""

import socket
import struct
import sys
import time
from pathlib import Path

CACHE_S = 30
HEADER = struct.Struct(">2s5H")
RESPONSE, NO_SUCH_NAME = 0x8180, 3
TYPE_A_CLASS_IN = b"\0\1\0\1"


def parse_question(query):
    """Return the name in a query, and the bytes of its question."""
    rest, labels = query[HEADER.size :], []
    while length := rest[0]:
        labels.append(rest[1 : length + 1].decode())
        rest = rest[length + 1 :]
    return ".".join(labels), query[HEADER.size : len(query) - len(rest) + 5]


def serve(server, records):
    cache = {}
    while True:
        query, client = server.recvfrom(512)
        name, question = parse_question(query)
        if name not in cache or time.monotonic() > cache[name][1]:
            record = records / name
            cache[name] = record.read_text() if record.exists() else "", time.monotonic() + CACHE_S
        address, answer = cache[name][0], b""
        if address and question.endswith(TYPE_A_CLASS_IN):
            answer = question + struct.pack(">IH4s", 0, 4, socket.inet_aton(address))
        flags = RESPONSE if address else RESPONSE | NO_SUCH_NAME
        server.sendto(
            HEADER.pack(query[:2], flags, 1, bool(answer), 0, 0) + question + answer, client
        )


if __name__ == "__main__":
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.bind((sys.argv[1], 53))
        serve(udp, Path(sys.argv[2]))
