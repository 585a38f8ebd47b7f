"""Simulated Redis clients that check that ACL changes take effect in order. One client, the owner,
repeatedly grants an ACL user (the guest) access to a key and a channel, revokes it, and then writes
a secret there. Calling a client returns its next pipeline of requests.

Invariants:
    1. A guest never sees what the owner writes or publishes after the revocation.
    2. A node that has accepted a newer password never accepts an older one.
"""

from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Final

import attrs

from leto.resp import ErrorReply, Push, Reply, Request
from leto_sim.server_level.redis_client import (
    ClientRequest,
    RequestSource,
    request_outcome_of,
    strings_in,
)
from leto_sim.server_level.reply_checker import RequestOutcome
from leto_sim.world.result import PropertyViolated

REVOKED_IS_UNREADABLE: Final = "what a user may not read any more, it does not see"
OLD_LOGIN_REJECTED: Final = "a node that has taken a new password takes no older one"

_OLD_PASSWORDS: Final = 2
_DISCONNECT_SHARE: Final = 0.05
_TRANSACTION_SHARE: Final = 0.3
_SECRET_WRITE_COMMANDS: Final = (b"SET", b"PUBLISH")
_KEYS_PER_PASSWORD: Final = 8  # a password change disconnects the guests
_READ_COMMANDS: Final = (
    (b"GET",),
    (b"EVAL", b"return redis.call('GET',KEYS[1])", b"1"),
    (b"SUBSCRIBE",),
)


class Owner(RequestSource):
    """A client that moves the guest's access to the next key, then writes a secret to the old one.

    `node_at` returns the identity of the node at a client address.
    """

    def __init__(self, node_at: Callable[[str], object]) -> None:
        """Start with no guest user. Users, passwords and keys are named by increasing numbers."""
        super().__init__()
        self.node_at = node_at
        self.user_number = 0  # the number of the current guest user
        self.password_number = 0  # the number of its current password
        self.key_number = 0  # the number of the key that the guest may access
        self.newest_accepted: dict[
            tuple[int, object], int
        ] = {}  # the newest accepted password, by user and node
        self.seen_by_guests: dict[
            bytes, str
        ] = {}  # values that guests have read, with a description
        self._secrets: set[bytes] = set()  # values written after access was revoked
        self._secret_count = 0

    def check_not_leaked(self, value: bytes) -> None:
        """Fail the run if `value` was written after a revocation, and a guest has seen it."""
        if value in self._secrets and value in self.seen_by_guests:
            raise PropertyViolated(REVOKED_IS_UNREADABLE, self.seen_by_guests[value])

    def __call__(self) -> Sequence[ClientRequest]:
        """Return a pipeline that changes the guest's rules, then writes and publishes a secret.

        The ACL SETUSER grants the next key, `lent:<key_number + 1>`, and revokes the current one,
        which then gets the secret. Every few keys it also sets a new password.
        """
        self._secret_count += 1
        changes_password = not self.password_number or self.key_number % _KEYS_PER_PASSWORD == 0
        password_rules = (
            (b"reset", b"on", b"+@all", b">pw%d" % (self.password_number + 1))
            if changes_password
            else ()
        )
        rule_prefixes = (
            (b"~", b"&") if self.key_number % 2 else (b"~",)
        )  # every other time, grant no channel
        grants = [prefix + b"lent:%d" % (self.key_number + 1) for prefix in rule_prefixes]
        rules = (
            b"guest%d" % self.user_number,
            *password_rules,
            b"resetkeys",
            b"resetchannels",
            *grants,
        )
        secret = b"secret-%d" % self._secret_count
        set_user = ClientRequest(
            (b"ACL", b"SETUSER", *rules),
            partial(self._on_setuser_reply, secret, changes_password=changes_password),
        )
        return set_user, *[
            ClientRequest((name, b"lent:%d" % self.key_number, secret))
            for name in _SECRET_WRITE_COMMANDS
        ]

    def _on_setuser_reply(self, secret: bytes, reply: Reply, *, changes_password: bool) -> None:
        """Handle the reply to the ACL SETUSER that moved the guest's access to the next key.

        On success, advance the numbers that name the guest's key and password, and check that no
        guest has seen the secret. If the command was rejected, change nothing.

        Args:
            secret: The value written to the revoked key right after the ACL SETUSER.
            reply: The reply to the ACL SETUSER.
            changes_password: Whether the command also gave the guest its next password.
        """
        # With an unknown outcome, the command may still grant the next key. So skip that key, and
        # continue with a new user, which has no password yet.
        if request_outcome_of(reply) is RequestOutcome.UNKNOWN:
            self.user_number, self.password_number, self.key_number = (
                self.user_number + 1,
                0,
                self.key_number + 2,
            )
        elif not isinstance(reply, ErrorReply):
            self.password_number, self.key_number = (
                self.password_number + changes_password,
                self.key_number + 1,
            )
            self._secrets.add(secret)
            self.check_not_leaked(secret)


