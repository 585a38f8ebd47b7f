"""A simulated owner lends a key and a channel to another user, and takes them back.

The clients of that user never see what the owner writes or publishes afterwards. A node that has accepted
a new password never accepts an older one.
"""

from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Final

import attrs

from leto.resp import ErrorReply, Push, Reply, Request
from leto_sim.result import PropertyViolated
from leto_sim.server_level.redis_client import (
    ClientRequest,
    RequestSource,
    request_outcome_of,
    strings_in,
)
from leto_sim.server_level.reply_checker import RequestOutcome

REVOKED_IS_UNREADABLE: Final = "what a user may not read any more, it does not see"
OLD_LOGIN_REJECTED: Final = "a node that has taken a new password takes no older one"

_OLD_PASSWORDS: Final = 2
_DISCONNECT_SHARE: Final = 0.05
_TRANSACTION_SHARE: Final = 0.3
_SECRET_WRITE_COMMANDS: Final = (b"SET", b"PUBLISH")
_KEYS_PER_PASSWORD: Final = 8  # a new password ends the connections of guests
_READ_COMMANDS: Final = (
    (b"GET",),
    (b"EVAL", b"return redis.call('GET',KEYS[1])", b"1"),
    (b"SUBSCRIBE",),
)


class Owner(RequestSource):
    """Lends the next key in place of the last one, and writes a secret into the last one at once.

    `node_at` tells which node a client finds at an address.
    """

    def __init__(self, node_at: Callable[[str], object]) -> None:
        super().__init__()
        self.node_at = node_at
        self.user = 0  # the number of the one that may read
        self.password = 0  # the same of its password
        self.key = 0  # the number of the key that is lent
        self.newest_accepted: dict[
            tuple[int, object], int
        ] = {}  # the newest password of each user and node
        self.seen: dict[bytes, str] = {}  # values that guests have read, and how
        self._secrets: set[bytes] = set()  # written after their key was taken back
        self._secret_count = 0  # of secrets

    def check_not_leaked(self, value: bytes) -> None:
        if value in self._secrets and value in self.seen:
            raise PropertyViolated(REVOKED_IS_UNREADABLE, self.seen[value])

    def __call__(self) -> Sequence[ClientRequest]:
        self._secret_count += 1
        is_new = not self.password or self.key % _KEYS_PER_PASSWORD == 0
        login = (b"reset", b"on", b"+@all", b">pw%d" % (self.password + 1)) if is_new else ()
        signs = (b"~", b"&") if self.key % 2 else (b"~",)  # every other time, no channel is left
        lent = [sign + b"lent:%d" % (self.key + 1) for sign in signs]
        rules = (b"guest%d" % self.user, *login, b"resetkeys", b"resetchannels", *lent)
        secret = b"secret-%d" % self._secret_count
        lend = ClientRequest(
            (b"ACL", b"SETUSER", *rules), partial(self._on_setuser_reply, secret, is_new=is_new)
        )
        return lend, *[
            ClientRequest((name, b"lent:%d" % self.key, secret)) for name in _SECRET_WRITE_COMMANDS
        ]

    def _on_setuser_reply(self, secret: bytes, reply: Reply, *, is_new: bool) -> None:
        if (
            request_outcome_of(reply) is RequestOutcome.UNKNOWN
        ):  # another user follows, with other keys
            self.user, self.password, self.key = self.user + 1, 0, self.key + 2
        elif not isinstance(reply, ErrorReply):
            self.password, self.key = self.password + is_new, self.key + 1
            self._secrets.add(secret)
            self.check_not_leaked(secret)


@attrs.define(eq=False)
class GuestRequests(RequestSource):
    """A client of that user, with a password of its choice."""

    _owner: Owner
    _rng: Random
    _address: str = ""
    _is_authenticated: bool = False

    def connected(self, address: str) -> None:
        self._address, self._is_authenticated = address, False

    def __call__(self) -> Sequence[ClientRequest]:
        owner, rng = self._owner, self._rng
        if not owner.password:
            return ()
        if not self._is_authenticated:
            password = max(1, owner.password - rng.randint(0, _OLD_PASSWORDS))
            place = owner.user, owner.node_at(self._address)
            newest = owner.newest_accepted.get(place, 0)
            told = partial(self._on_auth_reply, place, password, newest)
            login = (b"AUTH", b"guest%d" % owner.user, b"pw%d" % password)
            return ClientRequest((b"HELLO", b"3")), ClientRequest(login, told)
        look = (*rng.choice(_READ_COMMANDS), b"lent:%d" % owner.key)
        is_queued = look[0] != b"SUBSCRIBE" and rng.random() < _TRANSACTION_SHARE
        words = [(b"MULTI",), look, (b"EXEC",)] if is_queued else [look]
        if rng.random() < _DISCONNECT_SHARE:  # to come back with another password
            return [ClientRequest((b"PING",), is_last=True)]
        return [ClientRequest(one, partial(self._check_reply, look)) for one in words]

    def on_push(self, news: Reply) -> None:
        self._check_reply((b"SUBSCRIBE",), news.members if isinstance(news, Push) else news)

    def _on_auth_reply(
        self, place: tuple[int, object], password: int, newest: int, reply: Reply
    ) -> None:
        if isinstance(reply, ErrorReply):
            return
        self._is_authenticated = True
        if password < newest and place[1] == self._owner.node_at(self._address):
            what = f"guest{place[0]} is let in with pw{password} where pw{newest} was taken before"
            raise PropertyViolated(OLD_LOGIN_REJECTED, f"{what}, at {self._address}")
        self._owner.newest_accepted[place] = max(
            password, self._owner.newest_accepted.get(place, 0)
        )

    def _check_reply(self, look: Request, reply: Reply) -> None:
        owner = self._owner
        for value in strings_in(reply):
            owner.seen[value] = f"{b' '.join(look)!r} is answered {reply!r} at {self._address}"
            owner.check_not_leaked(value)
