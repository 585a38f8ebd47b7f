"""The key-value state machine: requests in the log's order, replies out.

Responsible for executing requests on the keyspace, for time, for the sessions in which
requests may come (§6.3), and for snapshots as a whole. It knows neither the log nor the
clients: the same requests with the same stamps give the same replies and the same state on
every node.

Invariants:
    1. `apply` is total: every mistake of a client is an error reply, and an error
       reply has changed nothing (but for time, which passes anyway).
    2. Keys expire in `apply` and `advance_time` only; a `read` changes nothing that is replicated.
    3. A restored machine behaves in all things like the one that was frozen.
    4. With several groups, no request reads or changes a key of another group (`leto.kv.sharding`).
"""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final, TypeAlias

from leto.control_commands import (
    CLOCK,
    COMMAND_LEVEL,
    DATABASE,
    LEVEL,
    SESSION_OWNERS_LEVEL,
    SHARDING_LEVEL,
)
from leto.kv import errors
from leto.kv.acl import DEFAULT_USER, User, Users
from leto.kv.commands.table import (
    NEWEST_OPTIONS_LEVEL,
    Command,
    CommandGroup,
    Kind,
    command_for,
    find_command,
)
from leto.kv.errors import CommandError, call_or_error_reply
from leto.kv.events import KeyspaceEvents
from leto.kv.generic.dumps import has_large_value
from leto.kv.lua import Sandbox
from leto.kv.lua.functions import Libraries
from leto.kv.lua.scripts import AsUser, DenyGrowth, Execute, Scripts
from leto.kv.requests import chunked
from leto.kv.requests.blocking import BlockingCommand, parse_blocking
from leto.kv.requests.classify import required_command_level, runs_script
from leto.kv.requests.envelope import (
    AS_USER,
    CHANGE_SETTINGS,
    CHANGE_USERS,
    COMPARE,
    DENY_GROWTH,
    FORWARDED,
    OUTCOME,
    RELAYED,
    WATCH,
    in_database,
    unwrap_envelope,
)
from leto.kv.requests.sessions import (
    apply_effects_in_session,
    sender_of,
    session_reply,
    strip_routing_key,
    with_user,
)
from leto.kv.requests.transactions import (
    CHUNK_BYTES,
    TRANSACTION,
    decode_request_chunks,
    decode_requests,
    watch_token_of,
)
from leto.kv.script_effects import SCRIPT_EFFECTS_LEVEL, ScriptEffects
from leto.kv.sharding.changes import CHANGE_SHARD_MAP
from leto.kv.sharding.shard_map import CROSS_SLOT, ShardMap
from leto.kv.sharding.slots import slot_of_transaction
from leto.kv.state import KeyValueState
from leto.kv.storage.databases import (
    DATABASE_COUNT,
    SCRIPTS_DB,
    SETTINGS_DB,
    Databases,
    FlushHook,
    ScriptRecord,
)
from leto.kv.storage.frozen_state import FrozenState
from leto.kv.storage.keyspace import Keyspace
from leto.kv.storage.prng import Prng
from leto.resp import NULL_ARRAY, OK, ErrorReply, Reply, Request, decode_reply
from leto.steps import ELEMENTS_AT_ONCE, Incremental, Steps, iter_chunks, run_steps, run_to_end

_LIBRARY_COMMANDS: Final = frozenset({"fcall", "fcall_ro", "function"})
_NOT_A_READ_MESSAGE: Final = "what changes the state goes through the log"
_NON_LOCAL_KEY: Final = ErrorReply(
    "ERR Script attempted to access a non local key in a cluster node"
)
_PUBLISH_COMMANDS: Final = frozenset({b"PUBLISH", b"SPUBLISH"})
_CONTROL_COMMANDS: Final = frozenset(
    {
        TRANSACTION,
        FORWARDED,
        LEVEL,
        CHANGE_USERS,
        CHANGE_SETTINGS,
        CLOCK,
        OUTCOME,
        COMPARE,
        CHANGE_SHARD_MAP,
        RELAYED,
    }
)
_REQUESTS_PER_STEP: Final = 1_000  # of a transaction
_ARGS_PER_STEP: Final = 3_000  # of what a script has done
_WRITES_AT_ONCE_BYTES: Final = 16 * 1024  # of a script

