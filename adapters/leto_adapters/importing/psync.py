"""The replica's side of Redis replication (PSYNC), which writes to a buffer file (the spool).

A background thread receives the RDB snapshot and the command stream, and writes both to the spool
without parsing them. After a disconnect it requests a partial resynchronization, and the server may
answer with a full one.
"""

import time
from collections.abc import Callable
from contextlib import closing, suppress
from threading import Event, Thread
from typing import Final

import attrs

from leto.resp import encode_request
from leto_adapters.commands.subcommand import Client, Failed, Unreachable, make_request
from leto_adapters.importing.spool import Spool

REPL_TIMEOUT_S: Final = 60.0  # Redis's default repl-timeout; it sends a PING every 10 s

_ACK_INTERVAL_S: Final = 1.0
_RETRY_S: Final = 0.5
_NO_PORT: Final = -1  # keeps Sentinel from remembering this process as a failed replica
_LINE_BYTES_MAX: Final = 1024
_RECV_BYTES: Final = 1 << 20
# PSYNC errors that are worth retrying.
_TRANSIENT_ERRORS: Final = ("-LOADING", "-BUSY", "-TRYAGAIN")
_TRANSIENT_ERRORS_AFTER_SYNC: Final = (
    *_TRANSIENT_ERRORS,
    "-NOMASTERLINK",
)  # the source lost its own master


class PsyncRejected(Failed):
    """The error for a server that does not allow PSYNC."""


