"""`leto send`: send one command to a cluster, for machines that have no `redis-cli`."""

import os
import sys
from argparse import REMAINDER, Namespace
from collections.abc import Iterator, Sequence
from typing import Final

from leto.resp import ErrorReply, Reply, Simple
from leto.resp.quoting import escape_unprintable
from leto.server.addresses import Address, parse_address
from leto.server.log.errors import parse_leader_address
from leto_adapters.cluster_client.connection import Client, connect
from leto_adapters.commands import subcommand
from leto_adapters.errors import Failed

_REDIRECTS_MAX: Final = 5
_REPLY_TIMEOUT_S: Final = 20.0  # RAFT RECOVER can take fifteen seconds


def main(arguments: Sequence[str]) -> int:
    """Run `leto send`; return 0 unless the reply is an error."""
    parser = subcommand.Parser("send")
    subcommand.add_client_flags(parser)
    parser.add_argument(
        "command",
        nargs=REMAINDER,
        metavar="COMMAND ...",
        help="the command and its arguments, such as RAFT TRANSFER; put flags before it",
    )
    options = parser.parse_args(arguments)
    if not options.command:
        parser.error("give a command, such as INFO raft")
    return subcommand.run("send", lambda: _send_and_print(options))


def _send_and_print(options: Namespace) -> int:
    """Send the command to the first node that answers, follow redirects, and print the reply."""
    credentials = subcommand.load_credentials(options)
    with connect(options.address, credentials) as first_client:
        address = first_client.address
    args = [os.fsencode(word) for word in options.command]
    reply: Reply = None
    for _ in range(_REDIRECTS_MAX):
        with Client(address, credentials, _REPLY_TIMEOUT_S) as client:
            reply = client.execute(*args)
        target = _redirect_target(reply)
        if target is None:
            break
        address = target
    if isinstance(reply, ErrorReply):
        raise Failed(reply.message)
    for text in _flatten(reply):
        if sys.stdout.isatty():  # a value must not control the terminal
            lines = text.decode("utf-8", "surrogateescape").replace("\r\n", "\n").split("\n")
            print("\n".join(map(escape_unprintable, lines)))
        else:
            sys.stdout.buffer.write(text + b"\n")
    return 0


def _redirect_target(reply: Reply) -> Address | None:
    """Return the address in a `not leader` or MOVED error, after which nothing was applied."""
    if not isinstance(reply, ErrorReply):
        return None
    if reply.message.startswith("MOVED "):
        return parse_address(reply.message.rpartition(" ")[2])
    return parse_address(parse_leader_address(reply) or "")


def _flatten(reply: Reply) -> Iterator[bytes]:
    """Yield each value in a RESP2 reply, as `redis-cli --raw` prints it."""
    match reply:
        case tuple():
            for item in reply:
                yield from _flatten(item)
        case bytes():
            yield reply
        case int():
            yield b"%d" % reply
        case Simple(text=text) | ErrorReply(message=text):
            yield text.encode("utf-8", "surrogateescape")
        case _:
            yield b""