command = CommandGroup("pubsub")
command(
    "PUBLISH channel message",
    "write pubsub fast; 2.0.0",
    "Post a message to a channel",
    differs="Reaches the subscribers on all nodes, but the answer counts only those on this node. A node that receives a snapshot may have missed messages, so it closes the connections of its subscribers.",
)
command(
    "SPUBLISH shardchannel message",
    "write pubsub fast; 7.0.0",
    "Post a message to a shard channel",
    differs="Like PUBLISH, for clients that have sent SSUBSCRIBE.",
)

ConsistencyCheckHook: TypeAlias = Callable[[int, Sequence[int], FrozenState], Steps[None]]
"""Takes part in the comparison of that number, perhaps as one of the nodes that take over."""

TransactionProgressHook: TypeAlias = Callable[[bytes, int], None]
"""Called with the commands of a transaction, and the number of the one that begins; -1 at the end."""

Publish: TypeAlias = Callable[[bytes, bytes, bool], int]
"""Tells a message of a channel, perhaps a sharded one, to this node's clients; returns how many."""


class KeyValueMachine(KeyValueState):
    """The databases, and the commands that act on them."""

    # How the log knows this machine: see `leto.server.log.machine`.
    newest_level = COMMAND_LEVEL
    supports_levels = True
    upgrades_itself = False  # once nodes use new commands, none can go back: the operator decides
    tickets_level = 1
    keeps_unix_time = True

    def __init__(
        self,
        databases: Databases | None = None,
        users: Users | None = None,
        sandbox: Sandbox | None = None,
    ) -> None:
        super().__init__(databases, users)
        self._sandbox = sandbox or Sandbox()
        self.publish: Publish = lambda _channel, _message, _is_sharded: 0  # see `set_client_hooks`
        self.on_publish: Callable[[Request], None] | None = None  # for other groups
        self._scripts = Scripts(self._databases, self._sandbox)
        self._libraries = Libraries(self._databases, self._sandbox)
        self._read_prng = Prng()  # of reads: not replicated
        self.on_transaction_progress: TransactionProgressHook | None = None  # of transactions
        self._on_consistency_check: ConsistencyCheckHook | None = None
        self._events: KeyspaceEvents | None = None  # while clients of this node hear of keys
        self._is_recording = False  # what scripts change: on a fork

    @property
    def needs_preparation(self) -> bool:
        """Whether every node knows outcomes, so that scripts run before their entry is proposed."""
        return self.command_level >= SCRIPT_EFFECTS_LEVEL

    def prepare(self, stamp_ms: int, bytes_max: int) -> ScriptEffects:
        """Begin to run the scripts of an entry."""
        return ScriptEffects(self, stamp_ms, bytes_max)

    def begin_entry(self, index: int) -> None:
        """The requests that follow are of the log's entry of this index."""
        self._databases.begin_entry(index)

    def apply(self, request: Request, stamp_ms: int) -> Reply:
        """Execute one committed request at the log's time; return its reply."""
        return run_to_end(self.begin(request, stamp_ms))

    def begin(self, request: Request, stamp_ms: int) -> Reply | Incremental[Reply]:
        """As `apply`, but what takes long is left to be done in steps, before anything else."""
        keyspace = self._databases.first
        if stamp_ms + self.correction_ms > keyspace.stamp_ms:
            self._databases.advance_time(stamp_ms + self.correction_ms)
        if self.shard_map is not None and (rejection := self.shard_map.check(request)):
            return rejection
        try:
            if request[0] == DATABASE:
                if request[2] == OUTCOME:
                    return self._apply_script_effects(request[2:])
                if request[2].upper() not in _PUBLISH_COMMANDS:
                    return self._execute(int(request[1]), request[2:])
                request = request[2:]  # channels belong to no database
            elif request[0] == FORWARDED:
                return self._execute_forwarded(0, request[2:])
            command = command_for(request)
            if isinstance(command, Command) and command.function is not None:
                if len(request) > ELEMENTS_AT_ONCE:
                    return chunked.execute_large_request(
                        command, keyspace, request, keyspace.stamp_ms
                    )
                return command.function(keyspace, request, keyspace.stamp_ms)
            if isinstance(command, Command) and request[0].upper() in _PUBLISH_COMMANDS:
                return self._publish(command, request)
            return self._execute(0, request)
        except CommandError as error:
            return error.reply

    def _execute_nested(self, number: int, request: Request) -> Reply | Incremental[Reply]:
        """Execute a request out of another one."""
        if self._is_recording:
            return self._execute_and_record(number, request)
        if self._events is not None:
            return self._events.execute(number, request)
        return self._execute_to_end(number, request)

    def _execute_to_end(self, number: int, request: Request) -> Reply:
        command = find_command(request[0])
        if (
            command is not None
            and command.function is not None
            and command.accepts_arg_count(len(request))
        ):
            # As nearly all that scripts do, whatever the number of words: it has to be done at once.
            return self._run_command_function(command, number, request)
        return run_to_end(call_or_error_reply(self._execute, number, request))

    def _run_command_function(self, command: Command, number: int, request: Request) -> Reply:
        """Call the function of a command, and take all of its steps."""
        assert command.function is not None, command.name
        try:
            reply = command.function(self._databases[number], request, self.unix_ms)
        except CommandError as error:
            return error.reply
        return run_steps(reply.steps) if isinstance(reply, Incremental) else reply

    def _execute_if_supported(
        self, execute: Execute, number: int, request: Request
    ) -> Reply | Incremental[Reply]:
        """Execute a command of a script, unless a member of the cluster may not know the command."""
        if required_command_level(request) >= NEWEST_OPTIONS_LEVEL:
            return errors.unknown_command(request)
        return execute(number, request)

    def _execute(self, number: int, request: Request) -> Reply | Incremental[Reply]:
        """Execute a request of a client whose database has that number."""
        if request[0] in _CONTROL_COMMANDS:
            return self._execute_control_command(number, request)
        return self._execute_command(number, request)

    def _execute_control_command(self, number: int, request: Request) -> Reply | Incremental[Reply]:
        """Execute a request that the server has made, and that is not a command."""
        if request[0] == TRANSACTION:
            return Incremental(self._execute_transaction(*request[1:3]))
        if request[0] == FORWARDED:
            return self._execute_forwarded(number, request[2:])
        if request[0] == LEVEL:
            self._set_command_level(max(int(request[1]), self.command_level))
            return OK
        if request[0] == CHANGE_USERS:
            reply = self.users.change(request[1:])
            self._on_users_changed(self.unix_ms)
            return reply
        if request[0] == CHANGE_SETTINGS:
            for name, value in zip(request[1::2], request[2::2], strict=True):
                self._databases[SETTINGS_DB].put(name, value)
            self._on_settings_changed()
            return OK
        if request[0] == CLOCK:
            return Incremental(self._correct_time_in_steps(int(request[1])))
        if request[0] == OUTCOME:
            return self._apply_script_effects(request)
        if request[0] == COMPARE:
            return Incremental(self._run_consistency_check(request))
        if request[0] == CHANGE_SHARD_MAP:
            self._change_shard_map(request[1:])
            return OK
        assert request[0] == RELAYED, request[0]
        self.publish(request[2], request[3], request[1].upper() == b"SPUBLISH")
        return OK

    def _execute_command(self, number: int, request: Request) -> Reply | Incremental[Reply]:
        execute: Execute = self._execute_nested
        if self.shard_map is not None:
            execute = partial(_execute_if_local, self.shard_map, execute)
        if self.command_level < NEWEST_OPTIONS_LEVEL:
            execute = partial(self._execute_if_supported, execute)
        user = sender_of(request)
        if user != DEFAULT_USER and self.command_level >= SESSION_OWNERS_LEVEL:
            execute = partial(_execute_for, user, execute)
        if request[0] == DENY_GROWTH:
            execute = DenyGrowth(execute, ErrorReply(request[1].decode()))
            request = request[2:]
        if request[0] == AS_USER:
            request = request[2:]
            if self._checks_rules(user, request):
                execute = self._executor_for_user(user, execute)
        command = command_for(request)
        if isinstance(command, ErrorReply):
            return command
        keyspace = self._databases[number]
        if command.function is not None:
            if len(request) > ELEMENTS_AT_ONCE:
                return chunked.execute_large_request(command, keyspace, request, self.unix_ms)
            return command.function(keyspace, request, self.unix_ms)
        if command.group == "scripting":
            is_legacy_script = self._databases.script_record is None
            return self._run_script(
                number, command, request, self.unix_ms, execute, is_legacy_script=is_legacy_script
            )
        if request[0].upper() in _PUBLISH_COMMANDS:
            self._publish(command, request)
            return 0  # how many have heard it is not the same on every node, but this reply must be
        if command.random_function is not None:
            return command.random_function(keyspace, request, keyspace.next_prng())
        if command.database_function is not None:
            return command.database_function(self._databases, number, request, self.unix_ms)
        if command.kind is not Kind.WRITE:
            return errors.not_a_log_command(command.name)
        if self.command_level >= SHARDING_LEVEL:
            request = strip_routing_key(request)
        return session_reply(
            self._session_table(),
            request,
            lambda inner: run_to_end(execute(number, inner)),
            user,
            self.command_level,
        )

    def _correct_time_in_steps(self, correction_ms: int) -> Steps[Reply]:
        if correction_ms < self.correction_ms:
            yield from self._databases.sweep_all_expired()
        self._correct_time(correction_ms)
        return OK

    def _run_consistency_check(self, request: Request) -> Steps[Reply]:
        if self._on_consistency_check is not None:
            number, *healed = map(int, request[1:])
            yield from self._on_consistency_check(number, healed, self.freeze())
        return OK

    def set_consistency_check_hook(self, take_part: ConsistencyCheckHook) -> None:
        """Have this node take part when the log says that nodes compare."""
        self._on_consistency_check = take_part

    def _run_script(
        self,
        number: int,
        command: Command,
        request: Request,
        stamp_ms: int,
        execute: Execute,
        *,
        is_legacy_script: bool,
    ) -> Reply | Incremental[Reply]:
        if command.name in _LIBRARY_COMMANDS:
            return self._libraries.run(
                number, command, request, stamp_ms, execute, is_legacy_script=is_legacy_script
            )
        return self._scripts.run(
            number, command, request, stamp_ms, execute, is_legacy_script=is_legacy_script
        )

    # Scripts are run once, on a fork of the leader's machine: see `outcomes`.

    def fork(self) -> "KeyValueMachine":
        """The machine as it is now, to be changed and thrown away before this one changes again."""
        fork = KeyValueMachine(self._databases.fork(), self.users, self._sandbox)
        fork.correction_ms, fork.command_level = self.correction_ms, self.command_level
        fork._is_recording = True
        fork._parent_sessions, fork.shard_map = self._sessions, self.shard_map
        fork._read_prng = self._read_prng
        return fork

    @property
    def script_record(self) -> ScriptRecord:
        """What scripts have done on this fork."""
        assert self._databases.script_record is not None, "it is one"
        return self._databases.script_record

    def _execute_and_record(self, number: int, request: Request) -> Reply | Incremental[Reply]:
        """Execute a command of a script, and note it if it changes anything."""
        record = self.script_record
        if not record.is_open:  # no script has asked for it, but a session
            return self._execute_to_end(number, request)
        if record.exceeded_reason:
            return errors.script_limit_exceeded(record.exceeded_reason)
        command = command_for(unwrap_envelope(request))
        if isinstance(command, Command) and command.random_function is not None:
            # The log will not draw this again, so chance for it is not what is replicated.
            keyspace = self._databases[number]
            return run_to_end(
                call_or_error_reply(command.random_function, keyspace, request, self._read_prng)
            )
        if not isinstance(command, Command) or command.group == "scripting":
            return self._execute_to_end(number, request)  # a script notes its commands itself
        if command.name == "restore" and has_large_value(request[3]):
            return errors.DUMP_TOO_BIG_FOR_SCRIPT
        if command.name == "session":
            return self._execute_session(number, request)
        if command.kind is Kind.READ and command.function is not None:
            try:
                return command.function(self._databases[number], request, self.unix_ms)
            except CommandError as error:
                return error.reply
        if command.kind is Kind.WRITE and not record.has_space_for(request):
            return errors.script_limit_exceeded(record.exceeded_reason)
        if command.function is None:
            reply = self._execute_to_end(number, request)
        else:
            reply = self._run_command_function(command, number, request)
        if command.kind is Kind.WRITE and not isinstance(reply, ErrorReply):
            record.add(number, request)
        return reply

    def _execute_session(self, number: int, request: Request) -> Reply:
        """Execute a session's command, and note it whole: what it performs is done again with it."""
        if runs_script(unwrap_envelope(request)):
            return self._execute_to_end(number, request)
        self._is_recording = False
        reply = self._execute_to_end(number, request)
        self._is_recording = True
        self.script_record.add(number, request)
        return reply

    def _apply_script_effects(self, request: Request) -> Reply | Incremental[Reply]:
        """Do what a script has done at the leader; if a session has sent it, once."""
        has_read, reply, writes, session = request[1], request[2], request[3], request[4:]
        if session:
            return apply_effects_in_session(
                self._session_table(),
                session,
                lambda: run_steps(self._replay_writes(writes)),
                reply,
            )
        if has_read == b"1":
            self._databases.scripts_have_read = True
        if len(writes) > _WRITES_AT_ONCE_BYTES:
            return Incremental(self._replay_writes_and_reply(writes, reply))
        for write in decode_requests(writes):
            self._replay_write(write)
        return decode_reply(reply)

    def _replay_writes_and_reply(self, writes: bytes, reply: bytes) -> Steps[Reply]:
        yield
        yield from self._replay_writes(writes)
        return decode_reply(reply)

    def _replay_writes(self, writes: bytes) -> Steps[None]:
        words = 0  # since the last step
        for request in decode_requests(writes):
            self._replay_write(request)
            words += len(request)
            if words >= _ARGS_PER_STEP:
                words = 0
                yield

    def _replay_write(self, request: Request) -> None:
        number = 0
        if request[0] == DATABASE:
            number, request = int(request[1]), request[2:]
        if number >= DATABASE_COUNT:
            self._execute_to_end(number, request)  # sources of scripts, which make no events
        else:
            self._execute_nested(number, request)

    def _checks_rules(self, name: bytes, request: Request) -> bool:
        """Return whether the commands that a request executes are checked against a user's rules.

        The server has already checked the command in SESSION PERFORM, but it cannot check what a
        script calls. Below command level 6, every request with `AS` is checked.
        """
        if self.command_level < SESSION_OWNERS_LEVEL:
            return True
        return runs_script(request) and not (self.users[name] or User()).allows_all

    def _executor_for_user(self, name: bytes, execute: Execute) -> Execute:
        """Execute what a user may do, and refuse the rest."""

        def execute_allowed(number: int, request: Request) -> "Reply | Incremental[Reply]":
            return execute(number, (AS_USER, name, *request) if runs_script(request) else request)

        return AsUser(self.users[name] or User(), execute_allowed)

    def _publish(self, command: Command, request: Request) -> int:
        _, channel, message = request
        if self.on_publish is not None:
            self.on_publish(request)
        return self.publish(channel, message, command.name == "spublish")

    def _execute_forwarded(self, number: int, request: Request) -> Reply | Incremental[Reply]:
        """Execute a write that a node of an earlier version has passed on."""
        if self._events is not None and request[0].upper() not in _PUBLISH_COMMANDS:
            return self._events.execute(number, request)
        return self.begin(in_database(number, request), self.stamp_ms)

    def _execute_transaction(self, watched: bytes, requests: bytes) -> Steps[Reply]:
        """Execute every command of a transaction, or none."""
        if self.shard_map is not None:
            slot = yield from slot_of_transaction(watched, requests)
            if rejection := self.shard_map.check_slot(slot):
                return rejection
        for part in decode_request_chunks(watched):
            if not self._watch_tokens_match(part):
                return NULL_ARRAY
            if len(watched) > CHUNK_BYTES:
                yield
        begin = self.begin if self._events is None else self._events.begin
        show = self.on_transaction_progress
        replies: list[Reply] = []
        for part in decode_request_chunks(requests):
            for one in part:
                if show is not None:
                    show(requests, len(replies))
                reply = begin(one, self.stamp_ms)
                replies.append(
                    (yield from reply.steps) if isinstance(reply, Incremental) else reply
                )
                if len(replies) % _REQUESTS_PER_STEP == 0:
                    yield
            if len(requests) > CHUNK_BYTES:
                yield
        if show is not None:
            show(requests, -1)
        return tuple(replies)

    def are_watched_keys_unchanged(self, watched: bytes) -> bool:
        """Whether these keys are as WATCH has seen them."""
        return all(map(self._watch_tokens_match, decode_request_chunks(watched)))

    def _watch_tokens_match(self, tokens: Iterable[Request]) -> bool:
        return all(
            watch_token_of(self._databases[int(number)], key) == token
            for number, key, token in tokens
        )

    def read(self, request: Request, stamp_ms: int) -> Reply:
        """Answer a read from the state as it is; TTLs as seen at the reader's time (Unix)."""
        return run_to_end(self.begin_read(request, stamp_ms))

    def begin_read(self, request: Request, unix_ms: int) -> Reply | Incremental[Reply]:
        """As `read`, but what takes long is left to be done in steps, whatever changes meanwhile."""
        assert self._snapshot_reader is None, "half a snapshot is not read"
        unix_ms = max(unix_ms, self.unix_ms)
        if self.shard_map is not None and (rejection := self.shard_map.check(request)):
            return rejection
        try:
            if request[0] == DATABASE:
                return self._read(int(request[1]), request[2:], unix_ms)
            command = command_for(request)
            if isinstance(command, Command) and command.function is not None:
                assert command.kind_of(request) is Kind.READ, _NOT_A_READ_MESSAGE
                if len(request) > ELEMENTS_AT_ONCE:
                    return chunked.execute_large_request(
                        command, self._databases.first, request, unix_ms
                    )
                return command.function(self._databases.first, request, unix_ms)
            return self._read(0, request, unix_ms)
        except CommandError as error:
            return error.reply

    def begin_stale_read(self, request: Request, unix_ms: int) -> Reply | Incremental[Reply]:
        """Like `begin_read`, but keys that are due by then are gone, though the log has not said so yet."""
        with self._databases.viewed_at(unix_ms):
            return self.begin_read(request, unix_ms)

    def _read(self, number: int, request: Request, unix_ms: int) -> Reply | Incremental[Reply]:
        """Answer a read of a client whose database has that number."""
        if request[0] == TRANSACTION:
            _, watched, requests, *_ = request
            if self.shard_map is not None:
                slot = run_steps(slot_of_transaction(watched, requests))
                if rejection := self.shard_map.check_slot(slot):
                    return rejection
            if not self.are_watched_keys_unchanged(watched):
                return NULL_ARRAY
            # All look now: what takes steps goes on with the values as they are.
            show = self.on_transaction_progress
            begun: list[Reply | Incremental[Reply]] = []
            for place, one in enumerate(decode_requests(requests)):
                if show is not None:
                    show(requests, place)
                begun.append(self.begin_read(one, unix_ms))
            is_long = any(isinstance(reply, Incremental) for reply in begun)
            steps = _collect_transaction_replies(begun, requests, show)
            return Incremental(steps) if is_long else run_steps(steps)
        if request[0] == WATCH:
            keyspace = self._databases[number]
            if len(request) <= ELEMENTS_AT_ONCE:
                return tuple([watch_token_of(keyspace, key) for key in request[1:]])
            return Incremental(_watch_tokens_in_steps(keyspace.view(), request[1:]))

        def read(number: int, inner: Request) -> Reply:
            return run_to_end(call_or_error_reply(self._read, number, inner, unix_ms))

        execute: Execute = (
            read if self.shard_map is None else partial(_execute_if_local, self.shard_map, read)
        )
        while request[0] in (FORWARDED, DENY_GROWTH):  # a read needs neither a ticket nor room
            request = request[2:]
        if request[0] == AS_USER:
            execute, request = self._executor_for_user(request[1], execute), request[2:]
        command = command_for(request)
        if isinstance(command, ErrorReply):
            return command
        assert command.kind_of(request) is Kind.READ or command.group == "scripting", (
            _NOT_A_READ_MESSAGE
        )
        keyspace = self._databases[number]
        if command.function is not None:
            if len(request) > ELEMENTS_AT_ONCE:
                return chunked.execute_large_request(command, keyspace, request, unix_ms)
            return command.function(keyspace, request, unix_ms)
        if command.group == "scripting":
            return self._run_script(
                number, command, request, unix_ms, execute, is_legacy_script=False
            )
        self._read_prng.state += unix_ms  # so that a node that restarts does not repeat itself
        assert command.random_function is not None, "no other reads are left"
        return command.random_function(keyspace, request, self._read_prng)

    def read_must_wait(self, request: Request, stamp_ms: int) -> bool:
        """Tell if a read meets a key that is due by that time and still here.

        Such a read waits until the log's time has taken the key away: it may not be
        gone here and be seen later elsewhere.
        """
        next_expiry_ms = self.next_expiry_ms
        if next_expiry_ms is None or next_expiry_ms > stamp_ms:
            return False
        keyspace = self._databases.first
        if request[0] == DATABASE:
            keyspace, request = self._databases[int(request[1])], request[2:]
            if request[0] == TRANSACTION:
                requests = decode_requests(request[2])
                return any(self.read_must_wait(one, stamp_ms) for one in requests)
        request = unwrap_envelope(request)
        command = command_for(request)
        if isinstance(command, ErrorReply):
            return False
        if not command.first_key or "movablekeys" in command.flags:
            return True  # it looks at every key, or at some that its options lead to
        return any(keyspace.expires_by(key, stamp_ms) for key in command.keys_of(request))

    # For clients of this node; nothing of it is replicated.

    def set_client_hooks(
        self,
        publish: Publish,
        on_users_changed: Callable[[int | None], None],
        on_settings_changed: Callable[[], None],
    ) -> None:
        """Tell what is published, and when users or settings have changed.

        For users that comes with the log's time; None: in a snapshot that was restored.
        """
        self.publish, self._on_users_changed = publish, on_users_changed
        self._on_settings_changed = on_settings_changed

    def set_flush_hook(self, tell: FlushHook) -> None:
        """Tell of commands that delete all keys, also out of scripts and transactions."""
        self._databases.on_flush = tell

    def configure_keyspace_events(self, classes: str) -> "KeyspaceEvents | KeyValueMachine":
        """Publish what happens to keys, if any classes of events are wanted.

        From now on the log is to be applied through what is returned.
        """
        self._events = KeyspaceEvents(self, self._execute_to_end, classes) if classes else None
        return self._events or self

    def is_read_only(self, request: Request) -> bool:
        """Whether a request changes nothing: scripts and functions may say so."""
        command = command_for(request)
        if isinstance(command, ErrorReply) or command.kind is not Kind.WRITE:
            return True
        if command.name in {"eval", "evalsha"}:
            return self._scripts.is_read_only(request)
        if command.name in {"function", "script"}:
            return "write" not in command.subcommand_of(request).categories
        return command.name == "fcall" and self._libraries.is_read_only(request)

    def is_script_cached(self, request: Request) -> bool:
        """Whether the log has nothing to do for EVALSHA to know this script for a while."""
        return request[0].upper() == b"FCALL" or self._scripts.is_cached(request)

    def script_counts(self) -> dict[str, int]:
        """What INFO tells of scripts and functions."""
        scripts = self._databases[SCRIPTS_DB].key_count
        return {"number_of_cached_scripts": scripts, **self._libraries.counts()}

    def parse_blocking(
        self, number: int, request: Request
    ) -> tuple[BlockingCommand, int] | ErrorReply:
        """Read a blocking command of a client that begins to wait now: see `blocking`."""
        return call_or_error_reply(parse_blocking, self._databases[number], request)


