"""Loads for etcd through gRPC, its own protocol.

The client is h2load, which is written in C, as redis-benchmark is. It repeats one request. It sees
only the HTTP status, which is 200 even for gRPC's errors, so each load checks its own effect.
"""

import re
import subprocess
from pathlib import Path
from typing import Final, NamedTuple

import attrs

from benchmarks.support.client import HOST
from benchmarks.support.cluster import installed
from benchmarks.support.etcd import EtcdNode
from benchmarks.support.processes import Failure

_OLDEST_VERSION: Final = (3, 5)
_SHORT_FIELD_BYTES: Final = 127  # Protocol Buffers encodes a length up to this in one byte


def describe_missing() -> str:
    """Return why etcd cannot be measured on this machine, or an empty string if it can."""
    try:
        installed("h2load")
        output = subprocess.check_output([installed("etcd"), "--version"], text=True)  # noqa: S603
    except Failure as failure:
        return f"etcd is left out: {failure}"
    major, minor = map(int, re.findall(r"\d+", output)[:2])
    if (major, minor) < _OLDEST_VERSION:
        return f"etcd is left out: it is version {major}.{minor}, and 3.5 or newer is needed"
    return ""


class Timing(NamedTuple):
    """The rate of a load, and the latencies of its requests in ascending order."""

    requests_per_s: float
    latencies_ms: list[float]


@attrs.frozen
class Client:
    """Connections to one node, each with one request at a time."""

    node: EtcdNode
    scratch: Path
    connections: int
    requests: int  # of all connections together
    timeout_s: float

    def put(self, key: bytes, value: bytes) -> Timing:
        """Write a key repeatedly.

        Raises:
            Failure: etcd has not applied every write.
        """
        before = self.node.revision
        timing, _ = self._repeat("Put", _encode(key, value))
        if (applied := self.node.revision - before) != self.requests:
            raise Failure(f"etcd has applied {applied} of {self.requests} writes")
        return timing

    def get(self, key: bytes, value: bytes) -> Timing:
        """Read a key repeatedly and linearizably. It must have this value.

        Raises:
            Failure: The replies are too short to contain the key and the value.
        """
        timing, received_bytes = self._repeat("Range", _encode(key))
        if received_bytes < self.requests * len(key + value):
            raise Failure(f"etcd has answered {self.requests} reads with {received_bytes} bytes")
        return timing

    def _repeat(self, method: str, message: bytes) -> tuple[Timing, int]:
        """Run h2load, and return its timing and the size of all replies."""
        body, log = self.scratch / "h2load.request", self.scratch / "h2load.log"
        body.write_bytes(message)
        log.unlink(missing_ok=True)  # h2load appends
        command = [installed("h2load"), f"--requests={self.requests}"]
        command += [f"--clients={self.connections}", f"--data={body}", f"--log-file={log}"]
        command += ["--header=content-type: application/grpc", "--header=te: trailers"]
        command += [f"http://{HOST}:{self.node.port}/etcdserverpb.KV/{method}"]
        try:
            output = subprocess.check_output(command, text=True, timeout=self.timeout_s)  # noqa: S603
        except subprocess.SubprocessError as error:
            raise Failure(str(error)) from error
        summary = re.search(
            rf"([\d.]+) req/s.* {self.requests} succeeded.*\((\d+)\) data", output, re.DOTALL
        )
        if summary is None:
            raise Failure(f"some requests to etcd have failed:\n{output}")
        # A line has the start of a request, its status, and its latency in microseconds.
        latencies_ms = [int(line.split()[2]) / 1000 for line in log.read_text().splitlines()]
        return Timing(float(summary[1]), sorted(latencies_ms)), int(summary[2])


def _encode(*fields: bytes) -> bytes:
    """Return an uncompressed gRPC message whose fields 1, 2 and so on are these byte strings."""
    assert all(len(field) <= _SHORT_FIELD_BYTES for field in fields)
    message = b"".join(
        bytes([number << 3 | 2, len(field)]) + field for number, field in enumerate(fields, 1)
    )
    return b"\0" + len(message).to_bytes(4, "big") + message
