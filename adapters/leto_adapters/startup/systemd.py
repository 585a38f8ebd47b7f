"""Notifications for systemd (`Type=notify`), so that `systemctl restart` waits for the node.

The protocol is that of sd_notify(3): datagrams to the Unix socket that `NOTIFY_SOCKET` names.
"""

import asyncio
import socket
from contextlib import suppress
from typing import Final

from leto.server.admin.health import find_conditions, is_serving
from leto.server.admin.status import ServerStatus

STARTUP_POLL_S: Final = 0.1
STATUS_POLL_S: Final = 5.0
# A node that needs other nodes, such as the first of a new cluster, counts as started after this
# long. Otherwise an operator could not start the nodes one after the other.
PEER_WAIT_US: Final = 10_000_000

_TIMEOUT_EXTENSION_US: Final = 120_000_000  # renewed at each poll until the node has started
_CATCHING_UP: Final = frozenset({"loading", "behind"})  # conditions that end without help


class SystemdNotifier:
    """A timer that reports when the node has started, and its health for `systemctl status`.

    Create and close it in the node's event loop.

    Args:
        socket_path: The value of `NOTIFY_SOCKET`. A leading `@` marks an abstract socket.
        server: The status of the node to report on.
    """

    def __init__(self, socket_path: str, server: ServerStatus) -> None:
        """Open the notification socket, and start polling the node's health."""
        self._address = "\0" + socket_path[1:] if socket_path.startswith("@") else socket_path
        self._server = server
        self._has_started = False
        self._last_behind_at_us = 0  # the node's uptime when it last had something to catch up on
        self._last_message = ""
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.setblocking(False)  # noqa: FBT003 - the standard library's signature
        self._loop = asyncio.get_running_loop()
        self._timer = self._loop.call_later(STARTUP_POLL_S, self._poll)

    def close(self) -> None:
        """Stop reporting."""
        self._timer.cancel()
        self._socket.close()

    def _poll(self) -> None:
        """Send the node's state if it has changed. A failed send is repeated at the next poll.

        Conditions are the node's health problems. The node is ready once it serves, or once it has
        had no data to catch up on for `PEER_WAIT_US`, and so only waits for other nodes.
        """
        conditions, uptime_us = find_conditions(self._server), self._server.uptime_us
        if any(condition.name in _CATCHING_UP for condition in conditions):
            self._last_behind_at_us = uptime_us
        if is_serving(conditions) or uptime_us - self._last_behind_at_us >= PEER_WAIT_US:
            self._has_started = True
        message = f"STATUS={conditions[0].text if conditions else 'serving'}"
        if self._has_started:
            message += "\nREADY=1"
        else:
            message += f"\nEXTEND_TIMEOUT_USEC={_TIMEOUT_EXTENSION_US}"
        if message != self._last_message or not self._has_started:
            with suppress(OSError):
                self._socket.sendto(message.encode("utf-8", "replace"), self._address)
                self._last_message = message
        interval_s = STATUS_POLL_S if self._has_started else STARTUP_POLL_S
        self._timer = self._loop.call_later(interval_s, self._poll)
