"""A read barrier for a command that reads a node's files, and must not start or keep the node."""

import socket
import time
from pathlib import Path
from typing import Final

from leto_adapters.database.errors import Unavailable
from leto_adapters.database.node import control
from leto_adapters.database.node.protocol import (
    SOCKET_NAME,
    TIMEOUTS,
    NodeState,
    ReplyType,
    RequestType,
    encode_frame,
    receive_reply,
)
from leto_adapters.database.node.socket_paths import socket_path

_GRACE_S: Final = 2.0  # for the node's own reply to a request that has timed out
_RETRY_S: Final = 0.1


def pass_barrier(directory: Path, timeout_s: float) -> NodeState:
    """Wait until the node's store has every acknowledged commit, and return the node's state.

    Raises:
        Unavailable: The node is not running, or has not caught up with a majority in time.
    """
    deadline = time.monotonic() + timeout_s
    while True:
        try:
            reply_type, payload = _request(directory, max(deadline - time.monotonic(), _RETRY_S))
        except FileNotFoundError, ConnectionError:
            reason = _explain_absence(directory)
        except OSError as error:
            raise Unavailable(f"its node does not answer ({error})") from None
        else:
            if reply_type is ReplyType.OK:
                return NodeState.decode(payload)
            reason = payload.decode(errors="replace")
        if time.monotonic() + _RETRY_S >= deadline:
            raise Unavailable(reason)
        time.sleep(_RETRY_S)


def _request(directory: Path, timeout_s: float) -> tuple[ReplyType, bytes]:
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(timeout_s + _GRACE_S)
        with socket_path(directory, SOCKET_NAME) as path:
            connection.connect(path)
        frame = encode_frame(RequestType.BARRIER, TIMEOUTS.pack(timeout_s, 0))
        connection.sendall(frame, control.NO_SIGNAL)
        return receive_reply(connection)


def _explain_absence(directory: Path) -> str:
    """Return why a node that has a process does not serve, or else raise `Unavailable`."""
    connection = control.send(directory, control.Request.STATUS)
    if connection is None:
        raise Unavailable("its node is not running")
    report = control.receive(connection, _GRACE_S)
    return (report and (report["failure"] or report["wait_reason"])) or "its node is still starting"
