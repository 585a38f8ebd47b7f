"""The state that a client connection keeps between commands.

This module only defines the data. Each docstring names the module that updates it.
"""

import enum
from collections.abc import Callable, Iterator
from typing import TypeAlias

import attrs

from leto.kv import Command
from leto.raft.types import Micros
from leto.resp import ErrorReply, Request

CheckedRequest: TypeAlias = tuple[Command | ErrorReply, Request]
"""A command, or the error that rejects it, with the request, which a check may have rewritten."""

Guard: TypeAlias = Callable[[Command | ErrorReply, Request], CheckedRequest]
"""A function that checks each request of a restricted connection: see `auth`."""


@attrs.frozen
class ClientIdentity:
    """The user as whom a connection is logged in: see `auth`."""

    name: bytes
    password_hash: bytes | None  # the hash of the password that the client has given
    authenticated_at_ms: int  # Unix time
    # If False, the client must log in first, unless the default user needs no password.
    is_authenticated: bool
    # The client is another node that has proved that it knows the cluster secret. It may act as any
    # user.
    is_node: bool = False


@attrs.define
class TransactionQueue:
    """The commands queued since MULTI: see `leto.server.keys.transactions`."""

    commands: list[tuple[Command, Request]] = attrs.field(factory=list)
    size_bytes: int = 0
    is_aborted: bool = False  # a command was rejected, so EXEC will fail


class SubscriptionKind(enum.Enum):
    """The kind of a subscription. The value is the prefix of its commands, as in PSUBSCRIBE."""

    CHANNEL = ""
    PATTERN = "p"
    SHARD = "s"


@attrs.define
class BackupStream:
    """A backup that is being sent to a client: see `leto.server.admin.backups`."""

    chunks: Iterator[bytes]
    requested_at: Micros
    is_chunk_pending: bool = False  # the client is waiting for a chunk


@attrs.define(kw_only=True)
class TrackingState:
    """A connection's CLIENT TRACKING options and keys: see `leto.server.keys.tracking`."""

    redirect_client_id: int = 0  # the client that receives the invalidations instead; 0 for none
    is_broadcast: bool = False
    is_opt_in: bool = False
    is_opt_out: bool = False
    is_noloop: bool = False  # skip invalidations for the client's own writes
    prefixes: dict[bytes, None] = attrs.field(factory=dict)  # the key prefixes in BCAST mode
    has_caching_override: bool = False  # CLIENT CACHING applies to the next command
    is_redirect_broken: bool = False  # the redirect target has disconnected
    keys: dict[bytes, None] = attrs.field(factory=dict)  # read, and not yet invalidated

    def consume_tracking_decision(self) -> bool:
        """Return whether to track the next command's keys, and clear the CLIENT CACHING override.

        OPTIN mode tracks only with the override. Other modes track only without it, except BCAST,
        which never tracks individual keys.
        """
        has_override, self.has_caching_override = self.has_caching_override, False
        return not self.is_broadcast and self.is_opt_in == has_override
