"""The user of each connection, and what this user may do.

Responsible for passwords, for checking commands against a user's rules, and for connections whose user has changed. Users
come with the log, and `leto.kv.users` knows their rules; each node checks its own clients. The connection of a user who
may do everything has no guard, so its commands cost nothing here.

A node that starts admits clients only when it knows its users: see `leto.server.keys.early_users`.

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

from leto.kv import AS_USER, CHANGE_USERS, Command, command_in, errors, runs_script
from leto.kv.requests.in_steps import ARGUMENTS_MAX
from leto.kv.requests.sessions import with_user
from leto.kv.users import DEFAULT_USER, EVERYONE, User, Users, hashed
from leto.resp import OK, ErrorReply, Reply, Request
from leto.server.addresses import parse_address
from leto.server.clients.description import described
from leto.server.clients.session import Checked, Guard, Identity, Kind
from leto.server.log.errors import LOADING, LOADING_WITHOUT_ROOM
from leto.server.log.slots import Slot, WriteSlot

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from leto.raft.types import Micros
    from leto.server.clients.connections import ClientConnection
    from leto.server.host.host import Host
    from leto.server.world import ConnectionId

WRONG_PASSWORD: Final = ErrorReply("WRONGPASS invalid username-password pair or user is disabled.")

_NO_AUTH: Final = ErrorReply("NOAUTH Authentication required.")
_PROTECTED: Final = ErrorReply(
    "DENIED this node runs in protected mode, and the default user has no password: set one with CONFIG"
    " SET requirepass from the machine that the node runs on, or start it with -protected-mode no"
)
_EARLY_COMMANDS: Final = frozenset({"hello", "info", "quit", "reset", "role"})
# If one of these were refused, the next commands of its pipeline would do something else.
_PREPARING: Final = frozenset({"discard", "multi", "select"})
_LOG_LENGTH: Final = 128
_LOGGED_TOGETHER_US: Final = 60_000_000


@attrs.define
class LogEntry:
    """A refusal in ACL LOG; equal ones are counted together."""

    reason: str  # auth, command, key or channel
    context: str
    name: bytes  # of the refused command, key or channel
    user: bytes
    client: bytes = attrs.field(eq=False)  # as CLIENT INFO described it
    at: Micros = attrs.field(eq=False)  # the last time
    number: int = attrs.field(eq=False)
    created_at: Micros = attrs.field(eq=False)
    count: int = attrs.field(default=1, eq=False)


class Access:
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
        self._is_near = settings.listen_address.is_loopback
        self._turn = host.turn
        self._room = host.room
        self._source = users  # None at a program's node, where all clients are the default user
        self._is_early = False  # these users count only until the node knows a leader
        self._are_known = False
        self._connected = connected
        self.founding_password = hashed(password.encode()) if password else b""
        self.users = self._look()  # by name; `source` has none while a snapshot is being restored
        self.refused: list[LogEntry] = []  # the latest first
        self._logged_count = 0

    @property
    def are_new(self) -> bool:
        """Whether the log has never changed a user."""
        return self._source is None or self._source.are_new

    @property
    def default_user(self) -> User:
        """The user of a client that has not logged in."""
        return self.users[DEFAULT_USER]

    @property
    def serves_everybody(self) -> bool:
        """Whether clients of other machines need no password."""
        return self.default_user.is_open and not self._is_near and not self._is_protected

    def admit(self) -> None:
        """Admit clients from now on: the node knows its users."""
        self._are_known = True
        self.users = self._look()
        for connection in list(self._connected.values()):
            if not connection.identity.is_node:
                self.greet(connection)

    def judge_by(self, users: Users, *, is_early: bool = False) -> None:
        """Check clients against these users; `is_early`: until the node knows a leader."""
        self._source, self._is_early = users, is_early

    # --- identities ------------------------------------------------------------------------

    def greet(self, connection: ClientConnection) -> None:
        """Make a new client, or one that has sent RESET, the default user."""
        is_known = self.default_user.is_open and not self._is_foreign(connection)
        self._identify(connection, DEFAULT_USER, None, is_known=is_known)

    def is_stranger(self, connection: ClientConnection) -> bool:
        """Whether a client has to log in first."""
        return connection.guard is _check_stranger

    def authenticate(
        self, connection: ClientConnection, name: bytes, password: bytes, command: bytes
    ) -> ErrorReply | None:
        """Log a client in, if the password is right."""
        user, proof = self.users.get(name), hashed(password)
        is_right = user is not None and user.is_on
        if user is not None and not user.needs_no_password:
            # Compare with all passwords, each in constant time, so that the duration tells nothing.
            found = [compare_digest(proof, one) for one in user.passwords]
            is_right = is_right and any(found)
        if not is_right:
            if connection.is_sure:
                self.log(connection, "auth", command, name)
            return WRONG_PASSWORD
        self._identify(connection, name, proof, is_known=True)
        return None

    def trust(self, connection: ClientConnection) -> None:
        """A connection has proved that it comes from a node of this cluster: such nodes may do everything."""
        connection.identity = Identity(DEFAULT_USER, None, self._turn.unix_ms, True, is_node=True)  # noqa: FBT003 - a field
        connection.set_guard(None, is_stranger=False)

    def act_as(self, connection: ClientConnection, name: bytes) -> Reply:
        """A node forwards the commands of this user."""
        if name not in self.users:
            return WRONG_PASSWORD
        connection.identity = attrs.evolve(connection.identity, name=name)
        self._set_guard(connection)
        return OK

    def _identify(
        self, connection: ClientConnection, name: bytes, proof: bytes | None, *, is_known: bool
    ) -> None:
        connection.identity = Identity(name, proof, self._turn.unix_ms, is_known)
        self._set_guard(connection)

    def _is_foreign(self, connection: ClientConnection) -> bool:
        address = parse_address(connection.remote)
        return self._is_protected and (address is None or not address.is_loopback)

    def _set_guard(self, connection: ClientConnection) -> None:
        guard = self._guard_of(connection)
        connection.set_guard(guard, is_stranger=guard is _check_stranger)

    def _guard_of(self, connection: ClientConnection) -> Guard | None:
        identity = connection.identity
        if not (self._are_known or identity.is_node):
            return self._check_early
        if not identity.is_known and not self.default_user.is_open:
            return _check_stranger
        if not identity.is_known and self._is_foreign(connection):
            return _check_foreigner
        user = self.users[identity.name]
        return None if user.allows_all else partial(self._check, connection, user)

    def _check_early(self, command: Command | ErrorReply, request: Request) -> Checked:
        """Answer LOADING to clients, but let another node prove that it belongs to this cluster."""
        if isinstance(command, ErrorReply) or _is_proof(request) or command.name in _PREPARING:
            return command, request
        says_no_password = b"AUTH" not in [word.upper() for word in request]
        is_open = self.default_user.is_open and not self._is_protected
        if is_open and command.name in _EARLY_COMMANDS and says_no_password:
            return command, request
        return (LOADING if self._room.has_room else LOADING_WITHOUT_ROOM), request

    def _check(
        self,
        connection: ClientConnection,
        user: User,
        command: Command | ErrorReply,
        request: Request,
    ) -> Checked:
        """Check a request against the user's rules."""
        if isinstance(command, ErrorReply):
            return command, request
        # Each argument may be a key, and the check is not done in steps.
        if len(request) > ARGUMENTS_MAX:
            return errors.too_many_arguments(command.name, ARGUMENTS_MAX), request
        denied = user.objection(command, request)
        if denied is not None:
            if denied.reason != "option" and connection.is_sure:
                self.log(connection, denied.reason, denied.name)
            return denied.error, request
        if runs_script(request):
            if self._is_early:  # the state machine would judge the script by older users
                return LOADING, request
            return command, (AS_USER, connection.identity.name, *request)
        return command, request

    # --- changes ---------------------------------------------------------------------------

    def users_changed(self, stamp_ms: int | None) -> None:
        """The log has changed users at that time; None: the users come from a snapshot."""
        before, self.users = self.users, self._look()
        if self.founding_password and self.founding_password not in self.default_user.passwords:
            self.founding_password = b""
            self._turn.warn("-requirepass is not the password of this cluster, which counts")
        for connection in list(self._connected.values()):
            identity = connection.identity
            user = self.users.get(identity.name)
            if user == before.get(identity.name):
                continue
            if user is None or not _may_stay(connection, identity, user, stamp_ms):
                self._part(connection)
            else:
                self._set_guard(connection)
                connection.users_have_changed()

    def _look(self) -> dict[bytes, User]:
        users = {DEFAULT_USER: EVERYONE} if self._source is None else dict(self._source)
        if self.are_new and self.founding_password:
            password = self.founding_password
            users[DEFAULT_USER] = attrs.evolve(
                EVERYONE, needs_no_password=False, passwords=(password,)
            )
        return users

    def _part(self, connection: ClientConnection) -> None:
        if any(map(_changes_users, connection.owed)):
            connection.leave()  # after the answer
        else:
            connection.end()

    # --- ACL LOG ---------------------------------------------------------------------------

    def log(
        self, connection: ClientConnection, reason: str, name: bytes, user: bytes | None = None
    ) -> None:
        """Add a refusal to ACL LOG."""
        context = "toplevel" if connection.queue is None else "multi"
        user = connection.identity.name if user is None else user
        number, now = self._logged_count, self._turn.now
        entry = LogEntry(reason, context, name, user, described(connection), now, number, now)
        for other in self.refused:
            if other == entry and entry.at - other.at < _LOGGED_TOGETHER_US:
                self.refused.remove(other)
                entry.count += other.count
                entry.number, entry.created_at = other.number, other.created_at
                break
        else:
            self._logged_count += 1
        self.refused = [entry, *self.refused][:_LOG_LENGTH]


