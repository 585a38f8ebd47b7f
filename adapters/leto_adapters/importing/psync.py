"""The link to a redis-server that is followed, as its replica would have it (PSYNC).

Responsible for the handshake, for receiving in a thread of its own, and for a link that breaks: the
server is asked to go on where it stood, and else sends everything again. What is sent is not looked
at, but for where the dump ends and the stream of writes begins.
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

REPL_TIMEOUT_S: Final = 60.0  # Redis's repl-timeout: it sends a PING every ten seconds

_ACK_INTERVAL_S: Final = 1.0
_RETRY_S: Final = 0.5
_NO_PORT: Final = -1  # else Sentinel would keep our address as that of a replica that is down
_LINE_BYTES_MAX: Final = 1024
_RECV_BYTES: Final = 1 << 20
# What a server says that may let us follow a little later.
_TRANSIENT_ERRORS: Final = ("-LOADING", "-BUSY", "-TRYAGAIN")
_TRANSIENT_ERRORS_AFTER_SYNC: Final = (
    *_TRANSIENT_ERRORS,
    "-NOMASTERLINK",
)  # of a replica that has lost its own


class PsyncRejected(Failed):
    """The server refuses PSYNC."""


class ReplicationLink:
    """Receives what a redis-server sends its replicas.

    Args:
        connect: makes a client of the server that is let in.
        spool: where it goes: the dump, and directly behind it the stream.
    """

    def __init__(self, connect: Callable[[], Client], spool: Spool) -> None:
        self.applied_offset = 0  # up to which all has been written; given by the reader
        self.first_offset = 0  # of the stream
        self.disconnect_count = 0
        self._connect = connect
        self._spool = spool
        self._replication_id = b""  # of its history
        self._received_bytes = 0  # of the stream
        self._has_dump = False  # as a whole
        self._is_closing = Event()
        self._thread: Thread | None = None

    def start(self) -> None:
        """Begin to follow.

        Raises:
            NotToBeFollowed: the server does not let us.
            Failed: it cannot be reached, or does not let us in.
        """
        client = self._connect()
        try:
            self._handshake(client)
        except (OSError, Unreachable):
            client = self._reconnect()
        self._thread = Thread(target=self._run, args=(client,), name="link", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Hang up."""
        self._is_closing.set()
        if self._thread is not None:
            self._thread.join()

    def _run(self, client: Client) -> None:
        try:
            while not self._is_closing.is_set():
                with closing(client), suppress(OSError, Unreachable):
                    self._receive(client)
                if not self._is_closing.is_set():
                    self.disconnect_count += 1
                    client = self._reconnect()
        except Failed as failed:
            self._spool.fail(failed)

    def _reconnect(self) -> Client:
        while True:
            with suppress(OSError, Unreachable):
                client = self._connect()
                self._handshake(client)
                return client
            if self._is_closing.wait(_RETRY_S):
                raise Failed("it was to end")

    # --- the handshake -------------------------------------------------------------------

    def _handshake(self, client: Client) -> None:
        """Ask for what comes behind that which we have, or for everything."""
        client.execute("REPLCONF", "listening-port", _NO_PORT)
        client.execute("REPLCONF", "capa", "eof", "capa", "psync2")
        while True:
            place = self.first_offset + self._received_bytes + 1 if self._has_dump else -1
            asked = make_request("PSYNC", self._replication_id if self._has_dump else b"?", place)
            client.socket.sendall(encode_request(asked))
            line = _read_line(client)
            if not line.startswith(
                _TRANSIENT_ERRORS_AFTER_SYNC if self._replication_id else _TRANSIENT_ERRORS
            ):
                break
            time.sleep(_RETRY_S)
        words = line.split()
        if words[0] == "+CONTINUE":
            self._replication_id = words[1].encode() if len(words) > 1 else self._replication_id
        elif words[0] == "+FULLRESYNC":
            if self._replication_id:
                self._spool.reset()
            self._replication_id, self.first_offset = words[1].encode(), int(words[2])
            self._received_bytes, self._has_dump = 0, False
        else:
            client.close()
            raise PsyncRejected(f"{client.address} lets nobody follow it: {line[1:]}")

    # --- the dump, and the stream behind it ----------------------------------------------

    def _receive(self, client: Client) -> None:
        """Take in what comes until the link breaks."""
        end = None if self._has_dump else _parse_dump_delimiter(_read_line(client))
        client.socket.settimeout(_ACK_INTERVAL_S)
        heard_at = acknowledged_at = time.monotonic()
        while not self._is_closing.is_set():
            with suppress(TimeoutError):
                data = client.socket.recv(_RECV_BYTES)
                if not data:
                    return
                heard_at = time.monotonic()
                if end is not None:
                    dump, data = end.split(data)
                    self._spool.write(dump)
                    end = None if end.is_reached else end
                    self._has_dump = end is None
                if data:
                    self._received_bytes += len(data)
                    self._spool.write(data)
            now = time.monotonic()
            if now - acknowledged_at > _ACK_INTERVAL_S:
                # The server takes it for a sign of life, too.
                acknowledged_at = now
                taken = make_request("REPLCONF", "ACK", self.applied_offset)
                client.socket.sendall(encode_request(taken))
            if now - heard_at > REPL_TIMEOUT_S:
                return


@attrs.define
class _LengthDelimiter:
    """The end of a dump whose length was said."""

    remaining_bytes: int

    @property
    def is_reached(self) -> bool:
        return not self.remaining_bytes

    def split(self, data: bytes) -> tuple[bytes, bytes]:
        """Return what is of the dump, and what is behind it."""
        dump = data[: self.remaining_bytes]
        self.remaining_bytes -= len(dump)
        return dump, data[len(dump) :]


@attrs.define
class _MarkerDelimiter:
    """The end of a dump that is made while it is sent: 40 bytes which it does not hold."""

    marker: bytes
    is_reached: bool = False
    _buffered: bytes = b""  # which may be the beginning of the mark

    def split(self, data: bytes) -> tuple[bytes, bytes]:
        """Return what is certainly of the dump, and what is behind it."""
        data = self._buffered + data
        dump, found, rest = data.partition(self.marker)
        self.is_reached = bool(found)
        if not found:
            dump, self._buffered = data[: 1 - len(self.marker)], data[1 - len(self.marker) :]
        return dump, rest


def _parse_dump_delimiter(line: str) -> _LengthDelimiter | _MarkerDelimiter:
    """How a dump ends, by the line before it."""
    if line.startswith("$EOF:"):
        return _MarkerDelimiter(line.removeprefix("$EOF:").encode())
    if line[:1] == "$" and line[1:].isdigit():
        return _LengthDelimiter(int(line[1:]))
    raise Unreachable(f"the server sends no dump: {line}")


def _read_line(client: Client) -> str:
    """Read a line, and nothing behind it; empty ones say that the server is busy."""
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
