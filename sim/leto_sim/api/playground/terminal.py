"""A terminal that behaves like redis-cli, for one server of the playground."""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from leto.resp import (
    RESP2,
    RESP3,
    BigNumber,
    Double,
    ErrorReply,
    MapReply,
    Protocol,
    Push,
    Reply,
    Request,
    SetReply,
    Simple,
    Verbatim,
    encode_reply,
    encode_request,
)
from leto.resp.inline import split_inline
from leto_sim.lincheck.history import Json
from leto_sim.systems.servers.clients.redis_client import CONNECTION_LOST, ClientRequest
from leto_sim.world.time import MS

_SLOW_MOTION_US: Final = 8 * MS  # how long a command is shown in slow motion
_LONG_WAIT_US: Final = 500 * MS
_WAITING: Final = "(waiting for the reply; Ctrl-C gives up)"
_ESCAPES: Final = {
    **{byte: f"\\x{byte:02x}" for byte in (*range(0x20), *range(0x7F, 0x100))},
    **{ord(one): f"\\{name}" for one, name in zip('\\"\n\r\t\a\b', '\\"nrtab', strict=True)},
}
_HELP: Final = """Type Redis commands, for example:
  set greeting hello    get greeting    incr visits
  rpush jobs a b c      lrange jobs 0 -1
  role                  info raft
Only the leader accepts writes. The arrow keys repeat a command."""
_NO_SCRIPTS: Final = "(error) Scripts need Lua, which this page lacks. An installed Leto runs them."
_SCRIPT_COMMANDS: Final = (b"eval", b"evalsha", b"fcall", b"function", b"script")


class Terminal:
    """A terminal like redis-cli, with one connection to one node."""

    def __init__(self, node: str, now_us: Callable[[], int], emit: Callable[[Json], None]) -> None:
        """Create the terminal of `node`. `emit` receives each piece of output, for the web page."""
        self._node = node
        self._now_us = now_us
        self._emit = emit
        self._queued: deque[Request] = deque()
        self._sent_us = 0
        self._has_shown_wait = False
        self._protocol: Protocol = RESP2
        self.pending_count = 0  # commands that have no reply yet

    def __call__(self) -> Sequence[ClientRequest]:
        """Hand the queued commands to the simulated client, which polls by calling this."""
        requests = [
            ClientRequest(request, self._reply_handler(request)) for request in self._queued
        ]
        if requests:
            self._sent_us, self._has_shown_wait = self._now_us(), False
            self._queued.clear()
        return requests

    @property
    def is_busy(self) -> bool:
        """True shortly after sending an unanswered command; BLPOP, say, may wait for hours."""
        return self._is_waiting and self._now_us() < self._sent_us + _SLOW_MOTION_US

    @property
    def _is_waiting(self) -> bool:
        return self.pending_count > len(self._queued)

    def show_long_wait(self) -> None:
        """Say once that a command is still unanswered, because the prompt remains visible."""
        is_long = self._is_waiting and self._now_us() >= self._sent_us + _LONG_WAIT_US
        if is_long and not self._has_shown_wait:
            self._has_shown_wait = True
            self.write(_WAITING)

    def echo(self, line: str) -> None:
        """Print a line that the visitor has typed."""
        self._emit({"node": self._node, "line": line})

    def type(self, line: str) -> None:
        """Split a typed line into arguments, and queue it as a command."""
        args = split_inline(line.encode("utf-8", "replace"))
        if args is None:
            self.write("Invalid argument(s)")
        elif args and args[0].lower() == b"help":
            self.write(_HELP)
        elif args and args[0].lower().removesuffix(b"_ro") in _SCRIPT_COMMANDS:
            self.write(_NO_SCRIPTS)
        elif args:
            self.pending_count += 1
            self._queued.append(args)

    def connected(self, _address: str) -> None:
        """Note that a new connection begins with RESP2."""
        self._protocol = RESP2

    def on_push(self, push: Reply) -> None:
        """Print a push message, such as one from a subscribed channel."""
        self.write(format_like_redis_cli(push))

    def _reply_handler(self, request: Request) -> Callable[[Reply], None]:
        """Return the callback that prints the reply to `request`."""

        def on_reply(reply: Reply) -> None:
            self.pending_count -= 1
            if reply is CONNECTION_LOST:
                self.write("Error: Server closed the connection")
                return
            if request[0].upper() == b"HELLO" and not isinstance(reply, ErrorReply):
                self._protocol = RESP3 if isinstance(reply, MapReply) else RESP2
            received = encode_reply(reply, self._protocol)
            if isinstance(reply, bytes) and request[0].upper() == b"INFO":
                reply = Verbatim(reply)
            self.write(format_like_redis_cli(reply), request, received)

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
        case bool():
            return f"({str(reply).lower()})"
        case int():
            return f"(integer) {reply}"
        case Double():
            return f"(double) {encode_reply(reply, RESP3)[1:-2].decode()}"
        case BigNumber(text=digits):
            return f"(big number) {digits}"
        case bytes():
            return f'"{reply.decode("latin-1").translate(_ESCAPES)}"'
        case Verbatim():
            return reply.text.decode("utf-8", "replace").replace("\r\n", "\n")
        case MapReply(pairs=pairs):
            return _format_elements(pairs, "#", indent) or "(empty hash)"
        case SetReply(members=members):
            return _format_elements([(one,) for one in members], "~", indent) or "(empty set)"
        case Push(members=members):
            return format_like_redis_cli(members, indent)
        case tuple():
            return _format_elements([(one,) for one in reply], ")", indent) or "(empty array)"
        case _:  # the parser returns no other types than these and the two nulls
            return "(nil)"


def _format_elements(elements: Sequence[Sequence[Reply]], mark: str, indent: str) -> str:
    """Number the elements of an aggregate. Each is one value, or a key with its value."""
    width = len(str(len(elements)))
    inner_indent = indent + " " * (width + 2)
    lines = []
    for position, (*keys, value) in enumerate(elements, 1):
        text = format_like_redis_cli(value, inner_indent)
        if keys:
            gap = f"\n{inner_indent}" if "\n" in text else ""
            text = f"{format_like_redis_cli(keys[0], inner_indent)} => {gap}{text}"
        lines.append(f"{position:>{width}}{mark} {text}")
    return f"\n{indent}".join(lines)
