"""The port of `-http`: a page for people, and what monitors and load balancers ask for.

    /          the page                     /status   all that it shows, as JSON
    /metrics   for Prometheus               /healthz  200 while the node answers
    /readyz    200 while it can serve clients, else 503 and the reason

Responsible for answering in threads of its own: a slow reader delays no client, and a node that
is stuck is seen to be. The node is looked at in its own loop, between two turns.
"""

import asyncio
import json
import socket
import threading
import time
from collections.abc import Callable, Sequence
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from importlib.resources import files
from typing import Final

import attrs

from leto.server.admin.status import ServerStatus
from leto_adapters.http.metrics import METRICS_TYPE, render_metrics
from leto_adapters.http.status_document import (
    SAMPLE_INTERVAL_S,
    StatusHistory,
    build_status_document,
    not_ready_reason,
    urgent_warning,
)

RESPONSE_TIMEOUT_S: Final = 2  # the node; then it is called stuck
REQUEST_TIMEOUT_S: Final = 5  # for an HTTP client to send its request
REQUESTS_MAX: Final = 32  # at once

_PACKAGE_FILES: Final = files("leto_adapters.http")
_STATIC_FILES: Final = {
    "/": ("page.html", "text/html; charset=utf-8"),
    "/page.css": ("page.css", "text/css; charset=utf-8"),
    "/page.js": ("page.js", "text/javascript; charset=utf-8"),
}
_TEXT: Final = "text/plain; charset=utf-8"
_JSON: Final = "application/json"
_CONTENT_SECURITY_POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:"
)


class HttpPort:
    """Serves until closed; made and closed in the node's loop.

    Args:
        sockets: bound and listening; closed with this port.
        server: the node to tell about.
    """

    def __init__(self, sockets: Sequence[socket.socket], server: ServerStatus) -> None:
        self._loop = asyncio.get_running_loop()
        self._node = server
        self._history = StatusHistory(server)
        self._sample_timer = self._loop.call_soon(self._sample)
        self._servers = [_HttpServer(each, self._respond_from_thread) for each in sockets]
        for each in self._servers:
            threading.Thread(target=each.serve_forever, name="http", daemon=True).start()

    def close(self) -> None:
        """Answer no more."""
        self._sample_timer.cancel()
        for each in self._servers:
            each.shutdown()
            each.server_close()

    def _sample(self) -> None:
        self._history.sample(time.time_ns() // 1_000_000)
        self._sample_timer = self._loop.call_later(SAMPLE_INTERVAL_S, self._sample)

    def _respond_from_thread(self, path: str) -> "_Response":
        """Called by the threads: have the loop answer.

        Raises:
            TimeoutError: the loop does not get round to it.
        """
        return asyncio.run_coroutine_threadsafe(self._build_response(path), self._loop).result(
            RESPONSE_TIMEOUT_S
        )

    async def _build_response(self, path: str) -> "_Response":
        node = self._node
        match path:
            case "/healthz":
                return _Response(b"ok\n")
            case "/readyz":
                if reason := not_ready_reason(node):
                    return _Response(f"{reason}\n".encode(), status=HTTPStatus.SERVICE_UNAVAILABLE)
                return _Response(f"{urgent_warning(node) or 'ok'}\n".encode())
            case "/status":
                return _Response(
                    json.dumps(build_status_document(node, self._history)).encode(), _JSON
                )
            case "/metrics":
                return _Response(render_metrics(node), METRICS_TYPE)
            case _:
                there = b"there are /, /status, /metrics, /healthz and /readyz\n"
                return _Response(there, status=HTTPStatus.NOT_FOUND)


@attrs.frozen
class _Response:
    body: bytes
    content_type: str = _TEXT
    status: HTTPStatus = HTTPStatus.OK


class _HttpServer(ThreadingHTTPServer):
    daemon_threads = True

    def __init__(self, listening: socket.socket, respond: Callable[[str], _Response]) -> None:
        super().__init__(listening.getsockname()[:2], _Handler, bind_and_activate=False)
        self.socket.close()
        self.socket = listening
        self.respond = respond
        self._request_limit = threading.BoundedSemaphore(REQUESTS_MAX)

    def process_request_thread(
        self, request: socket.socket | tuple[bytes, socket.socket], client_address: object
    ) -> None:
        """Answer, unless too many do."""
        if not self._request_limit.acquire(blocking=False):
            self.shutdown_request(request)
            return
        try:
            super().process_request_thread(request, client_address)
        finally:
            self._request_limit.release()

    def handle_error(self, request: object, client_address: object) -> None:
        """The HTTP client has disconnected, which the node's log need not report."""


class _Handler(BaseHTTPRequestHandler):
    server: _HttpServer
    timeout = REQUEST_TIMEOUT_S
    server_version, sys_version = "leto", ""

    def do_GET(self) -> None:
        """Answer with a file, or with what the node says."""
        path = self.path.partition("?")[0]
        if path in _STATIC_FILES:
            name, kind = _STATIC_FILES[path]
            answer = _Response(_PACKAGE_FILES.joinpath(name).read_bytes(), kind)
        else:
            try:
                answer = self.server.respond(path)
            except TimeoutError:
                answer = _Response(
                    b"the node does not answer\n", status=HTTPStatus.SERVICE_UNAVAILABLE
                )
        self.send_response(answer.status)
        self.send_header("Content-Type", answer.content_type)
        self.send_header("Content-Length", str(len(answer.body)))
        self.send_header("Cache-Control", "no-store")
        self.send_header("Content-Security-Policy", _CONTENT_SECURITY_POLICY)
        self.send_header("X-Content-Type-Options", "nosniff")
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(answer.body)

    do_HEAD = do_GET  # noqa: N815 - the library finds it by this name

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002 - the library's name
        """The node's log is for what happens to the cluster."""