def checked_again(
    connection: ClientConnection, commands: Sequence[tuple[Command, Request]]
) -> Sequence[Checked]:
    """Check the commands of a transaction again: the rules may have changed since they were queued."""
    guard = connection.guard
    if guard is None:
        return commands
    connection.is_sure = True  # they were allowed by older rules
    checked = [guard(command, command_in(request)) for command, request in commands]
    return [(command, with_user(connection.identity.name, request)) for command, request in checked]


def _check_stranger(command: Command | ErrorReply, request: Request) -> Checked:
    """Allow a client that has not logged in only the commands for that."""
    if isinstance(command, ErrorReply) or "no_auth" in command.flags:
        return command, request
    return (command if _is_proof(request) else _NO_AUTH), request


def _check_foreigner(command: Command | ErrorReply, request: Request) -> Checked:
    """In protected mode, refuse clients of other machines, but let nodes prove the secret."""
    return (command if _is_proof(request) else _PROTECTED), request


def _is_proof(request: Request) -> bool:
    """Whether a node proves the cluster's secret."""
    return [word.upper() for word in request[:2]] == [b"RAFT", b"PROVE"]


def _may_stay(
    connection: ClientConnection, identity: Identity, user: User, stamp_ms: int | None
) -> bool:
    """Whether a connection may stay after a change of its user."""
    is_older = stamp_ms is not None and identity.since_ms <= stamp_ms
    if identity.is_known and not is_older and not user.accepts(identity.proof):
        return False  # invariant 1
    return all(
        user.may_hear(name, is_pattern=kind is Kind.PATTERN)
        for kind, names in connection.subscriptions.items()
        for name in names
    )


def _changes_users(owed: Slot | bytes) -> bool:
    return isinstance(owed, WriteSlot) and owed.requests[0][2:3] == (CHANGE_USERS,)
