"""The replica's side of Redis replication (PSYNC), which writes to a buffer file (the spool).

A background thread receives the RDB snapshot and the command stream, and writes both to the spool
without parsing them. After a disconnect it requests a partial resynchronization, and the server may
answer with a full one. The delay between attempts doubles, and their number is limited.
"""

import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from threading import Event, Thread
from typing import Final

import attrs

from leto.resp import encode_request
from leto_adapters.cluster_client.connection import Client, Unreachable, make_request
from leto_adapters.errors import Failed
from leto_adapters.importing.servers import Server
from leto_adapters.importing.spool import Spool

REPL_TIMEOUT_S: Final = 60.0  # Redis's default repl-timeout; it sends a PING every 10 s
RETRIES_MAX: Final = 25  # without progress in between; about ten minutes

_ACK_INTERVAL_S: Final = 1.0
_FIRST_RETRY_DELAY_S: Final = 0.5
_RETRY_DELAY_MAX_S: Final = 30.0
# Valkey sends a replica only the RDB types that the replica's version knows, and fails otherwise.
_VALKEY_VERSION: Final = "9.0.0"
_NO_PORT: Final = -1  # keeps Sentinel from remembering this process as a failed replica
_LINE_BYTES_MAX: Final = 1024
_RECV_BYTES: Final = 1 << 20
# PSYNC errors that are worth retrying.
_TRANSIENT_ERRORS: Final = ("-LOADING", "-BUSY", "-TRYAGAIN")
_TRANSIENT_ERRORS_AFTER_SYNC: Final = (
    *_TRANSIENT_ERRORS,
    "-NOMASTERLINK",
)  # the source lost its own master


class ReplicationLink:
    """A replication link to one Redis server.

    Attributes:
        applied_offset: The offset to acknowledge, which the spool's reader sets.
        stream_start_offset: The replication offset at which the command stream starts.
        is_connected: Whether the last handshake succeeded, and the connection is still open.
    """

    def __init__(self, server: Server, spool: Spool, print_message: Callable[[str], None]) -> None:
        """Prepare a link that is not connected yet; `start` connects it.

        Args:
            server: The Redis server.
            spool: The buffer file that receives the RDB snapshot and then the command stream.
            print_message: Tells the operator about a lost or resumed connection.
        """
        self.applied_offset = 0
        self.stream_start_offset = 0
        self.is_connected = False
        self._server = server
        self._spool = spool
        self._print_message = print_message
        self._replication_id = b""
        self._received_bytes = 0  # of the command stream, excluding the snapshot
        self._has_received_snapshot = False  # whether the complete snapshot has been received
        self._retry_count = 0  # since the command stream last made progress
        self._is_closing = Event()
        self._thread: Thread | None = None

    def start(self) -> None:
        """Connect, perform the handshake, and start the receiving thread.

        Raises:
            Failed: The server is unreachable, or rejects the login or the replication.
        """
        try:
            client = self._connect()
        except (OSError, Unreachable) as error:
            client = self._reconnect(error)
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
            while True:
                try:
                    with closing(client):
                        self._receive(client)
                except (OSError, Unreachable) as error:
                    client = self._reconnect(error)
                else:
                    return
        except Failed as error:
            # After a first sync, a rejected PSYNC must not start a key-by-key copy.
            self._spool.fail(Failed(str(error)))

    def _reconnect(self, last_error: Exception) -> Client:
        """Retry `_connect` with growing delays until it succeeds.

        Raises:
            Failed: There were `RETRIES_MAX` attempts without progress, or `close` was called.
        """
        self.is_connected = False
        address = self._server.address
        while self._retry_count < RETRIES_MAX:
            delay_s = min(_FIRST_RETRY_DELAY_S * 2**self._retry_count, _RETRY_DELAY_MAX_S)
            self._retry_count += 1
            self._print_message(
                f"replication from {address} is interrupted ({last_error}); retrying in {delay_s:g} s"
            )
            if self._is_closing.wait(delay_s):
                break
            try:
                return self._connect()
            except (OSError, Unreachable) as error:
                last_error = error
        raise Failed(f"gave up on {address} after {self._retry_count} retries: {last_error}")

    # --- the handshake -------------------------------------------------------------------

    def _connect(self) -> Client:
        """Open a connection and perform the handshake."""
        with ExitStack() as exit_stack:
            client = exit_stack.enter_context(self._server.connect())
            self._handshake(client)
            exit_stack.pop_all()
        self.is_connected = True
        return client

    def _handshake(self, client: Client) -> None:
        """Send PSYNC: resume from the current offset if possible, otherwise start a full resync.

        Resuming is possible once the whole RDB snapshot has been received; `PSYNC ? -1` requests a
        new snapshot. A full resync after an earlier one discards the spool's content.

        Raises:
            Unreachable: The server cannot serve a replica at the moment.
            Failed: The server does not allow replication.
        """
        client.execute("REPLCONF", "listening-port", _NO_PORT)
        client.execute("REPLCONF", "capa", "eof", "capa", "psync2")
        client.execute("REPLCONF", "version", _VALKEY_VERSION)  # Redis replies with an error
        request = make_request("PSYNC", "?", -1)
        if self._has_received_snapshot:
            next_offset = self.stream_start_offset + self._received_bytes + 1
            request = make_request("PSYNC", self._replication_id, next_offset)
        client.socket.sendall(encode_request(request))
        line = _read_line(client)
        if line.startswith(
            _TRANSIENT_ERRORS_AFTER_SYNC if self._replication_id else _TRANSIENT_ERRORS
        ):
            raise Unreachable(line[1:])
        tokens = line.split()
        if tokens[0] == "+CONTINUE":
            self._replication_id = tokens[1].encode() if len(tokens) > 1 else self._replication_id
            self._print_message(f"replication from {client.address} has resumed")
        elif tokens[0] == "+FULLRESYNC":
            if self._replication_id:
                self._spool.reset(
                    f"{client.address} has dropped writes from its replication backlog that the"
                    " import still needs"
                    if self._has_received_snapshot
                    else f"{client.address} did not finish sending its snapshot"
                )
            self._replication_id, self.stream_start_offset = tokens[1].encode(), int(tokens[2])
            self._received_bytes, self._has_received_snapshot = 0, False
        else:
            raise Failed(
                f"{client.address} does not allow replication ({line[1:].strip()}). To copy its"
                " keys one by one, stop all writes to it, and repeat this command without --follow"
            )

    # --- the snapshot and the command stream ---------------------------------------------

    def _receive(self, client: Client) -> None:
        """Spool received data and send periodic ACKs, until the link is closed.

        The RDB snapshot (the dump) comes first, unless it has already been received.
        `dump_delimiter` finds its end, because only the command stream after it counts toward the
        replication offset.

        Raises:
            Unreachable: The server has closed the connection, or is silent.
            OSError: The connection has failed.
        """
        dump_delimiter = (
            None if self._has_received_snapshot else _parse_dump_delimiter(_read_line(client))
        )
        client.socket.settimeout(_ACK_INTERVAL_S)
        last_received_at = acknowledged_at = time.monotonic()
        while not self._is_closing.is_set():
            with suppress(TimeoutError):
                received = client.socket.recv(_RECV_BYTES)
                if not received:
                    raise Unreachable("the server closed the connection")
                last_received_at = time.monotonic()
                if dump_delimiter is not None:
                    dump, received = dump_delimiter.split(received)
                    self._spool.write(dump)
                    dump_delimiter = None if dump_delimiter.is_reached else dump_delimiter
                    self._has_received_snapshot = dump_delimiter is None
                if received:
                    self._received_bytes += len(received)
                    self._spool.write(received)
                    self._retry_count = 0
            now = time.monotonic()
            if now - acknowledged_at > _ACK_INTERVAL_S:
                # The ACK also serves as a heartbeat.
                acknowledged_at = now
                ack = make_request("REPLCONF", "ACK", self.applied_offset)
                client.socket.sendall(encode_request(ack))
            if now - last_received_at > REPL_TIMEOUT_S:
                raise Unreachable(f"the server sent nothing for {REPL_TIMEOUT_S:g} s")


