"""A three-node etcd cluster with default settings, on free ports of 127.0.0.1.

The requests of this module go through etcd's HTTP gateway. That is too slow for a comparison of
throughput, which uses `etcd_grpc`.
"""

import base64
import contextlib
import json
import urllib.error
import urllib.request
from collections.abc import Generator, Sequence
from pathlib import Path
from typing import cast

import attrs

from benchmarks.support.client import HOST
from benchmarks.support.cluster import NODES, READY_WITHIN_S, installed
from benchmarks.support.processes import Program, free_ports, wait_until

ASK_WITHIN_S = 1.0


@attrs.frozen(kw_only=True)
class EtcdNode:
    """An `etcd` process and its client port."""

    name: str
    port: int
    program: Program

    @property
    def leads(self) -> bool:
        """True if the node reports that it is the leader."""
        status = self._post("/v3/maintenance/status", {})
        header = cast("dict[str, str]", status.get("header", {}))
        return bool(header) and header.get("member_id") == status.get("leader")

    @property
    def serves(self) -> bool:
        """True if the node serves a linearizable read."""
        return "header" in self._post("/v3/kv/range", {"key": _encoded("a")})

    @property
    def revision(self) -> int:
        """The revision of the cluster's data, which each write increases by one."""
        reply = self._post("/v3/kv/range", {"key": _encoded("a")})
        return int(cast("dict[str, str]", reply.get("header", {})).get("revision", 0))

    def _post(self, path: str, content: dict[str, str]) -> dict[str, object]:
        """Send a POST request, and return the JSON response, or an empty dict on failure."""
        request = urllib.request.Request(
            f"http://{HOST}:{self.port}{path}", json.dumps(content).encode()
        )
        try:
            with urllib.request.urlopen(request, timeout=ASK_WITHIN_S) as answer:  # noqa: S310
                return cast("dict[str, object]", json.load(answer))
        except OSError, urllib.error.URLError, ValueError:
            return {}


def put(key: str, value: str, *, keep: bool = False) -> bytes:
    """Encode an HTTP request that writes a key.

    The node closes the connection after its response, unless `keep` is set.
    """
    return _request("put", {"key": _encoded(key), "value": _encoded(value)}, keep=keep)


def get(key: str) -> bytes:
    """Encode an HTTP request for a linearizable read."""
    return _request("range", {"key": _encoded(key)}, keep=True)


def _request(name: str, content: dict[str, str], *, keep: bool) -> bytes:
    body = json.dumps(content).encode()
    head = f"POST /v3/kv/{name} HTTP/1.1\r\nHost: {HOST}\r\n"
    head += "" if keep else "Connection: close\r\n"
    return f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body


@contextlib.contextmanager
def three_etcd_nodes(scratch: Path) -> Generator[Sequence[EtcdNode]]:
    """Start three etcd nodes, yield them once ready, and stop them afterwards."""
    etcd = installed("etcd")
    ports = free_ports(2 * NODES)
    names = [f"etcd{place + 1}" for place in range(NODES)]
    peers = [f"http://{HOST}:{port}" for port in ports[NODES:]]
    everybody = ",".join(f"{name}={peer}" for name, peer in zip(names, peers, strict=True))
    nodes: list[EtcdNode] = []
    for name, port, peer in zip(names, ports[:NODES], peers, strict=True):
        client = f"http://{HOST}:{port}"
        command = [etcd, "--name", name, "--data-dir", str(scratch / name)]
        command += ["--listen-client-urls", client, "--advertise-client-urls", client]
        command += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
        command += ["--initial-cluster", everybody]
        program = Program(name=name, command=command, log=scratch / f"{name}.log")
        nodes.append(EtcdNode(name=name, port=port, program=program))
    try:
        for node in nodes:
            node.program.start()
        wait_until(
            "three etcd nodes that serve",
            lambda: all(node.serves for node in nodes),
            timeout_s=READY_WITHIN_S,
        )
        yield nodes
    finally:
        for node in nodes:
            node.program.stop()


def _encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()
