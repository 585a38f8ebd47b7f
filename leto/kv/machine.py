"""The key-value state machine, which executes requests in log order and returns replies.

It dispatches commands, scripts, transactions, session commands (§6.3) and the server's control
commands. It does not depend on the log or on clients: the same requests with the same stamps (the
log's timestamps) give the same replies and the same state on every node.

Invariants:
    1. `apply` never raises because of a client's mistake. It returns an error reply and changes
       nothing, except that time advances.
    2. Keys expire only in `apply` and `advance_time`. `read` changes no replicated state.
    3. A machine that is restored from a snapshot behaves exactly like the original.
    4. In a sharded cluster, no request reads or changes a key of another shard
       (`leto.kv.sharding`).
"""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final, TypeAlias

from leto.control_commands import CLOCK, DATABASE, LEVEL
from leto.kv import errors
from leto.kv.acl import DEFAULT_USER, User, Users
from leto.kv.commands.table import Command, CommandGroup, Kind, command_for, find_command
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
from leto.kv.script_effects import ScriptEffects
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
from leto.levels import (
    COMMAND_LEVEL,
    REDIS_8_LEVEL,
    SCRIPT_EFFECTS_LEVEL,
    SESSION_OWNERS_LEVEL,
    SHARDING_LEVEL,
)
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
_REQUESTS_PER_STEP: Final = 1_000  # when a transaction is executed
_ARGS_PER_STEP: Final = 3_000  # when a script's writes are replayed
_WRITES_AT_ONCE_BYTES: Final = 16 * 1024  # larger script effects are replayed in steps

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
"""A hook that runs this node's part of a consistency check.

It gets the id of the check, the ids of the nodes to repair, and the frozen state.
"""

TransactionProgressHook: TypeAlias = Callable[[bytes, int], None]
"""A hook that is called before each command of a transaction.

It gets the encoded commands and the index of the next one, or -1 at the end.
"""

Publish: TypeAlias = Callable[[bytes, bytes, bool], int]
"""A hook that delivers a Pub/Sub message to this node's subscribers, and returns their number.

It gets the channel, the message, and whether the channel is a shard channel.
"""


