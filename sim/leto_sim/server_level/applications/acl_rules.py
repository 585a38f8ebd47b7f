"""A simulated Redis client that sends random commands, to check that its user's ACL rules hold. The
user may do anything with `bob:*`, may read `open:*`, and may access nothing else, however a command
is wrapped. Calling the client returns its next pipeline of requests.

Most attempts are made after the fault phase, at every node.
"""

from collections.abc import Iterator, Sequence
from functools import partial
from random import Random
from typing import Final

import attrs

from leto.kv import KeyValueMachine
from leto.resp import OK, RESP2, RESP3, ErrorReply, Reply, Request, encode_reply
from leto_sim.server_level.applications.command_fuzzer import (
    BURST_SIZE,
    COMMANDS_BY_NAME,
    CommandFuzzer,
    is_allowed_in,
)
from leto_sim.server_level.applications.world import World
from leto_sim.server_level.cluster import ServerCluster
from leto_sim.server_level.key_comparison import format_key
from leto_sim.server_level.redis_client import ClientRequest
from leto_sim.walks.kv.grammar import LIBRARY, CommandSyntax
from leto_sim.world.result import PropertyViolated

USERS_REPLICATED: Final = "every node knows the users"
ACL_ENFORCED: Final = "a client with rules neither reads nor changes another's keys"

_SECRET_VALUE: Final = b"nobody-reads-this"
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
    """Yield each `;`-separated command in `text` once for each protected key prefix."""
    for prefix in _PREFIXES:
        value = _SECRET_VALUE if prefix == b"secret:" else b"for-all"
        for request in text.split(b";"):
            name, key, *args = request.split()
            yield name, prefix + key, *[value if arg == b"VALUE" else arg for arg in args]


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
_TRICKY_COMMAND_PROBABILITY: Final = 0.4  # how often to choose a command from `_tricky_syntaxes`
_VARIABLE_ACCESS_COMMANDS: Final = frozenset(
    {"bitfield", "set"}
)  # their arguments decide whether they read or write the key
# RESET and AUTH would switch to a user who may do everything; the others need a RESET afterwards.
_EXCLUDED_COMMANDS: Final = frozenset(
    {"reset", "auth", "monitor", "subscribe", "psubscribe", "ssubscribe"}
)


class RestrictedUserFuzzer(CommandFuzzer):
    """A command fuzzer that creates the restricted user `bob` and then logs in as that user."""

    _envelope_share = 0.4
    _prefixes = (b"bob:", *_PREFIXES)
    _verifies_scripts = False

    def __init__(self, cluster: ServerCluster, rng: Random, *, burst_size: int = 0) -> None:
        """Create the fuzzer. With `burst_size`, skip the setup; the user must exist.

        The setup creates the user and the protected keys. A nonzero `burst_size` makes a
        short-lived client, which sends that many batches of pipelines. `_tricky_syntaxes` has the
        commands whose keys or access modes depend on their arguments.
        """
        super().__init__(cluster, rng, burst_size=burst_size)
        self._tricky_syntaxes = [
            syntax
            for syntax in self._syntaxes
            if "movablekeys" in COMMANDS_BY_NAME[syntax.name].flags
            or syntax.name in _VARIABLE_ACCESS_COMMANDS
        ]
        self._pending_setup = (
            [] if burst_size else list(_SETUP_PIPELINES)
        )  # setup pipelines that are not acknowledged yet
        self._is_authenticated = False  # on the current connection
        self.auth_reply: Reply = None  # the last reply to AUTH
        self._clients_by_node: dict[
            str, RestrictedUserFuzzer
        ] = {}  # one client per node, for the final checks

    def is_set_up(self) -> bool:
        """Return whether the user and the protected keys have been created."""
        return not self._pending_setup

    def connected(self, address: str) -> None:
        """Note a new connection, on which the client has not logged in yet."""
        super().connected(address)
        self._is_authenticated = False

    def __call__(self) -> Sequence[ClientRequest]:
        """Return the next setup pipeline, a login, or random commands checked for leaks."""
        if self._pending_setup:
            return self._next_setup_pipeline()
        if not self._is_authenticated:
            session = ClientRequest((b"SESSION", b"REGISTER"), self._on_session_registered)
            return ClientRequest((b"AUTH", _USERNAME, b"pw"), self._on_auth_reply), session
        return [
            attrs.evolve(request, on_reply=partial(_check_no_secret_leaked, request))
            for request in super().__call__()
        ]

    def _allows(self, syntax: CommandSyntax) -> bool:
        """Return whether this client may send the command; it must stay logged in as `bob`."""
        return super()._allows(syntax) and syntax.name not in _EXCLUDED_COMMANDS

    def _draw_syntax(self, context: str) -> CommandSyntax:
        """Choose a command, biased towards those whose keys or access modes are hard to find."""
        if self._rng.random() < _TRICKY_COMMAND_PROBABILITY:
            syntax = self._rng.choice(self._tricky_syntaxes)
            if is_allowed_in(syntax, context):
                return syntax
        return super()._draw_syntax(context)

    def _next_setup_pipeline(self) -> Sequence[ClientRequest]:
        """Return the next setup pipeline. Send one at a time, since a busy node may reject more."""

        def on_reply(reply: Reply) -> None:
            """Mark this setup pipeline as done, unless its last request has failed."""
            if not isinstance(reply, ErrorReply) and self._pending_setup[:1] == [requests]:
                del self._pending_setup[0]

        *leading_requests, last_request = requests = self._pending_setup[0]
        return *map(ClientRequest, leading_requests), ClientRequest(last_request, on_reply)

    def _on_auth_reply(self, reply: Reply) -> None:
        """Record the reply to AUTH, and whether the login has succeeded."""
        self.auth_reply = reply
        self._is_authenticated = reply == OK

    def connect_to_each_node(self, world: World) -> None:
        """Start a client of the restricted user at each node; `check` examines them later."""
        for node_name in world.node_names:
            self._clients_by_node[node_name] = RestrictedUserFuzzer(
                self._cluster, self._rng, burst_size=BURST_SIZE
            )
            world.start_client(f"bob-{node_name}", node_name, self._clients_by_node[node_name])

    def check(self, world: World) -> None:
        """Check that every node accepted the user, and that no protected key was changed.

        The expected values come from applying the setup's writes to a fresh state machine at time
        0.
        """
        for node_name, client in self._clients_by_node.items():
            if client.auth_reply != OK:
                message = f"{node_name} answers {client.auth_reply!r}"
                raise PropertyViolated(USERS_REPLICATED, message, node=node_name)
        reference_store = KeyValueMachine()
        for request in _PROTECTED_WRITES:
            reference_store.apply(request, 0)
        for read_request in _PROTECTED_READS:
            actual, expected = (
                world.execute(read_request),
                encode_reply(reference_store.read(read_request, 0), RESP2),
            )
            if encode_reply(actual, RESP2) != expected:
                message = (
                    f"{format_key(read_request[1])}, which bob may not write, held {expected!r}"
                )
                message += f", and is {actual!r} in the end"
                raise PropertyViolated(ACL_ENFORCED, message)


def _check_no_secret_leaked(request: ClientRequest, reply: Reply) -> None:
    """Check that the reply does not contain the secret, then pass it to the request's handler."""
    if _SECRET_VALUE in encode_reply(reply, RESP3):
        message = f"{b' '.join(request.arguments)!r} is answered {reply!r}"
        raise PropertyViolated(ACL_ENFORCED, message)
    request.on_reply(reply)
