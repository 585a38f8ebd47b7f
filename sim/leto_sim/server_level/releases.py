"""A node of an earlier release: it says so in its handshake, until it is upgraded.

Nothing may enter the log that a member does not know: it would skip it, and hold other data.
"""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

import attrs

from leto.kv import command_for, command_in, level_of
from leto.log_words import COMMAND_LEVEL, DATABASE, LEVEL
from leto.raft.configuration import Configuration
from leto.raft.entries import Command, Entry
from leto.resp import ErrorReply
from leto.wire import FrameReader, Hello, decode, encode
from leto_sim.result import PropertyViolated
from leto_sim.server_level.key_comparison import requests_of

if TYPE_CHECKING:
    from leto_sim.server_level.cluster import ServerMachine

KNOWN_TO_ALL: Final = "the log holds only commands that every member knows"


def saying(level: int, data: bytes) -> bytes:
    """What a node sends to another; if it introduces itself, with that command level."""
    hello = next(map(decode, FrameReader().feed(data)), None)
    if not isinstance(hello, Hello):
        return data
    return encode(attrs.evolve(hello, command_level=level)) + data[len(encode(hello)) :]


@attrs.define(eq=False)
class KnownCommands:
    _machines: Sequence["ServerMachine"]
    _committed: Callable[[], Configuration | None]
    _until: int = 0  # an index
    _is_new: bool = True  # the log holds no client's command yet
    _begins_anew: bool = False

    def applied(self, entries: Sequence[Entry]) -> None:
        """A node has applied these; each is judged when the first one has."""
        members = self._committed()
        for entry in entries:
            if entry.id.index <= self._until or members is None:
                continue
            self._until = entry.id.index
            old = [one for one in self._machines if one.node_id and members.member(one.node_id)]
            least = min(old, key=lambda machine: machine.level, default=None)
            if least is None or not isinstance(entry.payload, Command):
                continue
            for request in requests_of(entry.payload.data):
                is_level = request[0] == DATABASE and request[2] == LEVEL
                needed = int(request[3]) if is_level else level_of(command_in(request))
                # It is old only in what it says: as a leader it lets in what it knows itself.
                self._begins_anew |= is_level and least.leads
                # A cluster that has done nothing yet begins with the newest, whoever joins.
                self._begins_anew |= is_level and self._is_new and needed == COMMAND_LEVEL
                self._is_new &= isinstance(command_for(command_in(request)), ErrorReply)
                if needed > least.level and not self._begins_anew:
                    what = f"{b' '.join(request[:4])!r} at {entry.id} needs command level {needed}"
                    what += f"; {least.name} knows {least.level}"
                    raise PropertyViolated(KNOWN_TO_ALL, what)
