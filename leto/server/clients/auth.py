"""The user of each connection, and what this user may do.

Responsible for passwords, for checking commands against a user's rules, and for connections whose user has changed. Users
come with the log, and `leto.kv.acl` knows their rules; each node checks its own clients. The connection of a user who
may do everything has no guard, so its commands cost nothing here.

A node that starts admits clients only when it knows its users: see `leto.server.keys.boot_acl`.

Invariants:
    1. A client keeps its user when the password changes later, as in Redis. But a client that logged in after the change,
       at a node that did not know of the change yet, must know the new password.
    2. A script's commands are checked where the script runs, with one result on all nodes: its request names the user.
    3. A command is allowed by the rules that this node has. It is refused only by the newest rules: `leto.server.keys.routing`
       asks the leader for these.
"""

from __future__ import annotations

from functools import partial
from hmac import compare_digest
from typing import TYPE_CHECKING, Final

import attrs

from leto.kv import AS_USER, CHANGE_USERS, Command, errors, runs_script, unwrap_envelope
from leto.kv.acl import DEFAULT_USER, UNRESTRICTED_USER, User, Users, hash_password
from leto.kv.requests.chunked import ARGUMENTS_MAX
from leto.kv.requests.sessions import with_user
from leto.resp import OK, ErrorReply, Reply, Request
from leto.server.addresses import parse_address
from leto.server.clients.client_info import format_client_info
from leto.server.clients.connection_state import (
    CheckedRequest,
    ClientIdentity,
    Guard,
    SubscriptionKind,
)
from leto.server.log.errors import LOADING, LOADING_DISK_FULL
from leto.server.log.pending import PendingReply, PendingWrite

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from leto.raft.types import Micros
    from leto.server.clients.connections import ClientConnection
    from leto.server.host.host import Host
    from leto.server.world import ConnectionId

WRONG_PASSWORD: Final = ErrorReply("WRONGPASS invalid username-password pair or user is disabled.")

_NO_AUTH: Final = ErrorReply("NOAUTH Authentication required.")
_PROTECTED_MODE_DENIED: Final = ErrorReply(
    "DENIED this node runs in protected mode, and the default user has no password: set one with CONFIG"
    " SET requirepass from the machine that the node runs on, or start it with -protected-mode no"
)
_BOOT_COMMANDS: Final = frozenset({"hello", "info", "quit", "reset", "role"})
# If one of these were refused, the next commands of its pipeline would do something else.
_CONTEXT_SETTING_COMMANDS: Final = frozenset({"discard", "multi", "select"})
_ACL_LOG_LENGTH: Final = 128
_ACL_LOG_MERGE_WINDOW_US: Final = 60_000_000


@attrs.define
class AclLogEntry:
    """A refusal in ACL LOG; equal ones are counted together."""

    reason: str  # auth, command, key or channel
    context: str
    name: bytes  # of the refused command, key or channel
    user: bytes
    client_info: bytes = attrs.field(eq=False)  # as CLIENT INFO described it
    updated_at: Micros = attrs.field(eq=False)  # the last time
    entry_id: int = attrs.field(eq=False)
    created_at: Micros = attrs.field(eq=False)
    count: int = attrs.field(default=1, eq=False)