@attrs.define
class _LengthDelimiter:
    """A detector for the end of an RDB transfer whose length was announced."""

    remaining_bytes: int

    @property
    def is_reached(self) -> bool:
        """True once the whole RDB data has been received."""
        return not self.remaining_bytes

    def split(self, received: bytes) -> tuple[bytes, bytes]:
        """Split received bytes into the part that belongs to the RDB data and the part after it."""
        rdb_part = received[: self.remaining_bytes]
        self.remaining_bytes -= len(rdb_part)
        return rdb_part, received[len(rdb_part) :]


@attrs.define
class _MarkerDelimiter:
    """A detector for the end of a diskless RDB transfer, which ends with a 40-byte marker."""

    marker: bytes
    is_reached: bool = False
    _buffered: bytes = b""  # held back because it may be the start of the marker

    def split(self, received: bytes) -> tuple[bytes, bytes]:
        """Split received bytes into the part that is certainly RDB data and the part after it.

        Until the marker is found, the last bytes are held back, because they may be its beginning.
        """
        received = self._buffered + received
        rdb_part, separator, rest = received.partition(self.marker)
        self.is_reached = bool(separator)
        if not separator:
            rdb_part, self._buffered = (
                received[: 1 - len(self.marker)],
                received[1 - len(self.marker) :],
            )
        return rdb_part, rest


def _parse_dump_delimiter(line: str) -> _LengthDelimiter | _MarkerDelimiter:
    """Parse the line before an RDB transfer: `$<length>` or `$EOF:<marker>`."""
    if line.startswith("$EOF:"):
        return _MarkerDelimiter(line.removeprefix("$EOF:").encode())
    if line[:1] == "$" and line[1:].isdigit():
        return _LengthDelimiter(int(line[1:]))
    raise Unreachable(f"the server sent no snapshot: {line}")


def _read_line(client: Client) -> str:
    """Read the next non-empty line byte by byte, so that no data after it is consumed.

    Redis sends empty lines as keepalives while it prepares the snapshot.
    """
    line = b""
    while True:
        byte = client.socket.recv(1)
        if not byte:
            raise Unreachable("the server closed the connection")
        if byte != b"\n":
            line += byte
        elif line.strip():
            return line.decode("utf-8", "replace").strip()
        if len(line) > _LINE_BYTES_MAX:
            raise Failed(f"unexpected reply from {client.address}: {line[:100]!r}")
