"""A node of an earlier release: it says so in its handshake, until it is upgraded.

Nothing may enter the log that a member does not know: it would skip it, and hold other data.
"""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

import attrs

from leto.control_commands import COMMAND_LEVEL, DATABASE, LEVEL
from leto.kv import command_for, required_command_level, unwrap_envelope
from leto.raft.configuration import Configuration
from leto.raft.entries import Command, Entry
from leto.resp import ErrorReply
from leto.wire import FrameReader, Hello, decode, encode
from leto_sim.result import PropertyViolated
from leto_sim.server_level.key_comparison import client_requests_in

if TYPE_CHECKING:
    from leto_sim.server_level.cluster import ServerMachine

COMMANDS_KNOWN_TO_ALL: Final = "the log holds only commands that every member knows"


def rewrite_hello_level(level: int, data: bytes) -> bytes:
    """What a node sends to another; if it introduces itself, with that command level."""
    hello = next(map(decode, FrameReader().feed(data)), None)
    if not isinstance(hello, Hello):
        return data
    return encode(attrs.evolve(hello, command_level=level)) + data[len(encode(hello)) :]


@attrs.define(eq=False)
class CommandLevelChecker:
    _machines: Sequence["ServerMachine"]
    _committed: Callable[[], Configuration | None]
    _checked_index: int = 0  # an index
    _is_log_unused: bool = True  # the log holds no client's command yet
    _allows_newest_level: bool = False

    def on_applied(self, entries: Sequence[Entry]) -> None:
        """A node has applied these; each is judged when the first one has."""
        members = self._committed()
        for entry in entries:
            if entry.id.index <= self._checked_index or members is None:
                continue
            self._checked_index = entry.id.index
            old = [one for one in self._machines if one.node_id and members.member(one.node_id)]
            least = min(old, key=lambda machine: machine.command_level, default=None)
            if least is None or not isinstance(entry.payload, Command):
                continue
            for request in client_requests_in(entry.payload.data):
                is_level = request[0] == DATABASE and request[2] == LEVEL
                needed = (
                    int(request[3])
                    if is_level
                    else required_command_level(unwrap_envelope(request))
                )
                # It is old only in what it says: as a leader it lets in what it knows itself.
                self._allows_newest_level |= is_level and least.is_leader
                # A cluster that has done nothing yet begins with the newest, whoever joins.
                self._allows_newest_level |= (
                    is_level and self._is_log_unused and needed == COMMAND_LEVEL
                )
                self._is_log_unused &= isinstance(command_for(unwrap_envelope(request)), ErrorReply)
                if needed > least.command_level and not self._allows_newest_level:
                    what = f"{b' '.join(request[:4])!r} at {entry.id} needs command level {needed}"
                    what += f"; {least.name} knows {least.command_level}"
                    raise PropertyViolated(COMMANDS_KNOWN_TO_ALL, what)
