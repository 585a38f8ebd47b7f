"""A terminal that behaves like redis-cli, for one server of the playground."""

import shlex
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from leto.resp import (
    RESP2,
    ErrorReply,
    MapReply,
    Push,
    Reply,
    Request,
    SetReply,
    Simple,
    encode_reply,
    encode_request,
)
from leto_sim.lincheck.history import Json
from leto_sim.systems.servers.clients.redis_client import CONNECTION_LOST, ClientRequest
from leto_sim.world.time import MS

_SLOW_MOTION_US: Final = 50 * MS  # how long a command is shown in slow motion
_HELP: Final = """Type Redis commands, for example:
  set greeting hello    get greeting    incr visits
  rpush jobs a b c      lrange jobs 0 -1
  role                  info raft
Only the leader accepts writes. The arrow keys repeat a command."""
_NO_SCRIPTS: Final = "(error) Scripts need Lua, which this page lacks. An installed Leto runs them."
_SCRIPT_COMMANDS: Final = ("eval", "evalsha", "fcall", "function", "script")


class Terminal:
    """A terminal like redis-cli, with one connection to one node."""

    def __init__(self, node: str, now_us: Callable[[], int], emit: Callable[[Json], None]) -> None:
        """Create the terminal of `node`. `emit` receives each piece of output, for the web page."""
        self._node = node
        self._now_us = now_us
        self._emit = emit
        self._queued: deque[Request] = deque()
        self._sent_us = 0
        self.pending_count = 0  # commands that have no reply yet

    def __call__(self) -> Sequence[ClientRequest]:
        """Hand the queued commands to the simulated client, which polls by calling this."""
        requests = [
            ClientRequest(request, self._reply_handler(request)) for request in self._queued
        ]
        if requests:
            self._sent_us = self._now_us()
            self._queued.clear()
        return requests

    @property
    def is_busy(self) -> bool:
        """True shortly after sending an unanswered command; BLPOP, say, may wait for hours."""
        was_just_sent = self._now_us() < self._sent_us + _SLOW_MOTION_US
        return was_just_sent and self.pending_count > len(self._queued)

    def type(self, line: str) -> None:
        """Split a typed line into arguments, and queue it as a command."""
        try:
            args = shlex.split(line)
        except ValueError:
            self.write("Invalid argument(s)")
            return
        if not args:
            return
        if args[0].lower() == "help":
            self.write(_HELP)
        elif args[0].lower().removesuffix("_ro") in _SCRIPT_COMMANDS:
            self.write(_NO_SCRIPTS)
        else:
            self.pending_count += 1
            self._queued.append(tuple([arg.encode() for arg in args]))

    def on_push(self, push: Reply) -> None:
        """Print a push message, such as one from a subscribed channel."""
        self.write(format_like_redis_cli(push))

    def _reply_handler(self, request: Request) -> Callable[[Reply], None]:
        """Return the callback that prints the reply to `request`."""

        def on_reply(reply: Reply) -> None:
            self.pending_count -= 1
            if reply is CONNECTION_LOST:
                self.write("Error: Server closed the connection")
            elif isinstance(reply, bytes) and request[0].upper() == b"INFO":
                self.write(reply.decode("utf-8", "replace").replace("\r\n", "\n"), request)
            else:
                self.write(format_like_redis_cli(reply), request, encode_reply(reply, RESP2))

        return on_reply

    def write(self, text: str, request: Request = (), received: bytes = b"") -> None:
        """Print text in the terminal, with the raw bytes of the request and the reply.

        The page also gets the request as text, and the RESP bytes in both directions as `wire`.
        `[2:-1]` strips the `b'...'` of their `repr`.
        """
        request_text = b" ".join(request).decode("utf-8", "replace")
        wire = [
            repr(data)[2:-1] for data in (encode_request(request) if request else b"", received)
        ]
        self._emit({"node": self._node, "text": text, "command": request_text, "wire": wire})


def format_like_redis_cli(reply: Reply, indent: str = "") -> str:
    """Format a reply as redis-cli prints it."""
    match reply:
        case Simple(text=text):
            return text
        case ErrorReply(message=message):
            return f"(error) {message}"
        case None:
            return "(nil)"
        case bool():
            return f"({str(reply).lower()})"
        case int():
            return f"(integer) {reply}"
        case bytes():
            text = reply.decode("utf-8", "backslashreplace").replace("\\", "\\\\")
            return '"' + text.replace('"', '\\"').replace("\r", "\\r").replace("\n", "\\n") + '"'
        case MapReply(pairs=pairs):
            elements: Sequence[Reply] = [part for pair in pairs for part in pair]
        case SetReply(members=members) | Push(members=members):
            elements = members
        case tuple():
            elements = reply
        case _:
            return str(reply)
    if not elements:
        return "(empty array)"
    width = len(str(len(elements)))
    lines = [
        f"{position:>{width}}) {format_like_redis_cli(element, indent + ' ' * (width + 2))}"
        for position, element in enumerate(elements, 1)
    ]
    return f"\n{indent}".join(lines)
