"""The state of a client's session, which its connection keeps between two commands.

Responsible for the classes alone. The module that each docstring names changes the values.
"""

import enum
from collections.abc import Callable, Iterator
from typing import TypeAlias

import attrs

from leto.kv import Command
from leto.raft.types import Micros
from leto.resp import ErrorReply, Request

Checked: TypeAlias = tuple[Command | ErrorReply, Request]
"""The command, or the error with which it is refused; and the request, perhaps changed."""

Guard: TypeAlias = Callable[[Command | ErrorReply, Request], Checked]
"""Checks the requests of a user who may not do everything: see `access`."""


@attrs.frozen
class Identity:
    """The user of a connection: see `access`."""

    name: bytes
    proof: bytes | None  # the hash of the client's password
    since_ms: int  # Unix time
    is_known: bool  # False: the client has to log in first, if the default user has a password
    # The client is another node that has proved the cluster's secret, and may act as any user.
    is_node: bool = False


@attrs.define
class Queue:
    """The commands since MULTI: see `leto.server.keys.transactions`."""

    commands: list[tuple[Command, Request]] = attrs.field(factory=list)
    size_bytes: int = 0
    is_refused: bool = False  # one command was refused, so EXEC will do none


class Kind(enum.Enum):
    """The kinds of subscriptions; the value is the first letter of the commands."""

    CHANNEL = ""
    PATTERN = "p"
    SHARD = "s"


@attrs.define
class Backup:
    """A backup that a client is getting: see `leto.server.admin.backups`."""

    pieces: Iterator[bytes]
    asked_at: Micros
    is_awaited: bool = False  # the client waits for a piece


@attrs.define(kw_only=True)
class Tracked:
    """The keys whose changes a client wants to know: see `leto.server.keys.tracking`."""

    redirect: int = 0  # the client that gets the messages instead
    is_broadcast: bool = False
    is_opt_in: bool = False
    is_opt_out: bool = False
    skips_own: bool = False  # NOLOOP
    prefixes: dict[bytes, None] = attrs.field(factory=dict)  # of BCAST
    is_exceptional: bool = False  # CLIENT CACHING: an exception for the next command
    is_broken: bool = False  # the client of `redirect` has disconnected
    keys: dict[bytes, None] = attrs.field(factory=dict)  # read, and not changed since then

    def remembers_next(self) -> bool:
        """Whether to remember the keys that the next command reads."""
        is_exceptional, self.is_exceptional = self.is_exceptional, False
        return not self.is_broadcast and self.is_opt_in == is_exceptional
