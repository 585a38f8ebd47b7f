"""The HTTP server behind `-http`.

    /          the status page
    /status    the page's data, as JSON
    /metrics   Prometheus metrics
    /healthz   200 while the node's event loop responds
    /readyz    200 while the node stores and serves, otherwise 503; the body names the worst problem

Requests are handled in separate threads, so a slow HTTP client never delays Redis clients, and a
stalled node can be reported. The node's state is read in its own event loop, between turns.
"""

import asyncio
import json
import socket
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from importlib.resources import files
from typing import Final, TypeAlias

import attrs

from leto.server.admin.health import find_conditions, is_serving
from leto.server.admin.status import ServerStatus
from leto.server.log.latency_histogram import LatencyHistogram
from leto_adapters.http.metrics import METRICS_TYPE, render_metrics
from leto_adapters.http.status_document import (
    SAMPLE_INTERVAL_S,
    StatusHistory,
    build_status_document,
    most_serious_problem,
)

RESPONSE_TIMEOUT_S: Final = 2  # after this, the node is reported as unresponsive
REQUEST_TIMEOUT_S: Final = 5  # for an HTTP client to send its request
CONNECTIONS_MAX: Final = 32
_STOP_POLL_S: Final = 0.1  # `close` blocks the event loop for up to this long

_PACKAGE_FILES: Final = files("leto_adapters.http")
# They are read now, because a deploy may delete the installation while the node runs.
_STATIC_FILES: Final = {
    "/": ((_PACKAGE_FILES / "page.html").read_bytes(), "text/html; charset=utf-8"),
    "/page.css": ((_PACKAGE_FILES / "page.css").read_bytes(), "text/css; charset=utf-8"),
    "/page.js": ((_PACKAGE_FILES / "page.js").read_bytes(), "text/javascript; charset=utf-8"),
}
_TEXT: Final = "text/plain; charset=utf-8"
_JSON: Final = "application/json"
_CONTENT_SECURITY_POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:"
)


_Request: TypeAlias = socket.socket | tuple[bytes, socket.socket]  # as `socketserver` has it