class ReplicationLink:
    """A replication link to one Redis server.

    Args:
        connect: Opens an authenticated connection to the server.
        spool: Receives the RDB snapshot, directly followed by the command stream.
    """

    def __init__(self, connect: Callable[[], Client], spool: Spool) -> None:
        """Prepare a link that is not connected yet; `start` connects it.

        Args:
            connect: Opens an authenticated connection to the Redis server.
            spool: The buffer file that receives the RDB snapshot and then the command stream.
        """
        self.applied_offset = 0  # the offset to acknowledge; set by the spool's reader
        self.stream_start_offset = 0  # the replication offset at which the stream starts
        self.disconnect_count = 0
        self._connect = connect
        self._spool = spool
        self._replication_id = b""
        self._received_bytes = 0  # of the command stream, excluding the snapshot
        self._has_received_snapshot = False  # whether the complete snapshot has been received
        self._is_closing = Event()
        self._thread: Thread | None = None

    def start(self) -> None:
        """Connect, perform the handshake, and start the receiving thread.

        Raises:
            PsyncRejected: The server does not allow replication.
            Failed: The server is unreachable, or authentication failed.
        """
        client = self._connect()
        try:
            self._handshake(client)
        except (OSError, Unreachable):
            client = self._reconnect()
        self._thread = Thread(target=self._run, args=(client,), name="link", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Stop the receiving thread, which closes the connection."""
        self._is_closing.set()
        if self._thread is not None:
            self._thread.join()

    def _run(self, client: Client) -> None:
        """Receive and reconnect until closed; pass a fatal error to the spool's reader."""
        try:
            while not self._is_closing.is_set():
                with closing(client), suppress(OSError, Unreachable):
                    self._receive(client)
                if not self._is_closing.is_set():
                    self.disconnect_count += 1
                    client = self._reconnect()
        except Failed as error:
            self._spool.fail(error)

    def _reconnect(self) -> Client:
        """Retry connecting and the handshake until both succeed; raise `Failed` after `close`."""
        while True:
            with suppress(OSError, Unreachable):
                client = self._connect()
                self._handshake(client)
                return client
            if self._is_closing.wait(_RETRY_S):
                raise Failed("it was to end")

    # --- the handshake -------------------------------------------------------------------

    def _handshake(self, client: Client) -> None:
        """Send PSYNC: resume from the current offset if possible, otherwise start a full resync.

        Resuming is possible once the whole RDB snapshot has been received
        (`_has_received_snapshot`); `PSYNC ? -1` requests a new snapshot. A full resync after an
        earlier one discards the spool's content.

        Raises:
            PsyncRejected: The server does not allow replication.
        """
        client.execute("REPLCONF", "listening-port", _NO_PORT)
        client.execute("REPLCONF", "capa", "eof", "capa", "psync2")
        while True:
            offset = (
                self.stream_start_offset + self._received_bytes + 1
                if self._has_received_snapshot
                else -1
            )
            request = make_request(
                "PSYNC", self._replication_id if self._has_received_snapshot else b"?", offset
            )
            client.socket.sendall(encode_request(request))
            line = _read_line(client)
            if not line.startswith(
                _TRANSIENT_ERRORS_AFTER_SYNC if self._replication_id else _TRANSIENT_ERRORS
            ):
                break
            time.sleep(_RETRY_S)
        tokens = line.split()
        if tokens[0] == "+CONTINUE":
            self._replication_id = tokens[1].encode() if len(tokens) > 1 else self._replication_id
        elif tokens[0] == "+FULLRESYNC":
            if self._replication_id:
                self._spool.reset()
            self._replication_id, self.stream_start_offset = tokens[1].encode(), int(tokens[2])
            self._received_bytes, self._has_received_snapshot = 0, False
        else:
            client.close()
            raise PsyncRejected(f"{client.address} lets nobody follow it: {line[1:]}")

    # --- the snapshot and the command stream ---------------------------------------------

    def _receive(self, client: Client) -> None:
        """Spool received data and send periodic ACKs, until the link fails or is closed.

        The RDB snapshot (the dump) comes first, unless it has already been received.
        `dump_delimiter` finds its end, because only the command stream after it counts toward the
        replication offset.
        """
        dump_delimiter = (
            None if self._has_received_snapshot else _parse_dump_delimiter(_read_line(client))
        )
        client.socket.settimeout(_ACK_INTERVAL_S)
        last_received_at = acknowledged_at = time.monotonic()
        while not self._is_closing.is_set():
            with suppress(TimeoutError):
                data = client.socket.recv(_RECV_BYTES)
                if not data:
                    return
                last_received_at = time.monotonic()
                if dump_delimiter is not None:
                    dump, data = dump_delimiter.split(data)
                    self._spool.write(dump)
                    dump_delimiter = None if dump_delimiter.is_reached else dump_delimiter
                    self._has_received_snapshot = dump_delimiter is None
                if data:
                    self._received_bytes += len(data)
                    self._spool.write(data)
            now = time.monotonic()
            if now - acknowledged_at > _ACK_INTERVAL_S:
                # The ACK also serves as a heartbeat.
                acknowledged_at = now
                ack = make_request("REPLCONF", "ACK", self.applied_offset)
                client.socket.sendall(encode_request(ack))
            if now - last_received_at > REPL_TIMEOUT_S:
                return


@attrs.define
class _LengthDelimiter:
    """A detector for the end of an RDB transfer whose length was announced."""

    remaining_bytes: int

    @property
    def is_reached(self) -> bool:
        return not self.remaining_bytes

    def split(self, data: bytes) -> tuple[bytes, bytes]:
        """Split received bytes into the part that belongs to the RDB data and the part after it."""
        dump = data[: self.remaining_bytes]
        self.remaining_bytes -= len(dump)
        return dump, data[len(dump) :]


@attrs.define
class _MarkerDelimiter:
    """A detector for the end of a diskless RDB transfer, which ends with a 40-byte marker."""

    marker: bytes
    is_reached: bool = False
    _buffered: bytes = b""  # held back because it may be the start of the marker

    def split(self, data: bytes) -> tuple[bytes, bytes]:
        """Split received bytes into the part that is certainly RDB data and the part after it.

        Until the marker is found, the last bytes are held back, because they may be its beginning.
        """
        data = self._buffered + data
        dump, separator, rest = data.partition(self.marker)
        self.is_reached = bool(separator)
        if not separator:
            dump, self._buffered = data[: 1 - len(self.marker)], data[1 - len(self.marker) :]
        return dump, rest


def _parse_dump_delimiter(line: str) -> _LengthDelimiter | _MarkerDelimiter:
    """Parse the line before an RDB transfer: `$<length>` or `$EOF:<marker>`."""
    if line.startswith("$EOF:"):
        return _MarkerDelimiter(line.removeprefix("$EOF:").encode())
    if line[:1] == "$" and line[1:].isdigit():
        return _LengthDelimiter(int(line[1:]))
    raise Unreachable(f"the server sends no dump: {line}")


def _read_line(client: Client) -> str:
    """Read the next non-empty line byte by byte, so that no data after it is consumed.

    Redis sends empty lines as keepalives while it prepares the snapshot.
    """
    line = b""
    while True:
        byte = client.socket.recv(1)
        if not byte:
            raise Unreachable(f"{client.address} has closed the connection")
        if byte != b"\n":
            line += byte
        elif line.strip():
            return line.decode("utf-8", "replace").strip()
        if len(line) > _LINE_BYTES_MAX:
            raise Failed(f"{client.address} does not answer as Redis does: {line[:100]!r}")