class AccessControl:
    """Knows the users, and gives each connection its guard.

    The password in the settings is that of the default user until the log changes any user.
    """

    def __init__(
        self,
        host: Host,
        connected: Mapping[ConnectionId, ClientConnection],
        users: Users | None = None,
    ) -> None:
        settings = host.settings
        password = settings.requirepass
        self._is_protected = settings.protected_mode
        self._is_loopback_only = settings.listen_address.is_loopback
        self._turn = host.turn
        self._disk_space = host.disk_space
        self._user_source = (
            users  # None at a program's node, where all clients are the default user
        )
        self._uses_boot_acl = False  # these users count only until the node knows a leader
        self._are_users_loaded = False
        self._connected = connected
        self.bootstrap_password = hash_password(password.encode()) if password else b""
        self.users = (
            self._load_users()
        )  # by name; `source` has none while a snapshot is being restored
        self.acl_log: list[AclLogEntry] = []  # the latest first
        self._next_entry_id = 0

    @property
    def are_users_unchanged(self) -> bool:
        """Whether the log has never changed a user."""
        return self._user_source is None or self._user_source.are_default

    @property
    def default_user(self) -> User:
        """The user of a client that has not logged in."""
        return self.users[DEFAULT_USER]

    @property
    def is_open_to_network(self) -> bool:
        """Whether clients of other machines need no password."""
        return (
            self.default_user.allows_anonymous
            and not self._is_loopback_only
            and not self._is_protected
        )

    def start_admitting_clients(self) -> None:
        """Admit clients from now on: the node knows its users."""
        self._are_users_loaded = True
        self.users = self._load_users()
        for connection in list(self._connected.values()):
            if not connection.identity.is_node:
                self.assign_default_user(connection)

    def use_users(self, users: Users, *, is_boot_acl: bool = False) -> None:
        """Check clients against these users; `is_early`: until the node knows a leader."""
        self._user_source, self._uses_boot_acl = users, is_boot_acl

    # --- identities ------------------------------------------------------------------------

    def assign_default_user(self, connection: ClientConnection) -> None:
        """Make a new client, or one that has sent RESET, the default user."""
        is_known = self.default_user.allows_anonymous and not self._is_blocked_by_protected_mode(
            connection
        )
        self._set_identity(connection, DEFAULT_USER, None, is_authenticated=is_known)

    def needs_auth(self, connection: ClientConnection) -> bool:
        """Whether a client has to log in first."""
        return connection.guard is _guard_unauthenticated

    def authenticate(
        self, connection: ClientConnection, name: bytes, password: bytes, command: bytes
    ) -> ErrorReply | None:
        """Log a client in, if the password is right."""
        user, proof = self.users.get(name), hash_password(password)
        is_right = user is not None and user.is_enabled
        if user is not None and not user.needs_no_password:
            # Compare with all passwords, each in constant time, so that the duration tells nothing.
            found = [compare_digest(proof, one) for one in user.passwords]
            is_right = is_right and any(found)
        if not is_right:
            if connection.has_passed_barrier:
                self.log_denial(connection, "auth", command, name)
            return WRONG_PASSWORD
        self._set_identity(connection, name, proof, is_authenticated=True)
        return None

    def authenticate_as_node(self, connection: ClientConnection) -> None:
        """A connection has proved that it comes from a node of this cluster: such nodes may do everything."""
        connection.identity = ClientIdentity(
            DEFAULT_USER,
            None,
            self._turn.unix_ms,
            True,  # noqa: FBT003 - a field
            is_node=True,
        )
        connection.set_guard(None, needs_auth=False)

    def act_as(self, connection: ClientConnection, name: bytes) -> Reply:
        """A node forwards the commands of this user."""
        if name not in self.users:
            return WRONG_PASSWORD
        connection.identity = attrs.evolve(connection.identity, name=name)
        self._update_guard(connection)
        return OK

    def _set_identity(
        self,
        connection: ClientConnection,
        name: bytes,
        proof: bytes | None,
        *,
        is_authenticated: bool,
    ) -> None:
        connection.identity = ClientIdentity(name, proof, self._turn.unix_ms, is_authenticated)
        self._update_guard(connection)

    def _is_blocked_by_protected_mode(self, connection: ClientConnection) -> bool:
        address = parse_address(connection.remote_address)
        return self._is_protected and (address is None or not address.is_loopback)

    def _update_guard(self, connection: ClientConnection) -> None:
        guard = self._choose_guard(connection)
        connection.set_guard(guard, needs_auth=guard is _guard_unauthenticated)

    def _choose_guard(self, connection: ClientConnection) -> Guard | None:
        identity = connection.identity
        if not (self._are_users_loaded or identity.is_node):
            return self._guard_while_loading
        if not identity.is_authenticated and not self.default_user.allows_anonymous:
            return _guard_unauthenticated
        if not identity.is_authenticated and self._is_blocked_by_protected_mode(connection):
            return _guard_protected_mode
        user = self.users[identity.name]
        return None if user.allows_all else partial(self._guard_with_acl, connection, user)

    def _guard_while_loading(
        self, command: Command | ErrorReply, request: Request
    ) -> CheckedRequest:
        """Answer LOADING to clients, but let another node prove that it belongs to this cluster."""
        if (
            isinstance(command, ErrorReply)
            or _is_raft_prove(request)
            or command.name in _CONTEXT_SETTING_COMMANDS
        ):
            return command, request
        says_no_password = b"AUTH" not in [word.upper() for word in request]
        is_open = self.default_user.allows_anonymous and not self._is_protected
        if is_open and command.name in _BOOT_COMMANDS and says_no_password:
            return command, request
        return (LOADING if self._disk_space.has_space else LOADING_DISK_FULL), request

    def _guard_with_acl(
        self,
        connection: ClientConnection,
        user: User,
        command: Command | ErrorReply,
        request: Request,
    ) -> CheckedRequest:
        """Check a request against the user's rules."""
        if isinstance(command, ErrorReply):
            return command, request
        # Each argument may be a key, and the check is not done in steps.
        if len(request) > ARGUMENTS_MAX:
            return errors.too_many_arguments(command.name, ARGUMENTS_MAX), request
        denied = user.check_command(command, request)
        if denied is not None:
            if denied.reason != "option" and connection.has_passed_barrier:
                self.log_denial(connection, denied.reason, denied.name)
            return denied.error, request
        if runs_script(request):
            if self._uses_boot_acl:  # the state machine would judge the script by older users
                return LOADING, request
            return command, (AS_USER, connection.identity.name, *request)
        return command, request

    # --- changes ---------------------------------------------------------------------------

    def on_users_changed(self, stamp_ms: int | None) -> None:
        """The log has changed users at that time; None: the users come from a snapshot."""
        before, self.users = self.users, self._load_users()
        if self.bootstrap_password and self.bootstrap_password not in self.default_user.passwords:
            self.bootstrap_password = b""
            self._turn.warn("-requirepass is not the password of this cluster, which counts")
        for connection in list(self._connected.values()):
            identity = connection.identity
            user = self.users.get(identity.name)
            if user == before.get(identity.name):
                continue
            if user is None or not _may_stay_connected(connection, identity, user, stamp_ms):
                self._close_client(connection)
            else:
                self._update_guard(connection)
                connection.on_users_changed()

    def _load_users(self) -> dict[bytes, User]:
        users = (
            {DEFAULT_USER: UNRESTRICTED_USER}
            if self._user_source is None
            else dict(self._user_source)
        )
        if self.are_users_unchanged and self.bootstrap_password:
            password = self.bootstrap_password
            users[DEFAULT_USER] = attrs.evolve(
                UNRESTRICTED_USER, needs_no_password=False, passwords=(password,)
            )
        return users

    def _close_client(self, connection: ClientConnection) -> None:
        if any(map(_is_acl_write, connection.pending)):
            connection.close_after_replies()  # after the answer
        else:
            connection.close_now()

    # --- ACL LOG ---------------------------------------------------------------------------

    def log_denial(
        self, connection: ClientConnection, reason: str, name: bytes, user: bytes | None = None
    ) -> None:
        """Add a refusal to ACL LOG."""
        context = "toplevel" if connection.transaction is None else "multi"
        user = connection.identity.name if user is None else user
        number, now = self._next_entry_id, self._turn.now
        entry = AclLogEntry(
            reason, context, name, user, format_client_info(connection), now, number, now
        )
        for other in self.acl_log:
            if other == entry and entry.updated_at - other.updated_at < _ACL_LOG_MERGE_WINDOW_US:
                self.acl_log.remove(other)
                entry.count += other.count
                entry.entry_id, entry.created_at = other.entry_id, other.created_at
                break
        else:
            self._next_entry_id += 1
        self.acl_log = [entry, *self.acl_log][:_ACL_LOG_LENGTH]


