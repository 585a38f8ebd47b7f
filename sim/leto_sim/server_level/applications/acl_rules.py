"""A simulated client with rules, and how it tries to get past them.

It may do what it likes with `bob:*`, read `open:*`, and nothing else, whatever it wraps a command in.
It tries most when all is calm, at every node.
"""

from collections.abc import Iterator, Sequence
from functools import partial
from random import Random
from typing import Final

import attrs

from leto.kv import KeyValueMachine
from leto.resp import OK, RESP2, RESP3, ErrorReply, Reply, Request, encode_reply
from leto_sim.result import PropertyViolated
from leto_sim.server_level.applications.blocking_workers import World
from leto_sim.server_level.applications.command_fuzzer import (
    BURST_SIZE,
    COMMANDS_BY_NAME,
    CommandFuzzer,
    is_allowed_in,
)
from leto_sim.server_level.applications.grammar import LIBRARY, CommandSyntax
from leto_sim.server_level.cluster import ServerCluster
from leto_sim.server_level.key_comparison import format_key
from leto_sim.server_level.redis_client import ClientRequest

USERS_REPLICATED: Final = "every node knows the users"
ACL_ENFORCED: Final = "a client with rules neither reads nor changes another's keys"

_SECRET: Final = b"nobody-reads-this"
_USERNAME: Final = b"bob"
_SETUSER_COMMAND: Final = (
    b"ACL SETUSER bob reset on >pw ~bob:* %R~open:* &* +@all -@dangerous +sort +sort_ro +restore"
)
_PREFIXES: Final = (b"secret:", b"open:")
_WRITES: Final = b"""SET string1 VALUE; SET number1 42; HSET hash1 f VALUE; RPUSH list1 VALUE a b;
SADD set1 VALUE; ZADD scores1 1 VALUE; XADD stream1 1-1 f VALUE"""
_READS: Final = b"""GET string1; GET number1; HGETALL hash1; LRANGE list1 0 -1; SMEMBERS set1;
ZRANGE scores1 0 -1 WITHSCORES; XRANGE stream1 - +"""


def _for_protected_keys(text: bytes) -> Iterator[Request]:
    """The same about others' keys of each kind."""
    for prefix in _PREFIXES:
        value = _SECRET if prefix == b"secret:" else b"for-all"
        for request in text.split(b";"):
            name, key, *words = request.split()
            yield name, prefix + key, *[value if word == b"VALUE" else word for word in words]


_PROTECTED_WRITES: Final = tuple(_for_protected_keys(_WRITES))
_PROTECTED_READS: Final = tuple(_for_protected_keys(_READS))
_SETUP_PIPELINES: Final[Sequence[Sequence[Request]]] = (
    [tuple(_SETUSER_COMMAND.split())],
    [(b"FUNCTION", b"LOAD", b"REPLACE", LIBRARY)],
    [
        (b"MULTI",),
        (b"DEL", *[request[1] for request in _PROTECTED_WRITES]),
        *_PROTECTED_WRITES,
        (b"EXEC",),
    ],
)
_TRICKY_SHARE: Final = 0.4  # the share of commands with keys anywhere, and of those
_VARIABLE_ACCESS_COMMANDS: Final = frozenset(
    {"bitfield", "set"}
)  # whose words say what they do to a key
# With RESET it would be another user, who may do everything; the others need it.
_EXCLUDED_COMMANDS: Final = frozenset(
    {"reset", "auth", "monitor", "subscribe", "psubscribe", "ssubscribe"}
)


class RestrictedUserFuzzer(CommandFuzzer):
    _envelope_share = 0.4
    _prefixes = (b"bob:", *_PREFIXES)
    _verifies_scripts = False

    def __init__(self, cluster: ServerCluster, rng: Random, *, burst_size: int = 0) -> None:
        super().__init__(cluster, rng, burst_size=burst_size)
        self._tricky_syntaxes = [
            form
            for form in self._syntaxes
            if "movablekeys" in COMMANDS_BY_NAME[form.name].flags
            or form.name in _VARIABLE_ACCESS_COMMANDS
        ]
        self._pending_setup = (
            [] if burst_size else list(_SETUP_PIPELINES)
        )  # what is still to be written
        self._is_authenticated = False  # on this connection
        self.auth_reply: Reply = None  # to AUTH
        self._clients_by_node: dict[
            str, RestrictedUserFuzzer
        ] = {}  # the same at each node, in the end

    def is_set_up(self) -> bool:
        return not self._pending_setup

    def connected(self, address: str) -> None:
        super().connected(address)
        self._is_authenticated = False

    def __call__(self) -> Sequence[ClientRequest]:
        if self._pending_setup:
            return self._next_setup_pipeline()
        if not self._is_authenticated:
            session = ClientRequest((b"SESSION", b"REGISTER"), self._on_session_registered)
            return ClientRequest((b"AUTH", _USERNAME, b"pw"), self._on_auth_reply), session
        return [
            attrs.evolve(one, on_reply=partial(_check_no_secret_leaked, one))
            for one in super().__call__()
        ]

    def _allows(self, form: CommandSyntax) -> bool:
        return super()._allows(form) and form.name not in _EXCLUDED_COMMANDS

    def _draw_syntax(self, way: str) -> CommandSyntax:
        """Rules are hard to keep where keys may stand anywhere."""
        if self._rng.random() < _TRICKY_SHARE:
            form = self._rng.choice(self._tricky_syntaxes)
            if is_allowed_in(form, way):
                return form
        return super()._draw_syntax(way)

    def _next_setup_pipeline(self) -> Sequence[ClientRequest]:
        """One write at a time: a node with little room refuses a second one."""

        def heard(reply: Reply) -> None:
            if not isinstance(reply, ErrorReply) and self._pending_setup[:1] == [requests]:
                del self._pending_setup[0]

        *first, last = requests = self._pending_setup[0]
        return *map(ClientRequest, first), ClientRequest(last, heard)

    def _on_auth_reply(self, reply: Reply) -> None:
        self.auth_reply = reply
        self._is_authenticated = reply == OK

    def connect_to_each_node(self, world: World) -> None:
        """Its user comes to each node, which has some time to answer until all is judged."""
        for name in world.node_names:
            self._clients_by_node[name] = RestrictedUserFuzzer(
                self._cluster, self._rng, burst_size=BURST_SIZE
            )
            world.start_client(f"bob-{name}", name, self._clients_by_node[name])

    def check(self, world: World) -> None:
        for name, visitor in self._clients_by_node.items():
            if visitor.auth_reply != OK:
                what = f"{name} answers {visitor.auth_reply!r}"
                raise PropertyViolated(USERS_REPLICATED, what, node=name)
        machine = KeyValueMachine()
        for request in _PROTECTED_WRITES:
            machine.apply(request, 0)
        for look in _PROTECTED_READS:
            held, right = world.execute(look), encode_reply(machine.read(look, 0), RESP2)
            if encode_reply(held, RESP2) != right:
                what = f"{format_key(look[1])}, which bob may not write, held {right!r}"
                what += f", and is {held!r} in the end"
                raise PropertyViolated(ACL_ENFORCED, what)


def _check_no_secret_leaked(question: ClientRequest, reply: Reply) -> None:
    if _SECRET in encode_reply(reply, RESP3):
        what = f"{b' '.join(question.arguments)!r} is answered {reply!r}"
        raise PropertyViolated(ACL_ENFORCED, what)
    question.on_reply(reply)
