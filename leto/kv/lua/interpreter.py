"""One Lua, in which scripts and functions run one after the other.

Responsible for what goes into Lua and comes out, and for the bounds of a run: memory, steps and time. What a
command does is known to the caller.

Lua reports an error by a jump to the last protected call. If lupa makes a Lua value at that moment, the
jump skips the end of lupa's functions: Python then waits forever for a lock that its own thread holds, or
the process is aborted. So Lua must have no reason for an error while lupa works:

1. Lua has `_RESERVE_BYTES` more than a script may use. Each function of Python that Lua calls first checks
   that the reserve is untouched. A value that may be larger than the reserve is compared with the memory
   that is left, and made without a limit.
2. The key of a table is never nil or NaN.
3. The functions that Lua calls raise no exception. They return the error, and the prelude raises it.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from hashlib import sha1
from typing import TYPE_CHECKING, Final, Protocol, TypeAlias, TypeVar

import attrs

from leto.kv.commands.table import REDIS_VERSION
from leto.kv.lua import lupa_loader
from leto.kv.lua.conversion import (
    DEPTH_MAX,
    SAMPLED_BYTES,
    HashCollisionCounter,
    flat_array_bytes,
    measure_reply,
    to_array,
    to_integer,
    to_lua,
    to_reply,
    to_request,
    to_text,
)
from leto.kv.lua.guards import GUARDS
from leto.kv.lua.libraries import LIBRARIES, Function, Library, LibraryError, LuaTable, Value
from leto.kv.lua.luajit_fallback import JIT_PRELUDE
from leto.kv.lua.patterns import PATTERNS
from leto.kv.lua.prelude import PRELUDE
from leto.kv.lua.registration import Registration
from leto.kv.storage.databases import request_size_bytes
from leto.resp import OK, RESP3, ErrorReply, Reply, Request
from leto.steps import ELEMENTS_AT_ONCE, ELEMENTS_PER_STEP, Incremental, Steps, run_steps

if TYPE_CHECKING:
    from lupa.lua51 import LuaRuntime

MEMORY_BYTES_MAX: Final = 128 * 1024 * 1024  # of a script
# For scripts in logs that are older than outcomes: nodes of that time have this limit.
_LEGACY_MEMORY_BYTES_MAX: Final = 64 * 1024 * 1024
_REPLY_BYTES_MAX: Final = 64 * 1024 * 1024  # of the reply to one of its commands
# Of strings that Python copies out of Lua for one command, function or result. A table may have one string
# many times.
_COPIED_BYTES_MAX: Final = 256 * 1024 * 1024
_RESERVE_BYTES: Final = 1024 * 1024
_SMALL_REPLY_BYTES_MAX: Final = (
    _RESERVE_BYTES // 16
)  # the reserve has room for strings of this size
_REUSE_BYTES_MAX: Final = 4 * 1024 * 1024  # with more of them left, a Lua is not used again
_CACHED_SCRIPTS_MAX: Final = 500

STEPS_MAX: Final = 20_000_000  # instructions of Lua's without a pause: about 0.2 s
_TOTAL_STEPS_MAX: Final = 50 * STEPS_MAX
_STEPS_BETWEEN_PAUSES: Final = STEPS_MAX // 20
_TICK_STEPS: Final = 10_000
# Of the node's turn. Only scripts whose single steps are slow get this far, such as `..` of huge strings.
TIME_MAX_US: Final = 4_000_000
_SLOW_STEPS_PER_US: Final = 10  # what time counts for, when the leader decides to serve others
_VALUE_STEPS: Final = 100  # what a library counts for, for each value in a table
_BYTES_PER_STEP: Final = 8
# Of strings that Lua takes for alike, a script may make so many that Lua looks at this number of others:
# that takes about 0.5 s. Beyond that, see `jit`. Few strings do not count, since their command takes longer.
_COLLISIONS_MAX: Final = 50_000_000
_FREE_COLLISIONS: Final = 1_000

_VALUE_OVERHEAD_BYTES: Final = 40  # that a short string takes, and its place, beside its bytes
_VALUES_AT_ONCE: Final = 100  # lupa takes time with the square of their number

# What the prelude says of a script, before its values.
_DONE: Final = 1
_FLAT_ARRAY: Final = 2  # an array of texts and numbers, one by one
_FAILED: Final = 3
_PAUSED: Final = 4

# What the prelude is told behind a value.
_PAUSE: Final = 1
_ABORT: Final = 2
_WAIT: Final = 3
_MORE: Final = 4
_ARRAY: Final = 5  # its members follow
_STATUS: Final = 6  # the value is its text

_OK: Final = (b"OK", _STATUS)


class ScriptHost(Protocol):
    """What a script that runs may ask for."""

    call_steps: int  # what the last command counts for
    may_pause: bool  # others may be served before the script ends

    def call(self, request: Request) -> Reply | Incremental[Reply]:
        """Execute a command of the script."""
        ...

    def allows(self, request: Request) -> bool:
        """Tell if the script's user may do that."""
        ...

    def count_steps(self, steps: int) -> None:
        """Hear how much was done."""
        ...


