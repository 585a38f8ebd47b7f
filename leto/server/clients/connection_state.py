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

CheckedRequest: TypeAlias = tuple[Command | ErrorReply, Request]
"""The command, or the error with which it is refused; and the request, perhaps changed."""

Guard: TypeAlias = Callable[[Command | ErrorReply, Request], CheckedRequest]
"""Checks the requests of a user who may not do everything: see `access`."""


@attrs.frozen
class ClientIdentity:
    """The user of a connection: see `access`."""

    name: bytes
    password_hash: bytes | None  # the hash of the client's password
    authenticated_at_ms: int  # Unix time
    is_authenticated: (
        bool  # False: the client has to log in first, if the default user has a password
    )
    # The client is another node that has proved the cluster's secret, and may act as any user.
    is_node: bool = False


@attrs.define
class TransactionQueue:
    """The commands since MULTI: see `leto.server.keys.transactions`."""

    commands: list[tuple[Command, Request]] = attrs.field(factory=list)
    size_bytes: int = 0
    is_aborted: bool = False  # one command was refused, so EXEC will do none


class SubscriptionKind(enum.Enum):
    """The kinds of subscriptions; the value is the first letter of the commands."""

    CHANNEL = ""
    PATTERN = "p"
    SHARD = "s"


@attrs.define
class BackupStream:
    """A backup that a client is getting: see `leto.server.admin.backups`."""

    chunks: Iterator[bytes]
    requested_at: Micros
    is_chunk_pending: bool = False  # the client waits for a piece


@attrs.define(kw_only=True)
class TrackingState:
    """The keys whose changes a client wants to know: see `leto.server.keys.tracking`."""

    redirect_client_id: int = 0  # the client that gets the messages instead
    is_broadcast: bool = False
    is_opt_in: bool = False
    is_opt_out: bool = False
    is_noloop: bool = False  # NOLOOP
    prefixes: dict[bytes, None] = attrs.field(factory=dict)  # of BCAST
    has_caching_override: bool = False  # CLIENT CACHING: an exception for the next command
    is_redirect_broken: bool = False  # the client of `redirect_client_id` has disconnected
    keys: dict[bytes, None] = attrs.field(factory=dict)  # read, and not changed since then

    def consume_tracking_decision(self) -> bool:
        """Whether to remember the keys that the next command reads."""
        is_exceptional, self.has_caching_override = self.has_caching_override, False
        return not self.is_broadcast and self.is_opt_in == is_exceptional
