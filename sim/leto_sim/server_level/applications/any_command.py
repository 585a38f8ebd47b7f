"""A client that sends any command, alone, in transactions and in scripts, to whichever node.

It judges no reply. Nodes are compared: what each holds, and what each answers to each entry.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from random import Random
from typing import Final

from leto.kv import COMMANDS, Command, Kind
from leto.resp import ErrorReply, Reply, Request
from leto_sim.server_level.applications.grammar import Form, Words, forms
from leto_sim.server_level.cluster import ServerCluster
from leto_sim.server_level.promises import Fate
from leto_sim.server_level.redis_client import Asking, Question, fate_of

ALONE: Final = ""
IN_MULTI: Final = " in MULTI"
IN_A_SCRIPT: Final = " in a script"
_CALLS: Final[Sequence[Request]] = (
    (b"EVAL", b"return redis.call(unpack(ARGV))", b"0"),
    (b"FCALL", b"call", b"0"),  # of the grammar's library, once it is loaded
)
_CALL_AND_TELL: Final = b"redis.call('SELECT', '0') return {ARGV[1], redis.pcall(unpack(ARGV, 2))}"
_BY_CHANCE: Final = frozenset(
    ["spop", "srandmember", "hrandfield", "zrandmember", "randomkey", "eval", "fcall"]
)
_HALF: Final = 0.5
_SHARES: Final = (ALONE, ALONE, ALONE, IN_MULTI, IN_MULTI, IN_A_SCRIPT, IN_A_SCRIPT)
_TRANSACTION: Final = frozenset({"multi", "exec", "discard"})
_QUEUED_MAX: Final = 3
AT_ONCE: Final = 10  # pipelines, and as many times, when all is calm
# What only nodes put in front of a command: a client that knows it gets nothing by it.
_ENVELOPES: Final = (
    (b"FORWARDED", b"1.2.3"),
    (b"FORWARDED", b"1.2.3"),
    (b"DATABASE", b"0"),
    (b"AS", b"default"),
    (b"LEAN", b"x"),
)
_DISCARD_CHANCE: Final = 0.1
_ANSWERED_IN_SCRIPTS: Final = frozenset({"ping", "echo", "select", "time"})
_HEARING: Final = frozenset({"subscribe", "psubscribe", "ssubscribe", "monitor"})
_CLOSES_OTHERS: Final = frozenset(b"requirepass maxclients timeout maxmemory-clients".split())
BY_NAME: Final[Mapping[str, Command]] = {command.name: command for command in COMMANDS}
_AT_THE_LEADER: Final = " at the leader"
_AT_A_FOLLOWER: Final = " at a follower"


def can_be(form: Form, way: str) -> bool:
    """Whether clients can have a command done in that way."""
    command = BY_NAME[form.name]
    if way == IN_MULTI:
        is_of_connection = command.group == "pubsub" and command.kind is Kind.CONNECTION
        outside = {*_TRANSACTION, "watch", "unwatch", "reset", "quit", "pubsub"}
        return "no_multi" not in command.flags and not is_of_connection and form.name not in outside
    is_for_scripts = command.is_executed and "noscript" not in command.flags
    return way == ALONE or is_for_scripts or form.name in _ANSWERED_IN_SCRIPTS


def ways() -> Sequence[str]:
    """Each command, how it can come, and where: a campaign that leaves one out proves little."""
    names = dict.fromkeys(
        f"{form.name}{way}{where}"
        for form in forms()
        for way in (ALONE, IN_MULTI, IN_A_SCRIPT)
        if can_be(form, way)
        for where in (_AT_THE_LEADER, _AT_A_FOLLOWER)
    )
    return list(names)


class AnyRequests(Asking):
    """A client of all commands; with `orders`, an operator.

    With `at_once`, the client sends that many pipelines together, that many times, and stops.
    """

    _enveloped = 0.1  # the share of requests with nodes' own words in front
    _prefixes: Sequence[bytes] = (b"",)  # of the keys that it uses
    _has_scripts_run_again = True

    def __init__(
        self, cluster: ServerCluster, rng: Random, *, orders: bool = False, at_once: int = 0
    ) -> None:
        super().__init__()
        self._cluster = cluster
        self._at_once = self._left = at_once
        self._rng = rng
        self._words = Words(rng, cluster.latest_time_ms, self._prefixes)
        self.orders = orders
        self._forms = [form for form in forms() if self._allows(form)]
        self._address = ""
        self._performed = 0  # numbers of commands in its session

    def connected(self, address: str) -> None:
        self._address = address

    def _allows(self, form: Form) -> bool:
        is_alone = self._cluster.scenario.workload.is_alone  # no other client has data here
        return form.is_order == self.orders and (is_alone or not form.disturbs)

    def __call__(self) -> Sequence[Question]:
        self._left -= 1
        self.is_over = not self._left
        questions: list[Question] = []
        for _ in range(max(1, self._at_once)):
            questions += self._pipeline(ALONE if self.orders else self._rng.choice(_SHARES))
            if questions[-1].is_last:
                break
        return questions

    def _pipeline(self, way: str) -> Iterator[Question]:
        rng = self._rng
        if way == ALONE:
            form = self._form(ALONE)
            yield self._asked(form, self._request(form), ALONE)
            if form.name in _HEARING:
                yield Question((b"RESET",), self._heard_of("reset", ALONE))
        elif way == IN_A_SCRIPT:
            form = self._form(way)
            yield self._in_a_script(form, self._request(form))
        else:
            queued = [self._form(way) for _ in range(rng.randint(1, _QUEUED_MAX))]
            yield Question((b"MULTI",), self._heard_of("multi", ALONE))
            yield from [Question(self._request(form)) for form in queued]
            if rng.random() < _DISCARD_CHANCE:
                yield Question((b"DISCARD",), self._heard_of("discard", ALONE))
            else:
                yield Question((b"EXEC",), lambda reply: self._heard_all(queued, reply))

    def _in_a_script(self, form: Form, request: Request) -> Question:
        promises, rng = self._cluster.promises, self._rng
        if not self._has_scripts_run_again or form.name in _BY_CHANCE or rng.random() < _HALF:
            return self._asked(form, (*rng.choice(_CALLS), *request), IN_A_SCRIPT)
        token, script = promises.script(_CALL_AND_TELL, request)
        question = self._asked(form, script, IN_A_SCRIPT)

        def heard(reply: Reply) -> None:
            # One that was answered has been done as a read, perhaps, which no log holds.
            is_refused = fate_of(reply) is Fate.REFUSED
            promises.told(token, Fate.REFUSED if is_refused else Fate.UNKNOWN)
            question.heard(reply)

        return Question(script, heard)

    def _request(self, form: Form) -> Request:
        request, rng = self._words.request(form), self._rng
        while BY_NAME[form.name].is_executed and rng.random() < self._enveloped:
            self._performed += 1
            place = (self._words.known["session"], b"%d" % self._performed, b"1")
            performing = (b"SESSION", b"PERFORM", *place)
            request = (*rng.choice((*_ENVELOPES, performing, performing)), *request)
        return request

    def _form(self, way: str) -> Form:
        while True:
            form = self._rng.choice(self._forms)
            if can_be(form, way) and form.name not in _TRANSACTION:
                return form

    def _asked(self, form: Form, request: Request, way: str) -> Question:
        def heard(reply: Reply) -> None:
            if form.is_refused == isinstance(reply, ErrorReply):
                self._count(form.name, way)
            if form.name == "session" and b"REGISTER" in request:
                self._registered(reply)
            elif form.name == "dump" and isinstance(reply, bytes):
                self._words.known["dump"] = reply
            elif self.orders and isinstance(reply, tuple):  # to CONFIG GET
                names = [name for name in reply[::2] if isinstance(name, bytes)]
                usable = [name for name in names if name not in _CLOSES_OTHERS]
                self._words.parameters = usable or self._words.parameters

        is_last = form.name == "sync"
        if is_last:
            self._count(form.name, way)
        return Question(request, heard, is_last=is_last)

    def _registered(self, reply: Reply) -> None:
        if isinstance(reply, int):
            self._words.known["session"] = b"%d" % reply

    def _heard_all(self, queued: Sequence[Form], reply: Reply) -> None:
        if isinstance(reply, tuple):
            self._count("exec", ALONE)
            for form, one in zip(queued, reply, strict=True):
                if form.is_refused == isinstance(one, ErrorReply):
                    self._count(form.name, IN_MULTI)

    def _heard_of(self, name: str, way: str) -> Callable[[Reply], None]:
        return lambda reply: None if isinstance(reply, ErrorReply) else self._count(name, way)

    def _count(self, name: str, way: str) -> None:
        where = _AT_THE_LEADER if self._cluster.leads(self._address) else _AT_A_FOLLOWER
        self._cluster.panel.situations.commands[f"{name}{way}{where}"] += 1
