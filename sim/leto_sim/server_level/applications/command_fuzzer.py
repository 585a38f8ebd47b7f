"""A client that sends any command, alone, in transactions and in scripts, to whichever node.

It judges no reply. Nodes are compared: what each holds, and what each answers to each entry.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from random import Random
from typing import Final

from leto.kv import COMMANDS, Command, Kind
from leto.resp import ErrorReply, Reply, Request
from leto_sim.server_level.applications.grammar import (
    CommandSyntax,
    RequestGenerator,
    load_syntaxes,
)
from leto_sim.server_level.cluster import ServerCluster
from leto_sim.server_level.redis_client import ClientRequest, RequestSource, request_outcome_of
from leto_sim.server_level.reply_checker import RequestOutcome

ALONE: Final = ""
IN_MULTI: Final = " in MULTI"
IN_A_SCRIPT: Final = " in a script"
_SCRIPT_CALLS: Final[Sequence[Request]] = (
    (b"EVAL", b"return redis.call(unpack(ARGV))", b"0"),
    (b"FCALL", b"call", b"0"),  # of the grammar's library, once it is loaded
)
_CALL_WITH_TOKEN_SCRIPT: Final = (
    b"redis.call('SELECT', '0') return {ARGV[1], redis.pcall(unpack(ARGV, 2))}"
)
_NONDETERMINISTIC: Final = frozenset(
    ["spop", "srandmember", "hrandfield", "zrandmember", "randomkey", "eval", "fcall"]
)
_HALF: Final = 0.5
_CONTEXT_CHOICES: Final = (ALONE, ALONE, ALONE, IN_MULTI, IN_MULTI, IN_A_SCRIPT, IN_A_SCRIPT)
_TRANSACTION: Final = frozenset({"multi", "exec", "discard"})
_QUEUED_MAX: Final = 3
BURST_SIZE: Final = 10  # pipelines, and as many times, when all is calm
# What only nodes put in front of a command: a client that knows it gets nothing by it.
_ENVELOPES: Final = (
    (b"FORWARDED", b"1.2.3"),
    (b"FORWARDED", b"1.2.3"),
    (b"DATABASE", b"0"),
    (b"AS", b"default"),
    (b"LEAN", b"x"),
)
_DISCARD_PROBABILITY: Final = 0.1
_ALSO_ALLOWED_IN_SCRIPTS: Final = frozenset({"ping", "echo", "select", "time"})
_SUBSCRIBING_COMMANDS: Final = frozenset({"subscribe", "psubscribe", "ssubscribe", "monitor"})
_DISCONNECTING_SETTINGS: Final = frozenset(
    b"requirepass maxclients timeout maxmemory-clients".split()
)
COMMANDS_BY_NAME: Final[Mapping[str, Command]] = {command.name: command for command in COMMANDS}
_AT_THE_LEADER: Final = " at the leader"
_AT_A_FOLLOWER: Final = " at a follower"


def is_allowed_in(form: CommandSyntax, way: str) -> bool:
    """Whether clients can have a command done in that way."""
    command = COMMANDS_BY_NAME[form.name]
    if way == IN_MULTI:
        is_of_connection = command.group == "pubsub" and command.kind is Kind.CONNECTION
        outside = {*_TRANSACTION, "watch", "unwatch", "reset", "quit", "pubsub"}
        return "no_multi" not in command.flags and not is_of_connection and form.name not in outside
    is_for_scripts = command.runs_in_machine and "noscript" not in command.flags
    return way == ALONE or is_for_scripts or form.name in _ALSO_ALLOWED_IN_SCRIPTS


def command_variants() -> Sequence[str]:
    """Each command, how it can come, and where: a campaign that leaves one out proves little."""
    names = dict.fromkeys(
        f"{form.name}{way}{where}"
        for form in load_syntaxes()
        for way in (ALONE, IN_MULTI, IN_A_SCRIPT)
        if is_allowed_in(form, way)
        for where in (_AT_THE_LEADER, _AT_A_FOLLOWER)
    )
    return list(names)


class CommandFuzzer(RequestSource):
    """A client of all commands; with `is_admin`, an operator.

    With `at_once`, the client sends that many pipelines together, that many times, and stops.
    """

    _envelope_share = 0.1  # the share of requests with nodes' own words in front
    _prefixes: Sequence[bytes] = (b"",)  # of the keys that it uses
    _verifies_scripts = True

    def __init__(
        self, cluster: ServerCluster, rng: Random, *, is_admin: bool = False, burst_size: int = 0
    ) -> None:
        super().__init__()
        self._cluster = cluster
        self._burst_size = self._bursts_left = burst_size
        self._rng = rng
        self._generator = RequestGenerator(rng, cluster.latest_time_ms, self._prefixes)
        self.is_admin = is_admin
        self._syntaxes = [form for form in load_syntaxes() if self._allows(form)]
        self._address = ""
        self._session_sequence = 0  # numbers of commands in its session

    def connected(self, address: str) -> None:
        self._address = address

    def _allows(self, form: CommandSyntax) -> bool:
        is_alone = self._cluster.scenario.workload.is_alone  # no other client has data here
        return form.is_admin == self.is_admin and (is_alone or not form.disturbs_others)

    def __call__(self) -> Sequence[ClientRequest]:
        self._bursts_left -= 1
        self.is_over = not self._bursts_left
        questions: list[ClientRequest] = []
        for _ in range(max(1, self._burst_size)):
            questions += self._draw_pipeline(
                ALONE if self.is_admin else self._rng.choice(_CONTEXT_CHOICES)
            )
            if questions[-1].is_last:
                break
        return questions

    def _draw_pipeline(self, way: str) -> Iterator[ClientRequest]:
        rng = self._rng
        if way == ALONE:
            form = self._draw_syntax(ALONE)
            yield self._with_reply_handler(form, self._draw_request(form), ALONE)
            if form.name in _SUBSCRIBING_COMMANDS:
                yield ClientRequest((b"RESET",), self._counting_handler("reset", ALONE))
        elif way == IN_A_SCRIPT:
            form = self._draw_syntax(way)
            yield self._wrap_in_script(form, self._draw_request(form))
        else:
            queued = [self._draw_syntax(way) for _ in range(rng.randint(1, _QUEUED_MAX))]
            yield ClientRequest((b"MULTI",), self._counting_handler("multi", ALONE))
            yield from [ClientRequest(self._draw_request(form)) for form in queued]
            if rng.random() < _DISCARD_PROBABILITY:
                yield ClientRequest((b"DISCARD",), self._counting_handler("discard", ALONE))
            else:
                yield ClientRequest((b"EXEC",), lambda reply: self._on_exec_reply(queued, reply))

    def _wrap_in_script(self, form: CommandSyntax, request: Request) -> ClientRequest:
        promises, rng = self._cluster.reply_checker, self._rng
        if not self._verifies_scripts or form.name in _NONDETERMINISTIC or rng.random() < _HALF:
            return self._with_reply_handler(
                form, (*rng.choice(_SCRIPT_CALLS), *request), IN_A_SCRIPT
            )
        token, script = promises.register_script(_CALL_WITH_TOKEN_SCRIPT, request)
        question = self._with_reply_handler(form, script, IN_A_SCRIPT)

        def heard(reply: Reply) -> None:
            # One that was answered has been done as a read, perhaps, which no log holds.
            is_refused = request_outcome_of(reply) is RequestOutcome.REJECTED
            promises.on_outcome(
                token, RequestOutcome.REJECTED if is_refused else RequestOutcome.UNKNOWN
            )
            question.on_reply(reply)

        return ClientRequest(script, heard)

    def _draw_request(self, form: CommandSyntax) -> Request:
        request, rng = self._generator.draw_request(form), self._rng
        while COMMANDS_BY_NAME[form.name].runs_in_machine and rng.random() < self._envelope_share:
            self._session_sequence += 1
            place = (self._generator.learned["session"], b"%d" % self._session_sequence, b"1")
            performing = (b"SESSION", b"PERFORM", *place)
            request = (*rng.choice((*_ENVELOPES, performing, performing)), *request)
        return request

    def _draw_syntax(self, way: str) -> CommandSyntax:
        while True:
            form = self._rng.choice(self._syntaxes)
            if is_allowed_in(form, way) and form.name not in _TRANSACTION:
                return form

    def _with_reply_handler(self, form: CommandSyntax, request: Request, way: str) -> ClientRequest:
        def heard(reply: Reply) -> None:
            if form.is_always_rejected == isinstance(reply, ErrorReply):
                self._record_coverage(form.name, way)
            if form.name == "session" and b"REGISTER" in request:
                self._on_session_registered(reply)
            elif form.name == "dump" and isinstance(reply, bytes):
                self._generator.learned["dump"] = reply
            elif self.is_admin and isinstance(reply, tuple):  # to CONFIG GET
                names = [name for name in reply[::2] if isinstance(name, bytes)]
                usable = [name for name in names if name not in _DISCONNECTING_SETTINGS]
                self._generator.parameters = usable or self._generator.parameters

        is_last = form.name == "sync"
        if is_last:
            self._record_coverage(form.name, way)
        return ClientRequest(request, heard, is_last=is_last)

    def _on_session_registered(self, reply: Reply) -> None:
        if isinstance(reply, int):
            self._generator.learned["session"] = b"%d" % reply

    def _on_exec_reply(self, queued: Sequence[CommandSyntax], reply: Reply) -> None:
        if isinstance(reply, tuple):
            self._record_coverage("exec", ALONE)
            for form, one in zip(queued, reply, strict=True):
                if form.is_always_rejected == isinstance(one, ErrorReply):
                    self._record_coverage(form.name, IN_MULTI)

    def _counting_handler(self, name: str, way: str) -> Callable[[Reply], None]:
        return lambda reply: (
            None if isinstance(reply, ErrorReply) else self._record_coverage(name, way)
        )

    def _record_coverage(self, name: str, way: str) -> None:
        where = _AT_THE_LEADER if self._cluster.is_leader_at(self._address) else _AT_A_FOLLOWER
        self._cluster.checker_set.coverage.commands[f"{name}{way}{where}"] += 1
