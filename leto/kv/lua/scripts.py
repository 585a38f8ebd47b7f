"""EVAL, EVALSHA and SCRIPT: programs of commands that are done as one.

Responsible for which scripts are known, for what a script may call, and for undoing what one has
changed that needed too much. How Lua runs is known to `leto.kv.lua`.

The leader runs a script, and the log has what it did (`leto.kv.script_effects`). A log of before that has the
script itself, and every node runs it. Every node keeps the source, so that EVALSHA finds it at whichever
leads next. A script that came by EVAL is forgotten when it has not come for an hour; one of SCRIPT LOAD
stays.
"""

from collections.abc import Callable, Sequence
from functools import partial
from hashlib import sha1
from typing import Final

import attrs

from leto.kv import errors
from leto.kv.acl import User
from leto.kv.commands.table import Command, Kind, find_command, help_or_error
from leto.kv.errors import CommandError, call_or_error_reply, required
from leto.kv.generic.dumps import dump_bytes_min
from leto.kv.lua import SCRIPT_FLAGS, LimitExceeded, Sandbox, ScriptResult, compile_script
from leto.kv.lua.interpreter import MEMORY_BYTES_MAX, TOO_MANY_COLLISIONS, Interpreter
from leto.kv.lua.sandbox import CompiledScript
from leto.kv.lua.script_cache import SourceCache
from leto.kv.requests.blocking import may_block
from leto.kv.requests.classify import may_grow, runs_script
from leto.kv.storage.databases import DATABASE_COUNT, SCRIPTS_DB, Databases, ScriptRecord
from leto.resp import OK, PONG, ErrorReply, Reply, Request, parse_integer
from leto.steps import Incremental, Steps, run_to_end

Execute = Callable[[int, Request], Reply | Incremental[Reply]]
"""Executes a request in a database."""

_EVAL_CACHE_TTL_MS: Final = 3_600_000
# What a command counts for, of the steps that a script may take; and each of its looks.
_CALL_STEPS: Final = 400
_STEPS_PER_WORK_UNIT: Final = 5
_LEGACY_CALL_STEPS: Final = 500  # in a log of before outcomes: nodes of that time count so
_CONNECTION_COMMANDS: Final = frozenset({"echo", "ping", "select", "time"})
_SHEBANG: Final = b"#!"
_UNKNOWN_COMMAND: Final = ErrorReply("ERR Unknown Redis command called from script")
_WRONG_ARITY: Final = ErrorReply("ERR Wrong number of args calling Redis command from script")
_NOT_ALLOWED: Final = ErrorReply("ERR This Redis command is not allowed from script")
_READ_ONLY: Final = ErrorReply("ERR Write commands are not allowed from read-only scripts.")
_TOO_LARGE_TO_DUMP: Final = ErrorReply("ERR the value is too large for DUMP in a script")
_NO_SCRIPT: Final = ErrorReply("NOSCRIPT No matching script. Please use EVAL.")
_NO_SUCH_SCRIPT: Final = ErrorReply("NOSCRIPT No matching script.")