class HttpPort:
    """The HTTP endpoints of a node. Create and close this object in the node's event loop.

    Args:
        sockets: Listening sockets, which `close` closes.
        server: The status of the node to report on.
        sync_latency: The histogram of the disk's sync times.
    """

    def __init__(
        self, sockets: Sequence[socket.socket], server: ServerStatus, sync_latency: LatencyHistogram
    ) -> None:
        """Start a server thread for each socket, and the periodic sampling of the node's status."""
        self._loop = asyncio.get_running_loop()
        self._node = server
        self._sync_latency = sync_latency
        self._history = StatusHistory(server)
        self._sample_timer = self._loop.call_soon(self._sample)
        self._servers = [_HttpServer(listener, self._respond_from_thread) for listener in sockets]
        for listener in self._servers:
            threading.Thread(
                target=listener.serve_forever, args=[_STOP_POLL_S], name="http", daemon=True
            ).start()

    def close(self) -> None:
        """Stop serving and close the sockets."""
        self._sample_timer.cancel()
        for http_server in self._servers:
            http_server.shutdown()
            http_server.server_close()

    def _sample(self) -> None:
        """Add a sample to the status history, and schedule the next one."""
        self._history.sample(time.time_ns() // 1_000_000)
        self._sample_timer = self._loop.call_later(SAMPLE_INTERVAL_S, self._sample)

    def _respond_from_thread(self, path: str) -> _Response:
        """Build the response for `path` in the node's event loop, blocking this HTTP thread.

        Raises:
            TimeoutError: The event loop did not respond in time.
        """
        return asyncio.run_coroutine_threadsafe(self._build_response(path), self._loop).result(
            RESPONSE_TIMEOUT_S
        )

    async def _build_response(self, path: str) -> _Response:
        """Return the response for an endpoint. It is async only to run in the node's loop."""
        node = self._node
        match path:
            case "/healthz":
                return _Response(b"ok\n")
            case "/readyz":
                conditions = find_conditions(node)
                return _Response(
                    f"{most_serious_problem(conditions) or 'ok'}\n".encode(),
                    status=HTTPStatus.OK
                    if is_serving(conditions)
                    else HTTPStatus.SERVICE_UNAVAILABLE,
                )
            case "/status":
                return _Response(
                    json.dumps(build_status_document(node, self._history)).encode(), _JSON
                )
            case "/metrics":
                return _Response(render_metrics(node, self._sync_latency), METRICS_TYPE)
            case _:
                body = (
                    b"not found; the available paths are /, /status, /metrics, /healthz and"
                    b" /readyz\n"
                )
                return _Response(body, status=HTTPStatus.NOT_FOUND)


@attrs.frozen
class _Response:
    body: bytes
    content_type: str = _TEXT
    status: HTTPStatus = HTTPStatus.OK


class _HttpServer(ThreadingHTTPServer):
    """A threaded HTTP server on an existing socket, with a limit on connections.

    At the limit, a new connection replaces the oldest one that has not sent its request yet. So
    silent connections cannot keep a health check out.
    """

    daemon_threads = True

    def __init__(
        self, listening_socket: socket.socket, respond: Callable[[str], _Response]
    ) -> None:
        """Serve on `listening_socket`. `respond` maps a path to a response."""
        super().__init__(listening_socket.getsockname()[:2], _Handler, bind_and_activate=False)
        self.socket.close()
        self.socket = listening_socket
        self.respond = respond
        self._lock = threading.Lock()
        self._silent: list[socket.socket] = []  # oldest first
        self._served: list[socket.socket] = []

    def verify_request(self, request: _Request, client_address: object) -> bool:  # noqa: ARG002 - the library's signature
        """Count a new connection, and return False if it must be closed instead."""
        assert isinstance(request, socket.socket), "the server uses TCP"
        with self._lock:
            if len(self._silent) + len(self._served) >= CONNECTIONS_MAX:
                if not self._silent:
                    return False
                with suppress(OSError):
                    self._silent.pop(0).shutdown(socket.SHUT_RDWR)  # its thread then closes it
            self._silent.append(request)
        return True

    def on_request_read(self, connection: socket.socket) -> None:
        """Record that a connection has sent its request, so that it keeps its place."""
        with self._lock:
            if connection in self._silent:
                self._silent.remove(connection)
                self._served.append(connection)

    def shutdown_request(self, request: _Request) -> None:
        """Stop counting a connection, and close it."""
        with self._lock:
            self._silent = [other for other in self._silent if other is not request]
            self._served = [other for other in self._served if other is not request]
        super().shutdown_request(request)

    def handle_error(self, request: object, client_address: object) -> None:
        """Ignore errors such as a client's disconnect, which do not belong in the node's log."""


class _Handler(BaseHTTPRequestHandler):
    server: _HttpServer
    timeout = REQUEST_TIMEOUT_S
    server_version, sys_version = "leto", ""

    def do_GET(self) -> None:
        """Serve a static file, or a response from the node's event loop (503 if it is stalled)."""
        self.server.on_request_read(self.connection)
        path = self.path.partition("?")[0]
        if path in _STATIC_FILES:
            response = _Response(*_STATIC_FILES[path])
        else:
            try:
                response = self.server.respond(path)
            except TimeoutError:
                response = _Response(
                    b"the node is not responding\n", status=HTTPStatus.SERVICE_UNAVAILABLE
                )
        self.send_response(response.status)
        self.send_header("Content-Type", response.content_type)
        self.send_header("Content-Length", str(len(response.body)))
        self.send_header("Cache-Control", "no-store")
        self.send_header("Content-Security-Policy", _CONTENT_SECURITY_POLICY)
        self.send_header("X-Content-Type-Options", "nosniff")
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(response.body)

    do_HEAD = do_GET  # noqa: N815 - http.server requires this name

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002 - the library's name
        """Suppress the access log."""
