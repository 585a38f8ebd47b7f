"""What scripts have done: they run once, at the leader, and the log holds the outcome.

What a script does may hang on the processor, the C library, the locale and the free memory of the node
that runs it, so no two nodes may. The leader runs the scripts of an entry before it proposes the entry,
on a fork of its machine that is thrown away, at the entry's stamp. In place of a script the log gets
its reply and the plain commands that change what it has changed:

    DATABASE 0 OUTCOME has-read reply writes [session number waiting-from [user]]

`has-read` is 1 if it has read keys (clients that track them want to know), `reply` is in RESP3, `writes` are
requests as the log has them by themselves. The three numbers are those of SESSION PERFORM, if a
session has sent the script: it is done again only if the session has not had it done. From command
level 6 on, `user` names the sender of that command, unless it is the default user.

Responsible for what an entry holds instead of its scripts. The fork is the machine's own
(`KeyValueMachine.fork`), as is doing an outcome.

Invariants:
    1. A node that applies the requests that `rewrite_requests` returns, in order, to the machine that was forked, at
       the same stamp, gives it the state that the fork has.
    2. No request that it returns has a script in it.
    3. A script that exceeds a limit, or is rejected because memory or a disk is full, changes no key.
       A session does not remember such a rejection, so the client can repeat the script.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from leto.control_commands import DATABASE, SESSION_OWNERS_LEVEL, control_command
from leto.kv import errors
from leto.kv.commands.table import command_for
from leto.kv.lua import TOO_MANY_COLLISIONS
from leto.kv.lua.sandbox import STEPS_AT_ONCE
from leto.kv.requests.classify import runs_script
from leto.kv.requests.envelope import (
    CHANGE_USERS,
    DENY_GROWTH,
    FORWARDED,
    OUTCOME,
    unwrap_envelope,
    user_in,
)
from leto.kv.requests.sessions import parse_session_position
from leto.kv.requests.transactions import TRANSACTION, decode_requests
from leto.kv.sharding.slots import slot_of_request, slot_of_transaction
from leto.kv.storage.admission import Admission
from leto.kv.storage.databases import ENTRY_FULL_REASON, SCRIPTS_DB, request_size_bytes
from leto.resp import RESP3, ErrorReply, Reply, Request, encode_reply, encode_requests
from leto.steps import Incremental, Steps

if TYPE_CHECKING:
    from collections.abc import Iterable

    from leto.kv.machine import KeyValueMachine

_OUTCOME_PREFIX: Final = control_command(OUTCOME)
_IN_SCRIPT_CACHE: Final = (DATABASE, b"%d" % SCRIPTS_DB)

SCRIPT_EFFECTS_LEVEL: Final = 3
"""The command level of the nodes that know outcomes; before, each node runs the scripts of the log."""


def has_script(request: Request) -> bool:
    """Whether a request, as the log has it, is a script or has one in it."""
    command = unwrap_envelope(request)
    if command[0] == TRANSACTION:
        return any(map(has_script, decode_requests(command[2])))
    return runs_script(command)


class ScriptEffects:
    """Decides what the scripts of one entry do.

    Args:
        machine: of the leader, which has applied its whole log and changes no more until the entry
            is proposed.
        stamp_ms: the entry's.
        bytes_max: what scripts may add to the entry.
    """

    def __init__(self, machine: KeyValueMachine, stamp_ms: int, bytes_max: int) -> None:
        self._machine = machine
        self._stamp_ms = stamp_ms
        self._bytes_left = bytes_max
        self._steps = 0  # of scripts, since others had their turn
        self._fork = machine.fork()
        self._applied_requests: list[Request] = []  # so far, as they change the fork
        self._abort_reason: ErrorReply | None = None  # of the current transaction

    def rewrite_requests(self, requests: Iterable[Request]) -> Steps[list[Request]]:
        """Do requests of the entry; return what the entry is to hold of them."""
        decided: list[Request] = []
        for request in requests:
            one = yield from self._resolve_request(request)
            decided.append(one)
        return decided

    def digest(self) -> bytes:
        """That of the machine to which the entry will have been applied."""
        return self._fork.digest()

    def _resolve_request(self, request: Request) -> Steps[Request]:
        if not has_script(request):
            if (
                unwrap_envelope(request)[0] != CHANGE_USERS
            ):  # scripts behind it are judged as before it
                yield from self._apply_to_fork(request)
            return request
        number, inner = (request[1], request[2:]) if request[0] == DATABASE else (b"0", request)
        if inner[0] == FORWARDED:
            inner = inner[2:]
        if (groups := self._fork.shard_map) is not None:
            is_one = inner[0] != TRANSACTION
            slot = (
                slot_of_request(inner) if is_one else (yield from slot_of_transaction(*inner[1:3]))
            )
            if rejection := groups.check_slot(slot):
                # The session is left out, because it must not remember this answer.
                return _outcome_command(rejection)
        if inner[0] == TRANSACTION:
            return (yield from self._decide_transaction(inner))
        full: ErrorReply | None = None
        if inner[0] == DENY_GROWTH:
            full, inner = ErrorReply(inner[1].decode()), inner[2:]
        return (yield from self._run_script((DATABASE, number, *inner), full))

    def _decide_transaction(self, request: Request) -> Steps[Request]:
        name, watched, commands, *rest = request
        if not self._fork.are_watched_keys_unchanged(watched):
            return control_command(name, watched, b"", *rest)  # nor will it be when it is applied
        decided_count, bytes_left = len(self._applied_requests), self._bytes_left
        self._take_abort_reason()  # of a script before the transaction
        decided = yield from self.rewrite_requests(decode_requests(commands))
        reason = self._take_abort_reason()
        if reason is None:
            return control_command(name, watched, encode_requests(decided), *rest)
        self._applied_requests, self._bytes_left = (
            self._applied_requests[:decided_count],
            bytes_left,
        )
        error = ErrorReply(f"EXECABORT Transaction discarded because of: {reason.message}")
        outcome = _outcome_command(error)
        yield from self._rebuild_fork()
        yield from self._apply_to_fork(outcome)
        return outcome

    def _take_abort_reason(self) -> ErrorReply | None:
        reason, self._abort_reason = self._abort_reason, None
        return reason

    def _run_script(
        self, request: Request, full: ErrorReply | None, *, is_jit: bool = False
    ) -> Steps[Request]:
        """Run a script, and return its outcome.

        `full` is the error for commands that can add data, if memory or a disk is full.
        """
        record, session = self._fork.script_record, _session_args(request, self._fork.command_level)
        record.open(self._bytes_left, may_pause=not session)
        record.is_jit = is_jit
        admission = record.admission = None if full is None else Admission(full)
        self._fork.pop_script_read_flag()  # of earlier outcomes, which the fork has followed
        begun = self._fork.begin(request, self._stamp_ms)
        reply = (yield from begun.steps) if isinstance(begun, Incremental) else begun
        if (
            record.exceeded_reason == TOO_MANY_COLLISIONS.reason and not is_jit
        ):  # see `leto.kv.lua.luajit_fallback`
            yield from self._rebuild_fork()
            return (yield from self._run_script(request, full, is_jit=True))
        has_read = self._fork.pop_script_read_flag()
        writes, must_undo = record.close(), False
        if admission is not None and (rejection := admission.rejection(reply)) is not None:
            cached = [write for write in writes if write[:2] == _IN_SCRIPT_CACHE]  # for EVALSHA
            must_undo = bool(session) or len(cached) < len(writes)
            reply, writes, session = rejection, cached, ()
            if admission.discards_transaction:
                self._abort_reason = admission.error
        outcome = _outcome_command(reply, writes, session, has_read=has_read)
        size_bytes = request_size_bytes(outcome)
        if size_bytes > self._bytes_left and not record.exceeded_reason:
            record.set_exceeded(ENTRY_FULL_REASON)  # for its reply, perhaps
        if record.exceeded_reason:
            outcome = _outcome_command(
                errors.script_limit_exceeded(record.exceeded_reason), (), session
            )
            must_undo = True
        else:
            self._bytes_left -= size_bytes
        if must_undo:
            yield from self._rebuild_fork()
            yield from self._apply_to_fork(outcome)
        elif writes or session:  # other outcomes change nothing, so a new fork can skip them
            self._applied_requests.append(outcome)
        self._steps += record.steps
        if self._steps > STEPS_AT_ONCE:
            self._steps = 0
            yield
        return outcome

    def _rebuild_fork(self) -> Steps[None]:
        """Drop what the last script has changed."""
        decided, self._applied_requests = self._applied_requests, []
        self._fork = self._machine.fork()
        for done in decided:
            yield from self._apply_to_fork(done)

    def _apply_to_fork(self, request: Request) -> Steps[None]:
        """Do on the fork what the entry holds."""
        reply = self._fork.begin(request, self._stamp_ms)
        if isinstance(reply, Incremental):
            yield from reply.steps
        self._applied_requests.append(request)


def _outcome_command(
    reply: Reply, writes: Iterable[Request] = (), session: Request = (), *, has_read: bool = False
) -> Request:
    read = b"1" if has_read else b"0"
    return _OUTCOME_PREFIX + (read, encode_reply(reply, RESP3), encode_requests(writes)) + session  # noqa: RUF005 - faster


def _session_args(request: Request, command_level: int) -> Request:
    """Whose command a script is, if a session has sent it, and which one."""
    command = unwrap_envelope(request)
    found = command_for(command)
    if isinstance(found, ErrorReply) or found.name != "session":
        return ()
    if isinstance(parse_session_position(command), ErrorReply):
        return ()
    user = user_in(request) if command_level >= SESSION_OWNERS_LEVEL else None
    return command[2:5] if user is None else (*command[2:5], user)