class _NoScriptHost:
    """Of a library that registers its functions: it sees no commands."""

    call_steps = 0
    may_pause = False

    def call(self, _request: Request) -> Reply:
        raise AssertionError("there is no redis.call")

    def allows(self, _request: Request) -> bool:
        raise AssertionError("there is no redis.acl_check_cmd")

    def count_steps(self, steps: int) -> None:
        pass


_NO_SCRIPT_HOST: Final = _NoScriptHost()


@attrs.frozen
class LimitExceeded:
    """The script needed more than one may have; what it has changed is to be undone."""

    reason: str


_TOO_MANY_STEPS: Final = LimitExceeded("too many steps")
_TOO_MUCH_MEMORY: Final = LimitExceeded("too much memory")
TOO_MUCH_TIME: Final = LimitExceeded("too much time")
TOO_MANY_COLLISIONS: Final = LimitExceeded(
    "too much time for long strings that differ in only a few characters"
)

Result = TypeVar("Result")

ScriptResult: TypeAlias = Reply | LimitExceeded

Clock: TypeAlias = Callable[[], int]
"""Tells for how many microseconds the node has been in its turn, and so has served no other clients."""


def _reject_attribute_access(_owner: object, _name: object, _is_setting: bool) -> str:  # noqa: FBT001 - lupa's
    raise AttributeError("a script sees nothing of Python's objects")


def new_lua_runtime(
    memory_bytes_max: int = MEMORY_BYTES_MAX, *, is_jit: bool = False
) -> "LuaRuntime":
    """Make a Lua that knows nothing of scripts yet."""
    lua = lupa_loader.load_lupa(is_jit=is_jit).LuaRuntime(
        encoding=None,
        register_eval=False,
        register_builtins=False,
        unpack_returned_tuples=True,
        attribute_filter=_reject_attribute_access,
        max_memory=memory_bytes_max,
    )
    # Lua notes which of its values Python refers to. These places are free from now on, so that a
    # note takes no memory.
    places = [lua.table() for _ in range(2 * _VALUES_AT_ONCE)]
    del places
    lua.eval(b"function() end")(object())
    lua.gccollect()  # frees the place for a Python object that Lua refers to
    return lua