def _execute_if_local(
    groups: ShardMap, execute: Execute, number: int, request: Request
) -> Reply | Incremental[Reply]:
    """Execute a command of a script, unless its keys belong to another group: the script has not declared them."""
    rejection = groups.check(request)
    if rejection is None:
        return execute(number, request)
    return rejection if rejection is CROSS_SLOT else _NON_LOCAL_KEY


def _execute_for(
    user: bytes, execute: Execute, number: int, request: Request
) -> Reply | Incremental[Reply]:
    """Execute a command of a script or session, and pass the user on to nested ones."""
    named = (AS_USER, user, *request) if runs_script(request) else with_user(user, request)
    return execute(number, named)


def _watch_tokens_in_steps(keyspace: Keyspace, keys: Request) -> Steps[Reply]:
    """Answer WATCH with very many keys; `keyspace` does not change meanwhile."""
    tokens: list[bytes] = []
    for piece in iter_chunks(keys):
        tokens += [watch_token_of(keyspace, key) for key in piece]
        yield
    return tuple(tokens)


def _collect_transaction_replies(
    begun: list[Reply | Incremental[Reply]], requests: bytes, show: TransactionProgressHook | None
) -> Steps[Reply]:
    """The replies to the commands of a transaction that only reads."""
    replies: list[Reply] = []
    for number, reply in enumerate(begun):
        if isinstance(reply, Incremental):
            if show is not None:
                show(requests, number)
            replies.append((yield from reply.steps))
        else:
            replies.append(reply)
    if show is not None:
        show(requests, -1)
    return tuple(replies)


def deny_growth(request: Request, refusal: ErrorReply) -> Request:
    """Wrap a request for the log, so that a script in it cannot make the data larger."""
    number, inner = (request[1], request[2:]) if request[0] == DATABASE else (b"0", request)
    ticketed, inner = (inner[:2], inner[2:]) if inner[0] == FORWARDED else ((), inner)
    if runs_script(inner[2:] if inner[0] == AS_USER else inner):
        return (DATABASE, number, *ticketed, DENY_GROWTH, refusal.message.encode(), *inner)
    return request