class KeyValueMachine(KeyValueState):
    """The state machine that executes Redis commands on the databases of `KeyValueState`."""

    # The properties that `leto.server.log.machine` requires.
    newest_level = COMMAND_LEVEL
    supports_levels = True
    upgrades_itself = False  # a higher level rules out a downgrade, so the operator must raise it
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
        # Installed by `set_client_hooks`.
        self.publish: Publish = lambda _channel, _message, _is_sharded: 0
        self.on_publish: Callable[[Request], None] | None = None  # relays messages to other shards
        self._scripts = Scripts(self._databases, self._sandbox)
        self._libraries = Libraries(self._databases, self._sandbox)
        self._read_prng = Prng()  # for random reads; not replicated
        self.on_transaction_progress: TransactionProgressHook | None = None
        self._on_consistency_check: ConsistencyCheckHook | None = None
        self._events: KeyspaceEvents | None = None  # set while keyspace notifications are enabled
        self._is_recording = False  # true on a fork, which records the writes of scripts

    @property
    def needs_preparation(self) -> bool:
        """True if scripts run at the leader before their entry is proposed.

        This requires a command level at which every node can apply script effects.
        """
        return self.command_level >= SCRIPT_EFFECTS_LEVEL

    def prepare(self, stamp_ms: int, bytes_max: int) -> ScriptEffects:
        """Return an object that runs one entry's scripts and replaces them with their effects."""
        return ScriptEffects(self, stamp_ms, bytes_max)

    def begin_entry(self, index: int) -> None:
        """Set the index of the log entry whose requests are applied next."""
        self._databases.begin_entry(index)

    def apply(self, request: Request, stamp_ms: int) -> Reply:
        """Execute one committed request at the log's time `stamp_ms`, and return its reply."""
        return run_to_end(self.begin(request, stamp_ms))

    def begin(self, request: Request, stamp_ms: int) -> Reply | Incremental[Reply]:
        """Start to apply a request. Return its reply, or an `Incremental` if it takes long.

        The caller must finish the steps of an `Incremental` before it applies anything else.
        """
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
                request = request[2:]  # channels are independent of databases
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

    def _execute_nested(self, db_index: int, request: Request) -> Reply | Incremental[Reply]:
        """Execute a request on behalf of a script or a session.

        A fork records the request as a script effect. Otherwise it produces keyspace notifications,
        if they are enabled.
        """
        if self._is_recording:
            return self._execute_and_record(db_index, request)
        if self._events is not None:
            return self._events.execute(db_index, request)
        return self._execute_to_end(db_index, request)

    def _execute_to_end(self, db_index: int, request: Request) -> Reply:
        """Execute a request without pausing between steps, and return its reply or error."""
        command = find_command(request[0])
        if (
            command is not None
            and command.function is not None
            and command.accepts_arg_count(len(request))
        ):
            # The fast path for nearly all commands of scripts. It skips the chunking of large
            # requests, because a script cannot pause in a command.
            return self._run_command_function(command, db_index, request)
        return run_to_end(call_or_error_reply(self._execute, db_index, request))

    def _run_command_function(self, command: Command, db_index: int, request: Request) -> Reply:
        """Call a command's function, run all of its steps, and return its reply or error."""
        assert command.function is not None, command.name
        try:
            reply = command.function(self._databases[db_index], request, self.unix_ms)
        except CommandError as error:
            return error.reply
        return run_steps(reply.steps) if isinstance(reply, Incremental) else reply

    def _execute_if_supported(
        self, execute: Execute, db_index: int, request: Request
    ) -> Reply | Incremental[Reply]:
        """Execute a script's command, or reject it as unknown if older nodes may not support it."""
        if required_command_level(request) >= REDIS_8_LEVEL:
            return errors.unknown_command(request)
        return execute(db_index, request)

    def _execute(self, db_index: int, request: Request) -> Reply | Incremental[Reply]:
        """Execute a control command or a client's command in the given database."""
        if request[0] in _CONTROL_COMMANDS:
            return self._execute_control_command(db_index, request)
        return self._execute_command(db_index, request)

    def _execute_control_command(
        self, db_index: int, request: Request
    ) -> Reply | Incremental[Reply]:
        """Execute a request that the server wrote into the log itself, such as a level change."""
        if request[0] == TRANSACTION:
            return Incremental(self._execute_transaction(*request[1:3]))
        if request[0] == FORWARDED:
            return self._execute_forwarded(db_index, request[2:])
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

    def _execute_command(self, db_index: int, request: Request) -> Reply | Incremental[Reply]:
        """Execute a client's command, including its `DENY_GROWTH` and `AS_USER` prefixes.

        Scripts and sessions run their inner commands through an executor. It is wrapped here with
        each check that applies: slot ownership, command level, memory and ACL rules.
        """
        execute: Execute = self._execute_nested
        if self.shard_map is not None:
            execute = partial(_execute_if_local, self.shard_map, execute)
        if self.command_level < REDIS_8_LEVEL:
            execute = partial(self._execute_if_supported, execute)
        user = sender_of(request)
        if user != DEFAULT_USER and self.command_level >= SESSION_OWNERS_LEVEL:
            execute = partial(_execute_for_user, user, execute)
        if request[0] == DENY_GROWTH:
            execute = DenyGrowth(execute, ErrorReply(request[1].decode()))
            request = request[2:]
        if request[0] == AS_USER:
            request = request[2:]
            if self._needs_acl_check(user, request):
                execute = self._executor_for_user(user, execute)
        command = command_for(request)
        if isinstance(command, ErrorReply):
            return command
        keyspace = self._databases[db_index]
        if command.function is not None:
            if len(request) > ELEMENTS_AT_ONCE:
                return chunked.execute_large_request(command, keyspace, request, self.unix_ms)
            return command.function(keyspace, request, self.unix_ms)
        if command.group == "scripting":
            is_legacy_script = self._databases.script_record is None
            return self._run_script(
                db_index, command, request, self.unix_ms, execute, is_legacy_script=is_legacy_script
            )
        if request[0].upper() in _PUBLISH_COMMANDS:
            self._publish(command, request)
            return 0  # the real number of receivers differs between nodes, but the reply must not
        if command.random_function is not None:
            return command.random_function(keyspace, request, keyspace.next_prng())
        if command.database_function is not None:
            return command.database_function(self._databases, db_index, request, self.unix_ms)
        if command.kind is not Kind.WRITE:
            return errors.not_a_log_command(command.name)
        if self.command_level >= SHARDING_LEVEL:
            request = strip_routing_key(request)
        return session_reply(
            self._session_table(),
            request,
            lambda inner: run_to_end(execute(db_index, inner)),
            user,
            self.command_level,
        )

    def _correct_time_in_steps(self, correction_ms: int) -> Steps[Reply]:
        """Change the clock correction. If time goes back, first delete expired keys in steps."""
        if correction_ms < self.correction_ms:
            yield from self._databases.sweep_all_expired()
        self._correct_time(correction_ms)
        return OK

    def _run_consistency_check(self, request: Request) -> Steps[Reply]:
        """Pass the frozen state to the consistency check hook, for a COMPARE request."""
        if self._on_consistency_check is not None:
            db_index, *healed = map(int, request[1:])
            yield from self._on_consistency_check(db_index, healed, self.freeze())
        return OK

    def set_consistency_check_hook(self, hook: ConsistencyCheckHook) -> None:
        """Install the hook that runs when the log contains a consistency check."""
        self._on_consistency_check = hook

    def _run_script(
        self,
        db_index: int,
        command: Command,
        request: Request,
        stamp_ms: int,
        execute: Execute,
        *,
        is_legacy_script: bool,
    ) -> Reply | Incremental[Reply]:
        """Run a scripting command: FCALL and FUNCTION on the libraries, others on the scripts.

        `execute` runs the commands that the script calls. `is_legacy_script` means that the log
        contains the script itself, so that every node runs it.
        """
        if command.name in _LIBRARY_COMMANDS:
            return self._libraries.run(
                db_index, command, request, stamp_ms, execute, is_legacy_script=is_legacy_script
            )
        return self._scripts.run(
            db_index, command, request, stamp_ms, execute, is_legacy_script=is_legacy_script
        )

    # Scripts run only once, on a fork of the leader's machine: see `leto.kv.script_effects`.

    def fork(self) -> "KeyValueMachine":
        """Return a copy-on-write copy of the machine that records the writes of scripts.

        The fork may be changed, but must be discarded before this machine changes again.
        """
        fork = KeyValueMachine(self._databases.fork(), self.users, self._sandbox)
        fork.correction_ms, fork.command_level = self.correction_ms, self.command_level
        fork._is_recording = True
        fork._parent_sessions, fork.shard_map = self._sessions, self.shard_map
        fork._read_prng = self._read_prng
        return fork

    @property
    def script_record(self) -> ScriptRecord:
        """The record of the current script's writes. Only a fork has one."""
        assert self._databases.script_record is not None, "it is one"
        return self._databases.script_record

    def _execute_and_record(self, db_index: int, request: Request) -> Reply | Incremental[Reply]:
        """Execute a script's command on a fork, and record it if it is a successful write.

        Return an error instead if the script has exceeded a limit, or would exceed it with this
        command.
        """
        record = self.script_record
        if not record.is_open:  # the caller is a session, not a script
            return self._execute_to_end(db_index, request)
        if record.exceeded_reason:
            return errors.script_limit_exceeded(record.exceeded_reason)
        command = command_for(unwrap_envelope(request))
        if isinstance(command, Command) and command.random_function is not None:
            # This read will not be replayed, so it must not advance the replicated PRNG.
            keyspace = self._databases[db_index]
            return run_to_end(
                call_or_error_reply(command.random_function, keyspace, request, self._read_prng)
            )
        if not isinstance(command, Command) or command.group == "scripting":
            # A nested script records its own commands.
            return self._execute_to_end(db_index, request)
        if command.name == "restore" and has_large_value(request[3]):
            return errors.DUMP_TOO_BIG_FOR_SCRIPT
        if command.name == "session":
            return self._execute_session(db_index, request)
        if command.kind is Kind.READ and command.function is not None:
            try:
                return command.function(self._databases[db_index], request, self.unix_ms)
            except CommandError as error:
                return error.reply
        if command.kind is Kind.WRITE and not record.has_space_for(request):
            return errors.script_limit_exceeded(record.exceeded_reason)
        if command.function is None:
            reply = self._execute_to_end(db_index, request)
        else:
            reply = self._run_command_function(command, db_index, request)
        if command.kind is Kind.WRITE and not isinstance(reply, ErrorReply):
            record.add(db_index, request)
        return reply

    def _execute_session(self, db_index: int, request: Request) -> Reply:
        """Execute a SESSION command that a script called, and record it as a single write.

        Its inner command is not recorded, because replaying the SESSION command executes it again.
        If the inner command is a script, only that script's writes are recorded.
        """
        if runs_script(unwrap_envelope(request)):
            return self._execute_to_end(db_index, request)
        self._is_recording = False
        reply = self._execute_to_end(db_index, request)
        self._is_recording = True
        self.script_record.add(db_index, request)
        return reply

    def _apply_script_effects(self, request: Request) -> Reply | Incremental[Reply]:
        """Apply an OUTCOME request: replay a script's writes, and return its recorded reply.

        If the script was sent in a session, the writes are applied at most once.
        """
        has_read, reply, writes, session_args = request[1], request[2], request[3], request[4:]
        if session_args:
            return apply_effects_in_session(
                self._session_table(),
                session_args,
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
        """Replay a script's encoded writes in steps, then return its decoded reply."""
        yield
        yield from self._replay_writes(writes)
        return decode_reply(reply)

    def _replay_writes(self, writes: bytes) -> Steps[None]:
        """Replay a script's encoded writes, and yield after each batch of arguments."""
        arg_count = 0  # since the last yield
        for request in decode_requests(writes):
            self._replay_write(request)
            arg_count += len(request)
            if arg_count >= _ARGS_PER_STEP:
                arg_count = 0
                yield

    def _replay_write(self, request: Request) -> None:
        """Execute one recorded write of a script, in the database that its prefix names."""
        db_index = 0
        if request[0] == DATABASE:
            db_index, request = int(request[1]), request[2:]
        if db_index >= DATABASE_COUNT:
            self._execute_to_end(db_index, request)  # internal databases produce no events
        else:
            self._execute_nested(db_index, request)

    def _needs_acl_check(self, name: bytes, request: Request) -> bool:
        """Return whether the commands that a request executes are checked against a user's rules.

        The server has already checked the command in SESSION PERFORM, but it cannot check what a
        script calls. Below command level 6, every request with `AS` is checked.
        """
        if self.command_level < SESSION_OWNERS_LEVEL:
            return True
        return runs_script(request) and not (self.users[name] or User()).allows_all

    def _executor_for_user(self, name: bytes, execute: Execute) -> Execute:
        """Wrap `execute` so that it rejects the commands that this user's ACL rules deny.

        Nested scripts inherit the user.
        """

        def execute_allowed(db_index: int, request: Request) -> "Reply | Incremental[Reply]":
            return execute(db_index, (AS_USER, name, *request) if runs_script(request) else request)

        return AsUser(self.users[name] or User(), execute_allowed)

    def _publish(self, command: Command, request: Request) -> int:
        """Deliver a message to other shards and to local subscribers, and count the latter."""
        _, channel, message = request
        if self.on_publish is not None:
            self.on_publish(request)
        return self.publish(channel, message, command.name == "spublish")

    def _execute_forwarded(self, db_index: int, request: Request) -> Reply | Incremental[Reply]:
        """Execute a write that a node of an earlier release forwarded to the leader."""
        if self._events is not None and request[0].upper() not in _PUBLISH_COMMANDS:
            return self._events.execute(db_index, request)
        return self.begin(in_database(db_index, request), self.stamp_ms)

    def _execute_transaction(self, watched: bytes, requests: bytes) -> Steps[Reply]:
        """Execute a transaction in steps, and return the replies to its commands.

        `watched` holds the encoded WATCH tokens, and `requests` the encoded commands. No command
        runs if a watched key has changed, or if the keys are not all in one slot of this shard.
        """
        if self.shard_map is not None:
            slot = yield from slot_of_transaction(watched, requests)
            if rejection := self.shard_map.check_slot(slot):
                return rejection
        for chunk in decode_request_chunks(watched):
            if not self._watch_tokens_match(chunk):
                return NULL_ARRAY
            if len(watched) > CHUNK_BYTES:
                yield
        begin = self.begin if self._events is None else self._events.begin
        on_progress = self.on_transaction_progress
        replies: list[Reply] = []
        for chunk in decode_request_chunks(requests):
            for request in chunk:
                if on_progress is not None:
                    on_progress(requests, len(replies))
                reply = begin(request, self.stamp_ms)
                replies.append(
                    (yield from reply.steps) if isinstance(reply, Incremental) else reply
                )
                if len(replies) % _REQUESTS_PER_STEP == 0:
                    yield
            if len(requests) > CHUNK_BYTES:
                yield
        if on_progress is not None:
            on_progress(requests, -1)
        return tuple(replies)

    def are_watched_keys_unchanged(self, watched: bytes) -> bool:
        """Return whether all keys in these encoded WATCH tokens are unchanged since WATCH."""
        return all(map(self._watch_tokens_match, decode_request_chunks(watched)))

    def _watch_tokens_match(self, tokens: Iterable[Request]) -> bool:
        """Return whether each (database, key, token) triple has the key's current WATCH token."""
        return all(
            watch_token_of(self._databases[int(db_index)], key) == token
            for db_index, key, token in tokens
        )

    def read(self, request: Request, stamp_ms: int) -> Reply:
        """Execute a read-only request on the current state, and return its reply.

        TTLs are relative to `stamp_ms`, which is the reader's Unix time.
        """
        return run_to_end(self.begin_read(request, stamp_ms))

    def begin_read(self, request: Request, unix_ms: int) -> Reply | Incremental[Reply]:
        """Start a read. Return its reply, or an `Incremental` if it takes long.

        The steps see the state as it is now, even if the machine changes between them.
        """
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
        """Start a read like `begin_read`, but hide keys that expire by `unix_ms`.

        They are hidden even if the log's time has not reached their expiry yet.
        """
        with self._databases.viewed_at(unix_ms):
            return self.begin_read(request, unix_ms)

    def _read(self, db_index: int, request: Request, unix_ms: int) -> Reply | Incremental[Reply]:
        """Execute a read-only transaction, WATCH, script or command in the given database."""
        if request[0] == TRANSACTION:
            _, watched, requests, *_ = request
            if self.shard_map is not None:
                slot = run_steps(slot_of_transaction(watched, requests))
                if rejection := self.shard_map.check_slot(slot):
                    return rejection
            if not self.are_watched_keys_unchanged(watched):
                return NULL_ARRAY
            # Start all reads now, so that they see the same state. Incremental reads continue on
            # their own views.
            on_progress = self.on_transaction_progress
            started_replies: list[Reply | Incremental[Reply]] = []
            for index, queued_request in enumerate(decode_requests(requests)):
                if on_progress is not None:
                    on_progress(requests, index)
                started_replies.append(self.begin_read(queued_request, unix_ms))
            is_incremental = any(isinstance(reply, Incremental) for reply in started_replies)
            steps = _collect_transaction_replies(started_replies, requests, on_progress)
            return Incremental(steps) if is_incremental else run_steps(steps)
        if request[0] == WATCH:
            keyspace = self._databases[db_index]
            if len(request) <= ELEMENTS_AT_ONCE:
                return tuple([watch_token_of(keyspace, key) for key in request[1:]])
            return Incremental(_watch_tokens_in_steps(keyspace.view(), request[1:]))

        def read(db_index: int, inner: Request) -> Reply:
            return run_to_end(call_or_error_reply(self._read, db_index, inner, unix_ms))

        execute: Execute = (
            read if self.shard_map is None else partial(_execute_if_local, self.shard_map, read)
        )
        while request[0] in (FORWARDED, DENY_GROWTH):  # these prefixes do not affect reads
            request = request[2:]
        if request[0] == AS_USER:
            execute, request = self._executor_for_user(request[1], execute), request[2:]
        command = command_for(request)
        if isinstance(command, ErrorReply):
            return command
        assert command.kind_of(request) is Kind.READ or command.group == "scripting", (
            _NOT_A_READ_MESSAGE
        )
        keyspace = self._databases[db_index]
        if command.function is not None:
            if len(request) > ELEMENTS_AT_ONCE:
                return chunked.execute_large_request(command, keyspace, request, unix_ms)
            return command.function(keyspace, request, unix_ms)
        if command.group == "scripting":
            return self._run_script(
                db_index, command, request, unix_ms, execute, is_legacy_script=False
            )
        self._read_prng.state += unix_ms  # avoids repeating the same sequence after a restart
        assert command.random_function is not None, "no other reads are left"
        return command.random_function(keyspace, request, self._read_prng)

    def read_must_wait(self, request: Request, stamp_ms: int) -> bool:
        """Return whether a read may touch a key that expires by `stamp_ms` but is still visible.

        Such a read must wait until the log's time has expired the key. Otherwise the key could
        appear expired on this node, and then be seen again on another.
        """
        next_expiry_ms = self.next_expiry_ms
        if next_expiry_ms is None or next_expiry_ms > stamp_ms:
            return False
        keyspace = self._databases.first
        if request[0] == DATABASE:
            keyspace, request = self._databases[int(request[1])], request[2:]
            if request[0] == TRANSACTION:
                requests = decode_requests(request[2])
                return any(
                    self.read_must_wait(queued_request, stamp_ms) for queued_request in requests
                )
        request = unwrap_envelope(request)
        command = command_for(request)
        if isinstance(command, ErrorReply):
            return False
        if not command.first_key or "movablekeys" in command.flags:
            return True  # it may read any key, or keys that its options name
        return any(keyspace.expires_by(key, stamp_ms) for key in command.keys_of(request))

    # Hooks and queries for this node's clients. None of this is replicated.

    def set_client_hooks(
        self,
        publish: Publish,
        on_users_changed: Callable[[int | None], None],
        on_settings_changed: Callable[[], None],
    ) -> None:
        """Install the hooks for published messages and for changes of users and settings.

        `on_users_changed` gets the log's Unix time, or None if the users came from a snapshot.
        """
        self.publish, self._on_users_changed = publish, on_users_changed
        self._on_settings_changed = on_settings_changed

    def set_flush_hook(self, hook: FlushHook) -> None:
        """Install the hook for FLUSHALL and FLUSHDB, also in scripts and transactions."""
        self._databases.on_flush = hook

    def configure_keyspace_events(self, classes: str) -> "KeyspaceEvents | KeyValueMachine":
        """Enable keyspace notifications for these event classes, or disable them if there are none.

        Return the object through which the log must be applied from now on.
        """
        self._events = KeyspaceEvents(self, self._execute_to_end, classes) if classes else None
        return self._events or self

    def is_read_only(self, request: Request) -> bool:
        """Return whether a request cannot write. For scripts and functions, their flags decide."""
        command = command_for(request)
        if isinstance(command, ErrorReply) or command.kind is not Kind.WRITE:
            return True
        if command.name in {"eval", "evalsha"}:
            return self._scripts.is_read_only(request)
        if command.name in {"function", "script"}:
            return "write" not in command.subcommand_of(request).categories
        return command.name == "fcall" and self._libraries.is_read_only(request)

    def is_script_cached(self, request: Request) -> bool:
        """Return whether this request's script will stay cached for EVALSHA for a while.

        If so, no log entry is needed to cache it. This is always true for FCALL.
        """
        return request[0].upper() == b"FCALL" or self._scripts.is_cached(request)

    def script_counts(self) -> dict[str, int]:
        """Return the INFO fields that count scripts, functions and libraries."""
        scripts = self._databases[SCRIPTS_DB].key_count
        return {"number_of_cached_scripts": scripts, **self._libraries.counts()}

    def parse_blocking(
        self, db_index: int, request: Request
    ) -> tuple[BlockingCommand, int] | ErrorReply:
        """Parse a blocking command and its timeout in milliseconds, or return an error reply.

        Call this when the client starts to wait, because a stream ID of `$` is resolved now.
        """
        return call_or_error_reply(parse_blocking, self._databases[db_index], request)


def _execute_if_local(
    shard_map: ShardMap, execute: Execute, db_index: int, request: Request
) -> Reply | Incremental[Reply]:
    """Execute a script's command, or reject it if its keys are not in one slot of this shard.

    This can happen only if the script uses keys that it has not declared.
    """
    rejection = shard_map.check(request)
    if rejection is None:
        return execute(db_index, request)
    return rejection if rejection is CROSS_SLOT else _NON_LOCAL_KEY


def _execute_for_user(
    user: bytes, execute: Execute, db_index: int, request: Request
) -> Reply | Incremental[Reply]:
    """Execute a command of a script or session, and pass the user on to nested ones."""
    request_with_user = (
        (AS_USER, user, *request) if runs_script(request) else with_user(user, request)
    )
    return execute(db_index, request_with_user)


def _watch_tokens_in_steps(keyspace: Keyspace, keys: Request) -> Steps[Reply]:
    """Compute the WATCH tokens of very many keys in steps. `keyspace` must be a view."""
    tokens: list[bytes] = []
    for chunk in iter_chunks(keys):
        tokens += [watch_token_of(keyspace, key) for key in chunk]
        yield
    return tuple(tokens)


def _collect_transaction_replies(
    started_replies: list[Reply | Incremental[Reply]],
    requests: bytes,
    on_progress: TransactionProgressHook | None,
) -> Steps[Reply]:
    """Finish the reads of a read-only transaction in order, and return their replies."""
    replies: list[Reply] = []
    for index, reply in enumerate(started_replies):
        if isinstance(reply, Incremental):
            if on_progress is not None:
                on_progress(requests, index)
            replies.append((yield from reply.steps))
        else:
            replies.append(reply)
    if on_progress is not None:
        on_progress(requests, -1)
    return tuple(replies)


def deny_growth(request: Request, error: ErrorReply) -> Request:
    """Add a `DENY_GROWTH` prefix to a script request. Return other requests unchanged.

    The script's commands that could add data then fail with the given error. This is used while
    memory or a disk is full.
    """
    db_index, inner = (request[1], request[2:]) if request[0] == DATABASE else (b"0", request)
    forward_prefix, inner = (inner[:2], inner[2:]) if inner[0] == FORWARDED else ((), inner)
    if runs_script(inner[2:] if inner[0] == AS_USER else inner):
        return (DATABASE, db_index, *forward_prefix, DENY_GROWTH, error.message.encode(), *inner)
    return request