@attrs.define(eq=False)
class GuestClient(RequestSource):
    """A guest client that logs in with a current or old password and reads the granted key."""

    _owner: Owner
    _rng: Random
    _address: str = ""
    _is_authenticated: bool = False

    def connected(self, address: str) -> None:
        """Note the address of a new connection, on which the client has not logged in yet."""
        self._address, self._is_authenticated = address, False

    def __call__(self) -> Sequence[ClientRequest]:
        """Return a login if one is needed, and otherwise a read of the currently granted key."""
        owner, rng = self._owner, self._rng
        if not owner.password_number:
            return ()
        if not self._is_authenticated:
            password = max(1, owner.password_number - rng.randint(0, _OLD_PASSWORDS))
            user_and_node = owner.user_number, owner.node_at(self._address)
            newest = owner.newest_accepted.get(user_and_node, 0)
            on_reply = partial(self._on_auth_reply, user_and_node, password, newest)
            login = (b"AUTH", b"guest%d" % owner.user_number, b"pw%d" % password)
            return ClientRequest((b"HELLO", b"3")), ClientRequest(login, on_reply)
        read_request = (*rng.choice(_READ_COMMANDS), b"lent:%d" % owner.key_number)
        is_queued = read_request[0] != b"SUBSCRIBE" and rng.random() < _TRANSACTION_SHARE
        commands = [(b"MULTI",), read_request, (b"EXEC",)] if is_queued else [read_request]
        if rng.random() < _DISCONNECT_SHARE:  # reconnect, to try another password
            return [ClientRequest((b"PING",), is_last=True)]
        return [
            ClientRequest(command, partial(self._check_reply, read_request)) for command in commands
        ]

    def on_push(self, push: Reply) -> None:
        """Check that a Pub/Sub message reveals no secret."""
        self._check_reply((b"SUBSCRIBE",), push.members if isinstance(push, Push) else push)

    def _on_auth_reply(
        self,
        user_and_node: tuple[int, object],
        password_number: int,
        newest_accepted: int,
        reply: Reply,
    ) -> None:
        """Record a successful login, and fail the run if its password was already superseded.

        Passwords are numbered in the order in which they were set. `newest_accepted` is the highest
        one that this node had accepted for this user when the AUTH was sent. The check is skipped
        if another node has taken over the address since then.
        """
        if isinstance(reply, ErrorReply):
            return
        self._is_authenticated = True
        if password_number < newest_accepted and user_and_node[1] == self._owner.node_at(
            self._address
        ):
            message = f"guest{user_and_node[0]} logs in with pw{password_number} although pw{newest_accepted} was accepted earlier"
            raise PropertyViolated(OLD_LOGIN_REJECTED, f"{message}, at {self._address}")
        self._owner.newest_accepted[user_and_node] = max(
            password_number, self._owner.newest_accepted.get(user_and_node, 0)
        )

    def _check_reply(self, read_request: Request, reply: Reply) -> None:
        """Record the values that the guest has seen, and check that none is a secret."""
        owner = self._owner
        for value in strings_in(reply):
            owner.seen_by_guests[value] = (
                f"{b' '.join(read_request)!r} is answered {reply!r} at {self._address}"
            )
            owner.check_not_leaked(value)