class Interpreter:
    """A Lua with what scripts find in it.

    Args:
        is_logged: the log has the scripts themselves, so they find all as in earlier releases.
        is_jit: the Lua is LuaJIT, not Lua 5.1.
        clock: without one, only steps and memory limit a script.
    """

    # What `close` deletes; mypyc asks for the names.
    __deletable__ = [  # noqa: RUF012 - mypyc reads a list and nothing else
        "_resume",
        "_lua",
        "_prepare",
        "_run_function",
        "_run_library",
        "_run_script",
        "_used_bytes",
        "null",
    ]

    def __init__(
        self, *, is_legacy_script: bool = False, is_jit: bool = False, clock: Clock | None = None
    ) -> None:
        assert clock is None or not is_legacy_script, (
            "all nodes must agree on how a script of the log ends"
        )
        self._clock = clock
        self.is_legacy_script = is_legacy_script
        self.is_jit = is_jit
        self._lupa = lupa_loader.load_lupa(is_jit=is_jit)
        self.is_tainted = False  # a script has left something that the next one could notice
        self.json_settings: dict[bytes, Value] = {}  # those that differ from the defaults
        self.registration = Registration(self)
        self._bytes_max = _LEGACY_MEMORY_BYTES_MAX if is_legacy_script else MEMORY_BYTES_MAX
        self._lua = new_lua_runtime(self._bytes_max + _RESERVE_BYTES, is_jit=is_jit)
        self._used_bytes: Callable[[], int] = self._lua.get_memory_used
        self._functions: dict[bytes, Value] = {}  # by their compiled code
        # Of the script that runs:
        self._name = self._source_name = ""
        self._host: ScriptHost = _NO_SCRIPT_HOST
        self._exceeded_limit: LimitExceeded | None = None
        self._host_exception: BaseException | None = None  # raised by a command
        self._lua_steps = self._other_steps = 0  # since the last pause
        self._steps_before_pause = 0
        self._last_clock_us = 0  # what the clock told last
        self._copied_bytes = 0
        self._next_pause_steps = _STEPS_BETWEEN_PAUSES
        self._is_resp3 = False
        self._command_steps: Iterator[None] = iter(())  # that takes several steps
        self._collision_counter = HashCollisionCounter()
        self._collision_count = 0  # at strings that are alike
        self._reply_chunks: Iterator[tuple[Reply, ...]] = iter(())  # of a reply that is on its way
        self._prng_state = 0
        self._idle_bytes = 0  # that Lua has without a script
        self.null: object = self._lua.eval(b"newproxy()")
        ordered_next = self._lua.execute(JIT_PRELUDE) if is_jit else None
        begin = self._lua.eval(b"loadstring(...)", PRELUDE)
        patterns = None if is_legacy_script else self._lua.execute(PATTERNS, name=b"=guards")
        add_guards = None if is_legacy_script else self._lua.compile(GUARDS, name=b"=guards")
        functions = begin(
            self.make_table(self._prelude_bindings()), ordered_next, patterns, add_guards
        )
        self._idle_bytes = self._used_bytes()
        (
            self._prepare,
            self._run_script,
            self._run_library,
            self._run_function,
            self._resume,
        ) = functions

    def close(self) -> None:
        """Free Lua's memory now, and not when Python finds out that nothing refers to it."""
        self._functions.clear()
        del self._prepare, self._run_script, self._run_library, self._run_function, self._resume
        del self._lua, self._used_bytes, self.null

    def run_script(
        self,
        code: bytes,
        name: str,
        seed: int,
        keys: Request,
        arguments: Request,
        caller: ScriptHost,
    ) -> ScriptResult | Incremental[ScriptResult]:
        """Run a compiled script to its end, or to the end of what it may use.

        Args:
            code: what `compile_script` has returned.
            name: for errors: the script's digest.
            seed: what `math.random` begins with.
            keys: the script's KEYS.
            arguments: its ARGV.
            caller: executes its commands.
        """
        self._reset_for_run(name, "@user_script", seed, caller)
        function = self._load_function(code, is_library=False)
        return self._run_with_args(self._run_script, (function,), keys, arguments)

    def run_function(
        self,
        code: bytes,
        name: bytes,
        seed: int,
        keys: Request,
        arguments: Request,
        caller: ScriptHost,
    ) -> ScriptResult | Incremental[ScriptResult]:
        """Run a function that the library of this code registers; the rest is as for a script."""
        self._reset_for_run(to_text(name), "@user_function", seed, caller)
        self.registration = Registration(self)
        function = self._load_function(code, is_library=True)
        return self._run_with_args(self._run_function, (function, name), keys, arguments)

    def run_library(self, code: bytes) -> ScriptResult | Incremental[ScriptResult]:
        """Let a library register its functions: see `registration`."""
        self._reset_for_run("", "@user_function", 0, _NO_SCRIPT_HOST)
        self.registration = Registration(self)
        return self._call_lua(self._run_library, (self._load_function(code, is_library=True),))

    # --- a run ---------------------------------------------------------------------------

    def _reset_for_run(self, name: str, source_name: str, seed: int, caller: ScriptHost) -> None:
        self._name, self._source_name = name, source_name
        self._host, self._exceeded_limit = caller, None
        self._lua_steps = self._other_steps = self._steps_before_pause = self._collision_count = 0
        self._collision_counter.clear()
        self._next_pause_steps = _STEPS_BETWEEN_PAUSES
        self._is_resp3 = False
        self._seed(seed)

    def _load_function(self, code: bytes, *, is_library: bool) -> Value:
        """What Lua has made of compiled code."""
        function = self._functions.get(code)
        if function is None:
            if len(self._functions) >= _CACHED_SCRIPTS_MAX:
                del self._functions[next(iter(self._functions))]
            function = self._functions[code] = self._prepare(code, is_library)
        return function

    def _run_with_args(
        self,
        perform: Callable[..., Value],
        first: tuple[Value, ...],
        keys: Request,
        arguments: Request,
    ) -> ScriptResult | Incremental[ScriptResult]:
        values = keys + arguments
        if not self._has_memory_for(request_size_bytes(values), len(values) or 1):
            return _TOO_MUCH_MEMORY
        if len(values) > _VALUES_AT_ONCE:
            table = self._call_without_memory_limit(self.make_table, values)
            return self._exceeded_limit or self._call_lua(perform, (*first, len(keys), table))
        return self._call_lua(perform, (*first, len(keys), *values))

    def _call_lua(
        self, perform: Callable[..., Value], values: tuple[Value, ...] = ()
    ) -> ScriptResult | Incremental[ScriptResult]:
        """Let Lua perform something; return what came of it."""
        if self._clock is not None:
            self._last_clock_us = self._clock()
        try:
            told = perform(*values)
            if isinstance(told, int) and told == _PAUSED:
                return Incremental(self._resume_in_steps())
            ran = self._exceeded_limit or self._decode_result(told)
        except (self._lupa.LuaMemoryError, LibraryError):  # the second one: of `items`
            ran = _TOO_MUCH_MEMORY
        except self._lupa.LuaError as error:
            ran = ErrorReply(f"ERR {error}")
        self._host = _NO_SCRIPT_HOST  # it knows the data as they are now
        if self.json_settings:
            self.json_settings.clear()
        if self._host_exception is not None:
            raise self._host_exception
        if isinstance(ran, LimitExceeded) or self._used_bytes() > _REUSE_BYTES_MAX:
            self.is_tainted = True  # Lua 5.1 does not collect garbage when its memory runs out
        return ran

    def _resume_in_steps(self) -> Steps[ScriptResult]:
        """Go on with a script that makes pauses."""
        while True:
            yield
            self._steps_before_pause += self._lua_steps + self._other_steps
            self._lua_steps = self._other_steps = 0
            self._next_pause_steps = _STEPS_BETWEEN_PAUSES
            ran = self._call_lua(self._resume)
            if not isinstance(ran, Incremental):
                return ran

    def _decode_result(self, told: Value) -> ScriptResult:
        """What the prelude tells of a script that has ended."""
        if not isinstance(told, tuple):
            assert told == _FLAT_ARRAY, told
            return ()  # nothing comes behind it
        kind: int = told[0]
        self._copied_bytes = 0
        if kind == _FLAT_ARRAY:
            return to_array(self, list(told[1:]))
        if kind == _DONE:
            value = told[1]
            if type(value) is int:
                return to_integer(value)
            return (
                value
                if isinstance(value, bytes)
                else self._call_without_memory_limit(to_reply, self, value)
            )
        _, text, line = told
        if text == b"ERR not enough memory":
            return _TOO_MUCH_MEMORY
        place = f" script: {self._name}, on {self._source_name}:{line}."
        return ErrorReply(to_text(text) + (place if self._name else ""))

    # --- what Lua calls: these raise no exception ---------------------------------------------

    def _prelude_bindings(self) -> Mapping[Value, Value]:
        libraries = {
            name: self.make_library_table(library(self)) for name, library in LIBRARIES.items()
        }
        return {
            b"call": self._call_command,
            b"wait": self._resume_command,
            b"more": self._next_reply_chunk,
            b"ticked": self._on_tick,
            b"is_late": self._poll_limits,
            b"spread": self._call_with_unpacked_table,
            b"spoil": self._mark_tainted,
            b"random": self._random,
            b"seed": self._seed,
            b"setresp": self._set_protocol,
            b"sha1hex": partial(self._call_library_function, _sha1hex),
            b"allows": partial(self._call_library_function, self._acl_check_cmd),
            b"register": partial(self._call_library_function, self._register_function),
            b"check_syntax": partial(self._call_library_function, self._check_syntax),
            b"libraries": self.make_table(libraries),
            b"null": self.null,
            b"tick": _TICK_STEPS,
            b"memory_bytes_max": self._bytes_max,
            b"many": _VALUES_AT_ONCE,
            b"depth_max": DEPTH_MAX,
            b"version": REDIS_VERSION.encode(),
            b"version_number": _version_number(REDIS_VERSION),
            b"DONE": _DONE,
            b"PLAIN": _FLAT_ARRAY,
            b"FAILED": _FAILED,
            b"PAUSED": _PAUSED,
            b"PAUSE": _PAUSE,
            b"OVER": _ABORT,
            b"WAIT": _WAIT,
            b"MORE": _MORE,
            b"ARRAY": _ARRAY,
            b"STATUS": _STATUS,
        }

    def _call_command(self, *arguments: Value) -> Value:
        """Execute a command; return its reply, and perhaps what the script has to do then."""
        if self._used_bytes() > self._bytes_max:
            return self._abort_script(_TOO_MUCH_MEMORY)
        if self._other_steps >= STEPS_MAX:  # it could not make a pause
            return self._abort_script(_TOO_MANY_STEPS)
        request = to_request(arguments)
        try:
            reply = request if isinstance(request, ErrorReply) else self._host.call(request)
            if isinstance(reply, Incremental) and self._host.may_pause:
                self._command_steps = reply.steps
                return None, _WAIT
            if isinstance(reply, Incremental):
                reply = run_steps(reply.steps)
        except BaseException as bug:  # noqa: BLE001 - it is raised again behind Lua
            return self._abort_with_exception(bug)
        return (
            self._return_reply(reply) if self.is_legacy_script else self._return_small_reply(reply)
        )

    def _return_small_reply(self, reply: Reply) -> Value:
        """Like `_return_reply`, but the prelude makes the table of a small reply: lupa needs longer for that."""
        steps = self._other_steps + self._host.call_steps
        if self._lua_steps + steps >= self._next_pause_steps or self._is_resp3:
            return self._return_reply(reply)
        value: Value
        if reply is None:
            value = False
        elif isinstance(reply, int):
            value = reply
        elif reply is OK:
            value = _OK
        elif isinstance(reply, tuple) and len(reply) < _VALUES_AT_ONCE:
            if not 0 <= flat_array_bytes(reply) <= _SMALL_REPLY_BYTES_MAX:
                return self._return_reply(reply)
            self._count_collisions(reply)
            if self._exceeded_limit is not None:
                return self._abort_script(self._exceeded_limit)
            value = (None, _ARRAY, *[False if member is None else member for member in reply])
        else:
            return self._return_reply(reply)
        self._other_steps = steps
        return value

    def _resume_command(self) -> Value:
        """Take the next step of a command; return as `_call_command` does."""
        try:
            next(self._command_steps)
        except StopIteration as end:
            return self._return_reply(end.value)
        except BaseException as bug:  # noqa: BLE001 - as above
            return self._abort_with_exception(bug)
        return None, _WAIT

    def _abort_with_exception(self, bug: BaseException) -> Value:
        self._host_exception = bug
        return self._abort_script(_TOO_MANY_STEPS)

    def _return_reply(self, reply: Reply) -> Value:
        self._other_steps += self._host.call_steps
        if self._other_steps >= STEPS_MAX and not self._host.may_pause:
            return self._abort_script(_TOO_MANY_STEPS)
        if type(reply) is tuple and len(reply) > ELEMENTS_AT_ONCE and not self.is_legacy_script:
            if not self._has_memory_for_reply(reply):
                return self._abort_script(_TOO_MUCH_MEMORY)
            firsts = range(0, len(reply), ELEMENTS_PER_STEP)
            self._reply_chunks = iter(
                [reply[first : first + ELEMENTS_PER_STEP] for first in firsts]
            )
            # The prelude adds them to this table.
            return self._call_without_memory_limit(self.make_table, ()), _MORE
        value = self._to_lua_within_limits(reply)
        if self._exceeded_limit is not None:
            return self._abort_script(self._exceeded_limit)
        if self._host.may_pause and self._lua_steps + self._other_steps >= self._next_pause_steps:
            self._next_pause_steps += _STEPS_BETWEEN_PAUSES  # perhaps Lua cannot make it now
            return value, _PAUSE
        return value

    def _next_reply_chunk(self) -> Value:
        """The next members of a long reply; None behind the last ones."""
        members = next(self._reply_chunks, None)
        if members is None:
            return None
        value = self._to_lua_within_limits(members)
        if self._exceeded_limit is not None:
            return self._abort_script(self._exceeded_limit)
        return (value, _PAUSE) if self._host.may_pause else value

    def _to_lua_within_limits(self, reply: Reply) -> Value:
        """What the script sees of a reply, unless that exceeds what the script may use."""
        if isinstance(reply, int):
            return reply
        if not self._has_memory_for_reply(reply):
            self._exceeded_limit = _TOO_MUCH_MEMORY
            return None
        if isinstance(reply, bytes):
            if len(reply) >= SAMPLED_BYTES:
                self._count_collisions((reply,))
            return reply
        if reply is None:
            return to_lua(self, reply, is_resp3=self._is_resp3)  # takes no memory
        value = self._call_without_memory_limit(self._to_lua, reply)
        if not self._has_memory_for_reply(b""):
            self._exceeded_limit = _TOO_MUCH_MEMORY
        return value

    def _to_lua(self, reply: Reply) -> Value:
        return to_lua(self, reply, is_resp3=self._is_resp3)

    def _has_memory_for_reply(self, reply: Reply) -> bool:
        """Whether Lua has memory for at least the strings and places of a reply."""
        size_bytes, count = (len(reply), 1) if isinstance(reply, bytes) else measure_reply(reply)
        return self._has_memory_for(size_bytes, count)

    def _has_memory_for(self, size_bytes: int, count: int) -> bool:
        needed = self._used_bytes() + size_bytes + _VALUE_OVERHEAD_BYTES * count
        return size_bytes <= _REPLY_BYTES_MAX and needed <= self._bytes_max

    def _call_without_memory_limit(self, make: Callable[..., Result], *arguments: object) -> Result:
        """Do what takes memory that Lua must not refuse."""
        self._lua.set_max_memory(0)
        try:
            return make(*arguments)
        finally:
            self._lua.set_max_memory(self._bytes_max + _RESERVE_BYTES)

    def _abort_script(self, excess: LimitExceeded) -> Value:
        """The script has needed too much: tell the prelude."""
        self._exceeded_limit = excess
        return (
            None,
            _ABORT,
            _ABORT,
        )  # for those who wait for a reply, or for `_call_library_function`

    def _call_with_unpacked_table(self, ask: Function, table: LuaTable, count: int) -> Value:
        """Call one of these functions with the many values that a table has."""
        if not self._has_memory_for_reply(b""):
            return self._abort_script(_TOO_MUCH_MEMORY)
        self._copied_bytes = 0
        try:
            members = dict(self._call_without_memory_limit(self.items, table))
        except LibraryError:
            return self._abort_script(_TOO_MUCH_MEMORY)
        return ask(*[members.get(place) for place in range(1, count + 1)])

    def _call_library_function(self, function: Function, *arguments: Value) -> Value:
        """Call a function of a library; return whether it was done, and its values or the error."""
        if not self._has_memory_for_reply(b""):
            return self._abort_script(_TOO_MUCH_MEMORY)
        self._copied_bytes = 0
        made = self._call_without_memory_limit(self._protected_call, function, arguments)
        strings = _filter_strings(made)
        self._count_collisions(strings)
        if self._exceeded_limit is None and not self._has_memory_for_reply(strings):
            self._exceeded_limit = _TOO_MUCH_MEMORY
        return made if not self._poll_limits() else (False, None, _ABORT)

    def _protected_call(
        self, function: Function, arguments: tuple[Value, ...]
    ) -> tuple[Value, ...]:
        try:
            values = function(*arguments)
        except LibraryError as refused:
            return False, self.make_table({b"err": _encode_text(str(refused))})
        except Exception as error:  # noqa: BLE001 - whatever it is, the script has caused it
            return False, _encode_text(str(error))
        return (True, *values) if isinstance(values, tuple) else (True, values)

    def _on_tick(self, counted: float = _TICK_STEPS) -> bool:
        """Count steps of Lua; return whether the script has exceeded a limit."""
        self._host.count_steps(int(counted))
        self._lua_steps += int(counted)
        steps = self._steps_before_pause + self._lua_steps + self._other_steps
        if self._lua_steps >= STEPS_MAX or steps >= _TOTAL_STEPS_MAX:
            self._exceeded_limit = _TOO_MANY_STEPS
        return self._poll_limits()

    def _poll_limits(self) -> bool:
        """Look at the clock; return whether the script has exceeded a limit."""
        if self._clock is not None and self._exceeded_limit is None:
            now_us = self._clock()
            self._host.count_steps((now_us - self._last_clock_us) * _SLOW_STEPS_PER_US)
            self._last_clock_us = now_us
            if now_us > TIME_MAX_US:
                self._exceeded_limit = TOO_MUCH_TIME
        return self._exceeded_limit is not None

    def _mark_tainted(self) -> None:
        """The script has left something that the next one would see."""
        self.is_tainted = True

    def _set_protocol(self, version: Value) -> None:
        self._is_resp3 = version == RESP3

    def _seed(self, seed: float) -> None:
        self._prng_state = (to_integer(seed) % 2**32 << 16) + 0x330E

    def _random(self) -> float:
        """A number from 0 to 1, of the series that Redis has for scripts: that of lrand48."""
        self._prng_state = (self._prng_state * 0x5DEECE66D + 0xB) % 2**48
        return (self._prng_state >> 17) % (2**31 - 1) / (2**31 - 1)

    def _acl_check_cmd(self, *arguments: Value) -> bool:
        request = to_request(arguments)
        if isinstance(request, ErrorReply):
            raise LibraryError(request.message)
        return self._host.allows(request)

    def _check_syntax(self, text: Value, name: Value) -> bytes | None:
        """Return the error of Lua 5.1 for a source text, or None if the text compiles."""
        assert isinstance(text, bytes), "the prelude has checked it"
        self.charge_steps(len(text))
        try:
            new_lua_runtime().compile(text, name=name, mode="t")
        except lupa_loader.load_lupa().LuaError as error:
            return _encode_text(to_text(error.args[0])) if error.args else b"not enough memory"
        return None

    def _register_function(self, *arguments: Value) -> Value:
        return self.registration.register(*arguments)

    # --- what the libraries need -------------------------------------------------------

    def is_table(self, value: Value) -> bool:
        """Tell if the value is a table."""
        return self.type_of(value) == "table"

    def type_of(self, value: Value) -> str | None:
        """Lua's name for the type of a value; None if the value is one of Python's."""
        name: str | None = self._lupa.lua_type(value)
        return name

    def items(self, table: Value) -> list[tuple[Value, Value]]:
        """The keys of a table with their values, in the order that a script sees."""
        pairs: list[tuple[Value, Value]] = []
        for pair in table.items():  # type: ignore[union-attr]  # `is_table` was asked before
            pairs.append(pair)
            if isinstance(pair[1], bytes):
                self._copied_bytes += len(pair[1])
                if self._copied_bytes > _COPIED_BYTES_MAX and not self.is_legacy_script:
                    self._exceeded_limit = _TOO_MUCH_MEMORY
                    raise LibraryError("ERR too much memory")
        return sorted(pairs, key=_jit_key_order) if self.is_jit else pairs

    def make_table(
        self, values: Mapping[Value, Value] | Mapping[bytes, Value] | Sequence[Value]
    ) -> Value:
        """Make a table; an empty one if the script has exceeded what it may use."""
        self._count_collisions(values)
        if isinstance(values, dict):
            self._count_collisions(values.values())
        made: Value = self._lua.table_from(values if self._exceeded_limit is None else ())
        return made

    def _count_collisions(self, values: Iterable[Value]) -> None:
        """Find out how long Lua takes to make the strings among these values."""
        long = [one for one in values if type(one) is bytes and len(one) >= SAMPLED_BYTES]
        if not long or self.is_legacy_script or self.is_jit:
            return
        used_bytes, looks = self._used_bytes() - self._idle_bytes, 0
        for text in long:
            used_bytes += len(text)
            alike = self._collision_counter.add(text, used_bytes)
            looks += alike if alike > _FREE_COLLISIONS else 0
        self._collision_count += looks
        self._host.count_steps(looks)
        if self._collision_count > _COLLISIONS_MAX:
            self._exceeded_limit = TOO_MANY_COLLISIONS

    def make_library_table(self, library: Library) -> Value:
        """Make a table of functions that Lua may call."""
        return self.make_table({name: self._wrap_for_lua(one) for name, one in library.items()})

    def _wrap_for_lua(self, value: Value) -> Value:
        if self.type_of(value) is not None:
            return value  # `null`
        return partial(self._call_library_function, value)  # type: ignore[arg-type]  # libraries have nothing else

    def charge_steps(self, size_bytes: int = 0) -> None:
        """Count a value that a library reads or writes."""
        self._other_steps += _VALUE_STEPS + size_bytes // _BYTES_PER_STEP
        if self._other_steps >= STEPS_MAX:
            self._exceeded_limit = _TOO_MANY_STEPS
            raise LibraryError("ERR too many steps")


def _jit_key_order(pair: tuple[Value, Value]) -> tuple[int, float, bytes]:
    """The place of a key in the order of `jit`: numbers, then strings, then booleans."""
    key = pair[0]
    if isinstance(key, bytes):
        return 2, 0, key
    if isinstance(key, int | float):
        return 3 if isinstance(key, bool) else 1, key, b""
    return 0, 0, b""


def _sha1hex(text: Value) -> bytes:
    assert isinstance(text, bytes), "the prelude has made a text of it"
    return sha1(text, usedforsecurity=False).hexdigest().encode()


def _filter_strings(values: tuple[Value, ...]) -> tuple[bytes, ...]:
    return tuple([value for value in values if isinstance(value, bytes)])


def _encode_text(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


def _version_number(version: str) -> int:
    major, minor, patch = map(int, version.split("."))
    return major << 16 | minor << 8 | patch