class Scripts:
    """Runs the scripts of one machine.

    Args:
        databases: which they change; their sources are kept there, too.
        sandbox: runs them.
    """

    def __init__(self, databases: Databases, sandbox: Sandbox) -> None:
        self._databases = databases
        self._sandbox = sandbox
        self._sources = SourceCache(databases, SCRIPTS_DB)

    def run(
        self,
        number: int,
        command: Command,
        arguments: Request,
        stamp_ms: int,
        execute: Execute,
        *,
        is_legacy_script: bool,
    ) -> Reply | Incremental[Reply]:
        """Answer EVAL and its relatives, or SCRIPT, for a client whose database has that number.

        `is_legacy_script`: the log has the script itself, so each node runs it, and its bounds are older.
        """
        if command.name == "script":
            return self._run_script_subcommand(arguments)
        return self._eval(
            number, command, arguments, stamp_ms, execute, is_legacy_script=is_legacy_script
        )

    def _eval(
        self,
        number: int,
        command: Command,
        arguments: Request,
        stamp_ms: int,
        execute: Execute,
        *,
        is_legacy_script: bool,
    ) -> Reply | Incremental[Reply]:
        """EVAL | EVALSHA | EVAL_RO | EVALSHA_RO script keys [key ...] [argument ...]."""
        name, script = command.name, arguments[1]
        key_count = read_key_count(arguments, errors.NOT_AN_INTEGER)
        is_digest = name.startswith("evalsha")
        digest = script.lower() if is_digest else _sha1_hex(script)
        source = self._sources.get(digest) if is_digest else script
        if source is None:
            return _NO_SCRIPT
        compiled, flags = _compile_with_flags(source)
        is_read = not is_legacy_script and self._databases.script_record is None
        may_write = not is_read and (flags is None or b"no-writes" not in flags)
        if name.endswith("_ro"):
            may_write = False
        elif not is_read:
            self._sources.store_for(_EVAL_CACHE_TTL_MS, digest, source)
        if flags is not None:
            execute = apply_flags(self._databases, execute, flags)
        keys, rest = arguments[3 : 3 + key_count], arguments[3 + key_count :]
        running = ScriptContext(
            self._databases,
            number,
            stamp_ms,
            execute,
            may_write=may_write,
            is_legacy_script=is_legacy_script,
        )
        run = partial(
            self._sandbox.run,
            Interpreter.run_script,
            compiled,
            (digest.decode(), stamp_ms, keys, rest, running),
            is_legacy_script=is_legacy_script,
        )
        return running.run(self._sandbox, run)

    def is_read_only(self, arguments: Request) -> bool:
        """Whether the script of an EVAL or EVALSHA says that it writes nothing."""
        is_digest = arguments[0].upper() == b"EVALSHA"
        source = self._sources.get(arguments[1].lower()) if is_digest else arguments[1]
        if source is None or not source.startswith(_SHEBANG):
            return False
        prepared = call_or_error_reply(_compile_with_flags, source)
        return isinstance(prepared, tuple) and b"no-writes" in (prepared[1] or ())

    def is_cached(self, arguments: Request) -> bool:
        """Whether the cluster will know the script of an EVAL or EVALSHA for a while."""
        is_digest = arguments[0].upper() == b"EVALSHA"
        digest = arguments[1].lower() if is_digest else _sha1_hex(arguments[1])
        return self._sources.is_stored_for(_EVAL_CACHE_TTL_MS, digest)

    def _run_script_subcommand(self, arguments: Request) -> Reply:
        """SCRIPT EXISTS digest [digest ...] | FLUSH [ASYNC | SYNC] | KILL | LOAD script | SHOW digest | HELP."""
        subcommand, words = arguments[1].upper(), arguments[2:]
        match subcommand, words:
            case b"EXISTS", (_, *_):
                known = [self._sources.get(digest.lower()) for digest in words]
                return tuple([int(source is not None) for source in known])
            case b"LOAD", (source,):
                _compile_with_flags(source)
                self._sources.store(_sha1_hex(source), source)
                return _sha1_hex(source)
            case b"SHOW", (digest,):
                shown = self._sources.get(digest.lower())
                return _NO_SUCH_SCRIPT if shown is None else shown
            case b"FLUSH", () | (_,):
                if words and words[0].upper() not in {b"ASYNC", b"SYNC"}:
                    return ErrorReply("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
                self._sources.clear()
                return OK
            case b"KILL", ():
                return ErrorReply("NOTBUSY No scripts in execution right now.")
        return help_or_error(arguments)


def _finish_in_steps(record: ScriptRecord, steps: Steps[ScriptResult]) -> Steps[Reply]:
    return _result_to_reply(record, (yield from steps))


def _reply_after_yield(reply: Reply) -> Steps[Reply]:
    yield
    return reply


def _result_to_reply(record: ScriptRecord, ran: ScriptResult) -> Reply:
    if isinstance(ran, LimitExceeded):
        record.set_exceeded(ran.reason)
        return errors.script_limit_exceeded(ran.reason)
    return ran


def read_key_count(arguments: Request, no_number: ErrorReply) -> int:
    """How many keys EVAL or FCALL says that it is given."""
    key_count = required(parse_integer(arguments[2]), no_number)
    if key_count > len(arguments) - 3:
        raise CommandError(errors.TOO_MANY_KEYS)
    if key_count < 0:
        raise CommandError(errors.NEGATIVE_KEY_COUNT)
    return key_count


def apply_flags(databases: Databases, execute: Execute, flags: Sequence[bytes]) -> Execute:
    """Return what executes the commands of a script or function that declares these flags.

    Raises:
        CommandError: the script may not start, because memory or a disk is full.
    """
    record = databases.script_record
    if record is not None and record.admission is not None:
        record.admission.check_flags(flags)
    return execute.for_script(flags) if isinstance(execute, DenyGrowth) else execute


@attrs.frozen
class DenyGrowth:
    """Rejects each command that can add data, even in the middle of a script.

    Only for logs that contain the scripts themselves (command level 2 or less), whose results must
    not change. Scripts that the leader runs follow `leto.kv.storage.admission`.
    """

    execute: Execute  # anything
    rejection: ErrorReply

    def __call__(self, number: int, request: Request) -> Reply | Incremental[Reply]:
        """Execute a request in a database, or refuse it."""
        return self.rejection if may_grow(request) else self.execute(number, request)

    def for_script(self, flags: Sequence[bytes]) -> Execute:
        """What executes the commands of a script that says what it needs."""
        if b"allow-oom" in flags:
            return self.execute
        if b"no-writes" not in flags:
            raise CommandError(self.rejection)
        return self


@attrs.frozen
class AsUser:
    """Executes what a user may do."""

    user: User
    execute: Execute  # anything

    def __call__(self, number: int, request: Request) -> Reply | Incremental[Reply]:
        """Execute a request in a database, or refuse it."""
        denied = self.user.check(request)
        return self.execute(number, request) if denied is None else denied.error_in_script


@attrs.define(eq=False)
class ScriptContext:
    """What a script or function that runs may call."""

    _databases: Databases
    _db_index: int
    _stamp_ms: int
    _execute: Execute
    _may_write: bool
    is_legacy_script: bool
    call_steps: int = 0  # of the last command
    may_pause: bool = False
    _steps: int = 0  # of a script that does not run on a fork

    def __attrs_post_init__(self) -> None:
        record = self._databases.script_record
        self.may_pause = record is not None and record.may_pause

    def run(
        self, sandbox: Sandbox, run: Callable[..., ScriptResult | Incremental[ScriptResult]]
    ) -> Reply | Incremental[Reply]:
        """Run the script, and take back what it has changed if it needs too much.

        On a fork nothing can be taken back: `leto.kv.script_effects` makes a new fork.

        Args:
            sandbox: in which the script runs.
            run: `Sandbox.run` with all arguments except `is_jit`.
        """
        record = self._databases.script_record
        if record is not None:
            ran = run(is_jit=record.is_jit)
            if isinstance(ran, Incremental):
                return Incremental(_finish_in_steps(record, ran.steps))
            return _result_to_reply(record, ran)
        if self._may_write:
            with self._databases.undoable() as log:
                ran = run_to_end(run())
                if isinstance(ran, LimitExceeded):
                    log.undo()
        else:
            number = self._db_index  # the script may select another database
            ran = run_to_end(run())
            if ran is TOO_MANY_COLLISIONS:
                self._db_index = number
                ran = run_to_end(run(is_jit=True))
        reply = errors.script_limit_exceeded(ran.reason) if isinstance(ran, LimitExceeded) else ran
        if not self.is_legacy_script and sandbox.should_end_turn(self._steps):
            return Incremental(_reply_after_yield(reply))
        return reply

    def call(self, request: Request) -> Reply | Incremental[Reply]:
        """Execute a command of the script."""
        self.call_steps = _LEGACY_CALL_STEPS if self.is_legacy_script else _CALL_STEPS
        command = find_command(request[0])
        if command is None:
            return _UNKNOWN_COMMAND
        if not command.accepts_arg_count(len(request)):
            return _WRONG_ARITY
        if command.name in _CONNECTION_COMMANDS:
            return self._run_connection_command(command.name, request)
        # As in a transaction, a blocking pop does not wait. Earlier releases, like Redis 7.0, refuse it.
        is_pop = command.is_blocking and command.group != "stream" and not self.is_legacy_script
        if not command.runs_in_machine or ("noscript" in command.flags and not is_pop):
            return _NOT_ALLOWED
        if command.name == "session" and not self.is_legacy_script and runs_script(request):
            return _NOT_ALLOWED
        if command.is_blocking and not is_pop and may_block(request):
            name = request[0].decode("utf-8", "surrogateescape")
            return ErrorReply(f"ERR {name} command is not allowed with BLOCK option from scripts")
        if command.kind is Kind.WRITE and not self._may_write:
            return _READ_ONLY
        if command.kind is Kind.WRITE and (full := self._admit(command, request)) is not None:
            return full
        if command.kind is Kind.READ:
            self._databases.scripts_have_read = True
        self._databases.script_calls[command.name] += 1
        if self._databases.on_script_call is not None:
            self._databases.on_script_call(self._db_index, request)
        keyspace = self._databases[self._db_index]
        is_dump = command.name == "dump" and not self.is_legacy_script
        if is_dump and dump_bytes_min(keyspace.get(request[1])) > MEMORY_BYTES_MAX:
            return _TOO_LARGE_TO_DUMP  # now, and not after seconds of work on its checksum
        before = keyspace.work_done
        reply = self._execute(self._db_index, request)
        if not self.is_legacy_script:
            self.call_steps += (keyspace.work_done - before) * _STEPS_PER_WORK_UNIT
            self.count_steps(self.call_steps)
        return reply

    def _admit(self, command: Command, request: Request) -> ErrorReply | None:
        """Return the error for a write that full memory or a full disk does not allow."""
        record = self._databases.script_record
        admission = None if record is None else record.admission
        if admission is None or command.group == "pubsub" or not self.allows(request):
            return None  # neither a message nor a forbidden command counts as a write
        return None if admission.admit_write(may_grow=may_grow(request)) else admission.error

    def count_steps(self, steps: int) -> None:
        """Remember how much the script does, so that other clients are served between scripts."""
        if self._databases.script_record is not None:
            self._databases.script_record.steps += steps
        else:
            self._steps += steps

    def allows(self, request: Request) -> bool:
        """Whether the script's user may do that.

        Raises:
            ValueError: there is no such command.
        """
        if find_command(request[0]) is None:
            raise ValueError("Invalid command passed to redis.acl_check_cmd()")
        execute = self._execute
        return not isinstance(execute, AsUser) or execute.user.check(request) is None

    def _run_connection_command(self, name: str, request: Request) -> Reply:
        if name == "time":
            seconds, milliseconds = divmod(self._stamp_ms, 1000)
            return b"%d" % seconds, b"%d" % (milliseconds * 1000)
        if name == "select":
            number = parse_integer(request[1])
            if number is None or not 0 <= number < DATABASE_COUNT:
                return errors.NOT_AN_INTEGER if number is None else errors.NO_SUCH_DATABASE
            self._db_index = number
            return OK
        return request[1] if len(request) > 1 else PONG


def _sha1_hex(source: bytes) -> bytes:
    return sha1(source, usedforsecurity=False).hexdigest().encode()


def _compile_with_flags(source: bytes) -> tuple[CompiledScript, list[bytes] | None]:
    """Compile a script; its first line may have flags."""
    flags: list[bytes] | None = None
    if source.startswith(_SHEBANG):
        line, end, body = source.partition(b"\n")
        if not end:
            raise CommandError(ErrorReply("ERR Invalid script shebang"))
        engine, *options = line.split()
        if engine != b"#!lua":
            raise _shebang_error("Unexpected engine in script shebang", engine)
        flags = []
        for option in options:
            if not option.startswith(b"flags="):
                raise _shebang_error("Unknown lua shebang option", option)
            flags = [flag for flag in option.removeprefix(b"flags=").split(b",") if flag]
            for flag in flags:
                if flag not in SCRIPT_FLAGS:
                    raise _shebang_error("Unexpected flag in script shebang", flag)
        source = b"\n" + body  # so that errors name the right line
    compiled = compile_script(source)
    if isinstance(compiled, ErrorReply):
        raise CommandError(compiled)
    return compiled, flags


def _shebang_error(text: str, word: bytes) -> CommandError:
    return CommandError(ErrorReply(f"ERR {text}: {word.decode('utf-8', 'surrogateescape')}"))
