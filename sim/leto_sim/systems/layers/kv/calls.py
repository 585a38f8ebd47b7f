"""Test requests that send Redis commands alone, or in a script, transaction or session.

Each function builds a request for the log, with the check of its reply. The check gives the same
commands to the reference model, one by one.
"""

from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Final

import attrs

from leto.control_commands import control_command
from leto.kv import TRANSACTION, encode_transaction, in_database
from leto.kv.requests.envelope import AS_USER
from leto.kv.requests.transactions import WatchTokens
from leto.resp import ErrorReply, Reply, Request
from leto_sim.systems.layers.kv.commands import ClientCommand
from leto_sim.systems.layers.kv.reference import MATCHES_REFERENCE, KeyValueReference
from leto_sim.systems.layers.kv.restrictions import GUEST, Guest, ScriptAdmission
from leto_sim.world.result import PropertyViolated

# The arguments are commands, each preceded by its database and its length. Integers that Lua can
# represent are passed on as numbers. A deleted user is denied SELECT, and every command after it.
_BODY: Final = b"""
local replies, at = {}, 1
while at <= #ARGV do
    local last = at + 1 + ARGV[at + 1]
    if ARGV[at] ~= '' then redis.pcall('SELECT', ARGV[at]) end
    local command = {unpack(ARGV, at + 2, last)}
    for i, text in ipairs(command) do
        if text:find('^[1-9]%d*$') and tonumber(text) < 2^53 then command[i] = tonumber(text) end
    end
    replies[#replies + 1] = redis.pcall(unpack(command))
    at = last + 1
end
return replies"""
LOAD_LIBRARY: Final = (
    *(b"FUNCTION", b"LOAD", b"REPLACE"),
    b"#!lua name=walk\nredis.register_function('all', function(KEYS, ARGV) %b end)" % _BODY,
)


@attrs.frozen
class MachineCall:
    """A request without its prefixes, and the function that checks its reply.

    `user` is the ACL user who sends a script or a session's command; None is the default user.
    """

    db_index: int
    request: Request
    check: Callable[[Reply], None]
    user: bytes | None = None

    @property
    def logged_request(self) -> Request:
        """The request as it appears in the log, with the prefixes for database and user."""
        sender = () if self.user is None else (AS_USER, self.user)
        return in_database(self.db_index, (*sender, *self.request))


def single_call(model: KeyValueReference, command: ClientCommand) -> MachineCall:
    """Build a call that sends one command by itself.

    Its check executes the command on the reference model, and compares the replies.
    """
    return MachineCall(command.db_index, command.request, partial(model.check, command))


def is_scriptable(command: ClientCommand) -> bool:
    """Return whether a Lua script may call the command."""
    blocks = any(argument.upper() == b"BLOCK" for argument in command.request)
    return not blocks and "noscript" not in command.definition.flags


def script_call(
    model: KeyValueReference,
    commands: Sequence[ClientCommand],
    restrictions: Sequence[Guest | ScriptAdmission],
    *,
    is_function: bool,
    may_fail: bool,
) -> MachineCall:
    """Build a call that runs the commands in one Lua script or function.

    Its check executes each command on the reference model, and compares the replies. It leaves out
    the commands that one of the `restrictions` has rightly rejected. If `may_fail`, the script may
    also be rejected as too large, and must then have no effect.

    With `is_function`, use FCALL instead of EVAL. The script's arguments are, for each command: the
    database to select (empty if unchanged), the number of arguments, and the arguments.
    """
    arguments: list[bytes] = []
    db_index = commands[0].db_index
    for command in commands:
        selection = b"" if command.db_index == db_index else b"%d" % command.db_index
        arguments += (selection, b"%d" % len(command.request), *command.request)
        db_index = command.db_index

    def check(reply: Reply) -> None:
        """Compare each command's reply with the model's, unless the script may fail and has."""
        if not (may_fail and isinstance(reply, ErrorReply)):
            for command, item in zip(commands, _require_array(reply, len(commands)), strict=True):
                # As in Redis, the syntax is checked before the ACL rules and the free memory.
                if command.has_malformed_subcommand or not any(
                    restriction.check_rejection(command, item) for restriction in restrictions
                ):
                    model.check(command, item, is_from_lua=True)

    start = (b"FCALL", b"all") if is_function else (b"EVAL", _BODY)
    user = GUEST if any(isinstance(restriction, Guest) for restriction in restrictions) else None
    return MachineCall(commands[0].db_index, (*start, b"0", *arguments), check, user)


def transaction_call(
    calls: Sequence[MachineCall], watched: WatchTokens | None = None
) -> MachineCall:
    """Combine calls into one transaction, whose check passes each reply to its call's check."""

    def check(reply: Reply) -> None:
        """Pass each element of the transaction's reply to the check of its call."""
        for call, item in zip(calls, _require_array(reply, len(calls)), strict=True):
            call.check(item)

    arguments = encode_transaction(watched or {}, [call.logged_request for call in calls])
    return MachineCall(0, control_command(TRANSACTION, *arguments), check)


def _require_array(reply: Reply, count: int) -> tuple[Reply, ...]:
    """Return the elements of an array reply, or fail the test unless there are `count`."""
    if not isinstance(reply, tuple) or len(reply) != count:
        raise PropertyViolated(MATCHES_REFERENCE, f"{count} commands return {reply!r}")
    return reply


@attrs.define
class ClientSession:
    """A client's session, and the calls whose replies it pretends not to have received."""

    session_id: int
    active_ms: int
    user: bytes | None
    _last_sequence_number: int = 0
    _unacknowledged: dict[int, tuple[MachineCall, Reply]] = attrs.Factory(dict)

    def wrap_call(self, call: MachineCall) -> MachineCall:
        """Return the call wrapped in `SESSION PERFORM`. Its check saves the reply for retries."""
        sequence_number = self._last_sequence_number = self._last_sequence_number + 1

        def check(reply: Reply) -> None:
            """Keep the reply for comparison with later retries, and run the call's own check."""
            self._unacknowledged[sequence_number] = call, reply
            call.check(reply)

        return MachineCall(
            call.db_index, self._build_request(sequence_number, call), check, self.user
        )

    def draw_retry(self, rng: Random) -> MachineCall | None:
        """Build a retry of a random unacknowledged call, or return None if there is none.

        The retry must get the original reply. Half of the time, also acknowledge the oldest call.
        """
        if not self._unacknowledged:
            return None
        sequence_number = rng.choice(list(self._unacknowledged))
        call, original_reply = self._unacknowledged[sequence_number]
        request = self._build_request(sequence_number, call)
        if rng.randrange(2):
            del self._unacknowledged[min(self._unacknowledged)]

        def check(reply: Reply) -> None:
            """Fail the test unless the retry gets the original reply."""
            if reply != original_reply:
                explanation = (
                    f"a retry of {request!r:.200} returns {reply!r}, not {original_reply!r}"
                )
                raise PropertyViolated(MATCHES_REFERENCE, explanation)

        return MachineCall(call.db_index, request, check, self.user)

    def _build_request(self, sequence_number: int, call: MachineCall) -> Request:
        """Wrap a call in `SESSION PERFORM`.

        The header is the session's id, the call's sequence number, and the oldest sequence number
        whose reply the client has not acknowledged.
        """
        header = self.session_id, sequence_number, min([sequence_number, *self._unacknowledged])
        return (b"SESSION", b"PERFORM", *(b"%d" % part for part in header), *call.request)