def recheck_permissions(
    connection: ClientConnection, commands: Sequence[tuple[Command, Request]]
) -> Sequence[CheckedRequest]:
    """Check the commands of a transaction again: the rules may have changed since they were queued."""
    guard = connection.guard
    if guard is None:
        return commands
    connection.has_passed_barrier = True  # they were allowed by older rules
    checked = [guard(command, unwrap_envelope(request)) for command, request in commands]
    return [(command, with_user(connection.identity.name, request)) for command, request in checked]


def _guard_unauthenticated(command: Command | ErrorReply, request: Request) -> CheckedRequest:
    """Allow a client that has not logged in only the commands for that."""
    if isinstance(command, ErrorReply) or "no_auth" in command.flags:
        return command, request
    return (command if _is_raft_prove(request) else _NO_AUTH), request


def _guard_protected_mode(command: Command | ErrorReply, request: Request) -> CheckedRequest:
    """In protected mode, refuse clients of other machines, but let nodes prove the secret."""
    return (command if _is_raft_prove(request) else _PROTECTED_MODE_DENIED), request


def _is_raft_prove(request: Request) -> bool:
    """Whether a node proves the cluster's secret."""
    return [word.upper() for word in request[:2]] == [b"RAFT", b"PROVE"]


def _may_stay_connected(
    connection: ClientConnection, identity: ClientIdentity, user: User, stamp_ms: int | None
) -> bool:
    """Whether a connection may stay after a change of its user."""
    is_older = stamp_ms is not None and identity.authenticated_at_ms <= stamp_ms
    if (
        identity.is_authenticated
        and not is_older
        and not user.accepts_password_hash(identity.password_hash)
    ):
        return False  # invariant 1
    return all(
        user.may_subscribe(name, is_pattern=kind is SubscriptionKind.PATTERN)
        for kind, names in connection.subscriptions.items()
        for name in names
    )


def _is_acl_write(owed: PendingReply | bytes) -> bool:
    return isinstance(owed, PendingWrite) and owed.requests[0][2:3] == (CHANGE_USERS,)
