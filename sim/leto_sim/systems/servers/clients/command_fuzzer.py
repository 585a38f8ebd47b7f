"""A simulated Redis client that sends random commands to any node.

Each is sent in a context: alone, in a transaction or in a script. Calling the client returns its
next pipeline of requests.

It does not check the replies. Bugs are found by comparing the nodes' data and their replies to each
log entry.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from random import Random
from typing import Final

from leto.kv import COMMANDS, Command, Kind
from leto.resp import ErrorReply, Reply, Request
from leto_sim.systems.servers.checks.reply_checker import RequestOutcome
from leto_sim.systems.servers.clients.redis_client import (
    ClientRequest,
    RequestSource,
    request_outcome_of,
)
from leto_sim.systems.servers.cluster import ServerCluster
from leto_sim.workloads.redis_grammar import (
    CommandSyntax,
    RequestGenerator,
    load_syntaxes,
)

_ALONE: Final = ""
_IN_MULTI: Final = " in MULTI"
_IN_A_SCRIPT: Final = " in a script"
_SCRIPT_CALLS: Final[Sequence[Request]] = (
    (b"EVAL", b"return redis.call(unpack(ARGV))", b"0"),
    (b"FCALL", b"call", b"0"),  # a function of `redis_grammar.LIBRARY`, once that is loaded
)
_CALL_WITH_TOKEN_SCRIPT: Final = (
    b"redis.call('SELECT', '0') return {ARGV[1], redis.pcall(unpack(ARGV, 2))}"
)
_NONDETERMINISTIC: Final = frozenset(
    ["spop", "srandmember", "hrandfield", "zrandmember", "randomkey", "eval", "fcall"]
) | {"time", "publish", "spublish"}  # these use the clock or the subscribers of the leader
_HALF: Final = 0.5
_CONTEXT_CHOICES: Final = (_ALONE, _ALONE, _ALONE, _IN_MULTI, _IN_MULTI, _IN_A_SCRIPT, _IN_A_SCRIPT)
_TRANSACTION: Final = frozenset({"multi", "exec", "discard"})
_QUEUED_MAX: Final = 3
BURST_SIZE: Final = 10  # pipelines per burst, and bursts per client, in the final checks
# Internal prefixes that only nodes may add to a command. A client must gain nothing by sending
# them.
_ENVELOPES: Final = (
    (b"FORWARDED", b"1.2.3"),
    (b"FORWARDED", b"1.2.3"),
    (b"DATABASE", b"0"),
    (b"AS", b"default"),
    (b"LEAN", b"x"),
)
_ENVELOPE_SHARE: Final = 0.1  # probability of adding such a prefix to a request
_DISCARD_PROBABILITY: Final = 0.1
_ALSO_ALLOWED_IN_SCRIPTS: Final = frozenset({"ping", "echo", "select", "time"})
_SUBSCRIBING_COMMANDS: Final = frozenset({"subscribe", "psubscribe", "ssubscribe", "monitor"})
_DISCONNECTING_SETTINGS: Final = frozenset(
    b"requirepass maxclients timeout maxmemory-clients".split()
)
_COMMANDS_BY_NAME: Final[Mapping[str, Command]] = {command.name: command for command in COMMANDS}
_AT_THE_LEADER: Final = " at the leader"
_AT_A_FOLLOWER: Final = " at a follower"


def _is_allowed_in(syntax: CommandSyntax, context: str) -> bool:
    """Return whether a client can run the command in `context`: alone, in MULTI or in a script."""
    command = _COMMANDS_BY_NAME[syntax.name]
    if context == _IN_MULTI:
        changes_connection = command.group == "pubsub" and command.kind is Kind.CONNECTION
        not_queued = {*_TRANSACTION, "watch", "unwatch", "reset", "quit", "pubsub"}
        return (
            "no_multi" not in command.flags
            and not changes_connection
            and syntax.name not in not_queued
        )
    is_scriptable = command.runs_in_machine and "noscript" not in command.flags
    return context == _ALONE or is_scriptable or syntax.name in _ALSO_ALLOWED_IN_SCRIPTS


def command_variants() -> Sequence[str]:
    """Return every combination of command, context and node role that a campaign should cover."""
    names = dict.fromkeys(
        f"{syntax.name}{context}{role}"
        for syntax in load_syntaxes()
        for context in (_ALONE, _IN_MULTI, _IN_A_SCRIPT)
        if _is_allowed_in(syntax, context)
        for role in (_AT_THE_LEADER, _AT_A_FOLLOWER)
    )
    return list(names)


class CommandFuzzer(RequestSource):
    """A client that sends random commands, or random administrative ones with `is_admin`.

    With `burst_size`, it sends that many bursts of that many pipelines each, and then stops.
    """

    def __init__(
        self, cluster: ServerCluster, rng: Random, *, is_admin: bool = False, burst_size: int = 0
    ) -> None:
        """Create a fuzzer for the commands of the grammar that this client may send.

        `_generator` draws their arguments. `_address` is that of the connected node.
        """
        super().__init__()
        self._cluster = cluster
        self._burst_size = self._bursts_left = burst_size
        self._rng = rng
        self._generator = RequestGenerator(rng, cluster.latest_time_ms, (b"",))
        self.is_admin = is_admin
        self._syntaxes = [syntax for syntax in load_syntaxes() if self._allows(syntax)]
        self._address = ""
        self._session_sequence = 0  # the last sequence number used in its session

    def connected(self, address: str) -> None:
        """Note the address of the node to which the client has connected."""
        self._address = address

    def _allows(self, syntax: CommandSyntax) -> bool:
        """Return whether this client may send the command."""
        is_alone = self._cluster.scenario.workload.is_alone  # no other client has data to disturb
        return syntax.is_admin == self.is_admin and (is_alone or not syntax.disturbs_others)

    def __call__(self) -> Sequence[ClientRequest]:
        """Return the next random pipeline, or `burst_size` of them, and end after the last burst.

        Without `burst_size`, `_bursts_left` becomes negative, so the client never ends by itself. A
        request with `is_last` closes the connection, so nothing may follow it.
        """
        self._bursts_left -= 1
        self.is_over = not self._bursts_left
        requests: list[ClientRequest] = []
        for _ in range(max(1, self._burst_size)):
            requests += self._draw_pipeline(
                _ALONE if self.is_admin else self._rng.choice(_CONTEXT_CHOICES)
            )
            if requests[-1].is_last:
                break
        return requests

    def _draw_pipeline(self, context: str) -> Iterator[ClientRequest]:
        """Yield the requests for one random command or script call, or for a random transaction."""
        rng = self._rng
        if context == _ALONE:
            syntax = self._draw_syntax(_ALONE)
            yield self._with_reply_handler(syntax, self._draw_request(syntax), _ALONE)
            if syntax.name in _SUBSCRIBING_COMMANDS:
                yield ClientRequest((b"RESET",), self._counting_handler("reset", _ALONE))
        elif context == _IN_A_SCRIPT:
            syntax = self._draw_syntax(context)
            yield self._wrap_in_script(syntax, self._draw_request(syntax))
        else:
            queued = [self._draw_syntax(context) for _ in range(rng.randint(1, _QUEUED_MAX))]
            yield ClientRequest((b"MULTI",), self._counting_handler("multi", _ALONE))
            yield from [ClientRequest(self._draw_request(syntax)) for syntax in queued]
            if rng.random() < _DISCARD_PROBABILITY:
                yield ClientRequest((b"DISCARD",), self._counting_handler("discard", _ALONE))
            else:
                yield ClientRequest((b"EXEC",), lambda reply: self._on_exec_reply(queued, reply))

    def _wrap_in_script(self, syntax: CommandSyntax, request: Request) -> ClientRequest:
        """Wrap a request in a script call; sometimes register it to have its effects verified.

        A registered script carries a token, by which the reply checker finds it in the log. The
        reference model then reruns it and compares the effects.
        """
        reply_checker, rng = self._cluster.reply_checker, self._rng
        if syntax.name in _NONDETERMINISTIC or rng.random() < _HALF:
            return self._with_reply_handler(
                syntax, (*rng.choice(_SCRIPT_CALLS), *request), _IN_A_SCRIPT
            )
        token, script = reply_checker.register_script(_CALL_WITH_TOKEN_SCRIPT, request)
        request_with_coverage = self._with_reply_handler(syntax, script, _IN_A_SCRIPT)

        def on_reply(reply: Reply) -> None:
            """Report the script's outcome to the reply checker, and record its coverage."""
            # A successful script may have run as a read, which is not logged, so report UNKNOWN.
            is_rejected = request_outcome_of(reply) is RequestOutcome.REJECTED
            reply_checker.on_outcome(
                token, RequestOutcome.REJECTED if is_rejected else RequestOutcome.UNKNOWN
            )
            request_with_coverage.on_reply(reply)

        return ClientRequest(script, on_reply)

    def _draw_request(self, syntax: CommandSyntax) -> Request:
        """Draw a request for the command, sometimes wrapped in one or more prefixes.

        A prefix (envelope) is either one that only nodes may add to a command, or `SESSION PERFORM`
        with the client's session ID and next sequence number.
        """
        request, rng = self._generator.draw_request(syntax), self._rng
        while _COMMANDS_BY_NAME[syntax.name].runs_in_machine and rng.random() < _ENVELOPE_SHARE:
            self._session_sequence += 1
            session_args = (
                self._generator.values_from_replies["session"],
                b"%d" % self._session_sequence,
                b"1",
            )
            session_prefix = (b"SESSION", b"PERFORM", *session_args)
            request = (*rng.choice((*_ENVELOPES, session_prefix, session_prefix)), *request)
        return request

    def _draw_syntax(self, context: str) -> CommandSyntax:
        """Choose a random command allowed in `context`, other than MULTI, EXEC and DISCARD."""
        while True:
            syntax = self._rng.choice(self._syntaxes)
            if _is_allowed_in(syntax, context) and syntax.name not in _TRANSACTION:
                return syntax

    def _with_reply_handler(
        self, syntax: CommandSyntax, request: Request, context: str
    ) -> ClientRequest:
        """Attach a handler that records coverage and remembers reply values for later requests.

        A command counts as covered if it succeeds, or fails when it is expected to
        (`is_always_rejected`). SYNC has no ordinary reply, so it counts at once, and the client
        disconnects after it (`is_last`).
        """

        def on_reply(reply: Reply) -> None:
            """Record coverage, and keep session ids, dumps and setting names for later requests."""
            if syntax.is_always_rejected == isinstance(reply, ErrorReply):
                self._record_coverage(syntax.name, context)
            if syntax.name == "session" and b"REGISTER" in request:
                self._on_session_registered(reply)
            elif syntax.name == "dump" and isinstance(reply, bytes):
                self._generator.values_from_replies["dump"] = reply
            elif self.is_admin and isinstance(reply, tuple):  # the reply to CONFIG GET
                names = [name for name in reply[::2] if isinstance(name, bytes)]
                usable = [name for name in names if name not in _DISCONNECTING_SETTINGS]
                self._generator.parameters = usable or self._generator.parameters

        is_last = syntax.name == "sync"
        if is_last:
            self._record_coverage(syntax.name, context)
        return ClientRequest(request, on_reply, is_last=is_last)

    def _on_session_registered(self, reply: Reply) -> None:
        """Keep the session id from a reply to SESSION REGISTER, for use in later requests."""
        if isinstance(reply, int):
            self._generator.values_from_replies["session"] = b"%d" % reply

    def _on_exec_reply(self, queued: Sequence[CommandSyntax], reply: Reply) -> None:
        """Record coverage for each queued command that had the expected kind of reply."""
        if isinstance(reply, tuple):
            self._record_coverage("exec", _ALONE)
            for syntax, command_reply in zip(queued, reply, strict=True):
                if syntax.is_always_rejected == isinstance(command_reply, ErrorReply):
                    self._record_coverage(syntax.name, _IN_MULTI)

    def _counting_handler(self, command_name: str, context: str) -> Callable[[Reply], None]:
        """Return a reply handler that records coverage of the command if it succeeds."""
        return lambda reply: (
            None if isinstance(reply, ErrorReply) else self._record_coverage(command_name, context)
        )

    def _record_coverage(self, command_name: str, context: str) -> None:
        """Count one execution of the command, by its context and the role of the connected node."""
        role = _AT_THE_LEADER if self._cluster.is_leader_at(self._address) else _AT_A_FOLLOWER
        self._cluster.checker_set.coverage.commands[f"{command_name}{context}{role}"] += 1
