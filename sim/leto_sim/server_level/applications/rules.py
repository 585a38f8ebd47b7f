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
from leto_sim.server_level.applications.any_command import AT_ONCE, BY_NAME, AnyRequests, can_be
from leto_sim.server_level.applications.grammar import LIBRARY, Form
from leto_sim.server_level.applications.workers import World
from leto_sim.server_level.cluster import ServerCluster
from leto_sim.server_level.key_comparison import key_named
from leto_sim.server_level.redis_client import Question

KNOWN_EVERYWHERE: Final = "every node knows the users"
RULES_HOLD: Final = "a client with rules neither reads nor changes another's keys"

_SECRET: Final = b"nobody-reads-this"
_NAME: Final = b"bob"
_USER: Final = (
    b"ACL SETUSER bob reset on >pw ~bob:* %R~open:* &* +@all -@dangerous +sort +sort_ro +restore"
)
_PREFIXES: Final = (b"secret:", b"open:")
_WRITES: Final = b"""SET string1 VALUE; SET number1 42; HSET hash1 f VALUE; RPUSH list1 VALUE a b;
SADD set1 VALUE; ZADD scores1 1 VALUE; XADD stream1 1-1 f VALUE"""
_READS: Final = b"""GET string1; GET number1; HGETALL hash1; LRANGE list1 0 -1; SMEMBERS set1;
ZRANGE scores1 0 -1 WITHSCORES; XRANGE stream1 - +"""


def _others(text: bytes) -> Iterator[Request]:
    """The same about others' keys of each kind."""
    for prefix in _PREFIXES:
        value = _SECRET if prefix == b"secret:" else b"for-all"
        for request in text.split(b";"):
            name, key, *words = request.split()
            yield name, prefix + key, *[value if word == b"VALUE" else word for word in words]


_OTHERS: Final = tuple(_others(_WRITES))
_LOOKS: Final = tuple(_others(_READS))
_FOUNDING: Final[Sequence[Sequence[Request]]] = (
    [tuple(_USER.split())],
    [(b"FUNCTION", b"LOAD", b"REPLACE", LIBRARY)],
    [(b"MULTI",), (b"DEL", *[request[1] for request in _OTHERS]), *_OTHERS, (b"EXEC",)],
)
_HARD: Final = 0.4  # the share of commands with keys anywhere, and of those
_DEPENDING: Final = frozenset({"bitfield", "set"})  # whose words say what they do to a key
# With RESET it would be another user, who may do everything; the others need it.
_LEFT_OUT: Final = frozenset({"reset", "auth", "monitor", "subscribe", "psubscribe", "ssubscribe"})


class RuledRequests(AnyRequests):
    _enveloped = 0.4
    _prefixes = (b"bob:", *_PREFIXES)
    _has_scripts_run_again = False

    def __init__(self, cluster: ServerCluster, rng: Random, *, at_once: int = 0) -> None:
        super().__init__(cluster, rng, at_once=at_once)
        self._hard = [
            form
            for form in self._forms
            if "movablekeys" in BY_NAME[form.name].flags or form.name in _DEPENDING
        ]
        self._founding = [] if at_once else list(_FOUNDING)  # what is still to be written
        self._is_known = False  # on this connection
        self.answer: Reply = None  # to AUTH
        self._visitors: dict[str, RuledRequests] = {}  # the same at each node, in the end

    def is_founded(self) -> bool:
        return not self._founding

    def connected(self, address: str) -> None:
        super().connected(address)
        self._is_known = False

    def __call__(self) -> Sequence[Question]:
        if self._founding:
            return self._found()
        if not self._is_known:
            session = Question((b"SESSION", b"REGISTER"), self._registered)
            return Question((b"AUTH", _NAME, b"pw"), self._authenticated), session
        return [attrs.evolve(one, heard=partial(_hear, one)) for one in super().__call__()]

    def _allows(self, form: Form) -> bool:
        return super()._allows(form) and form.name not in _LEFT_OUT

    def _form(self, way: str) -> Form:
        """Rules are hard to keep where keys may stand anywhere."""
        if self._rng.random() < _HARD:
            form = self._rng.choice(self._hard)
            if can_be(form, way):
                return form
        return super()._form(way)

    def _found(self) -> Sequence[Question]:
        """One write at a time: a node with little room refuses a second one."""

        def heard(reply: Reply) -> None:
            if not isinstance(reply, ErrorReply) and self._founding[:1] == [requests]:
                del self._founding[0]

        *first, last = requests = self._founding[0]
        return *map(Question, first), Question(last, heard)

    def _authenticated(self, reply: Reply) -> None:
        self.answer = reply
        self._is_known = reply == OK

    def come_back(self, world: World) -> None:
        """Its user comes to each node, which has some time to answer until all is judged."""
        for name in world.names:
            self._visitors[name] = RuledRequests(self._cluster, self._rng, at_once=AT_ONCE)
            world.employ(f"bob-{name}", name, self._visitors[name])

    def judge(self, world: World) -> None:
        for name, visitor in self._visitors.items():
            if visitor.answer != OK:
                what = f"{name} answers {visitor.answer!r}"
                raise PropertyViolated(KNOWN_EVERYWHERE, what, node=name)
        machine = KeyValueMachine()
        for request in _OTHERS:
            machine.apply(request, 0)
        for look in _LOOKS:
            held, right = world.answer_to(look), encode_reply(machine.read(look, 0), RESP2)
            if encode_reply(held, RESP2) != right:
                what = f"{key_named(look[1])}, which bob may not write, held {right!r}"
                what += f", and is {held!r} in the end"
                raise PropertyViolated(RULES_HOLD, what)


def _hear(question: Question, reply: Reply) -> None:
    if _SECRET in encode_reply(reply, RESP3):
        what = f"{b' '.join(question.arguments)!r} is answered {reply!r}"
        raise PropertyViolated(RULES_HOLD, what)
    question.heard(reply)
