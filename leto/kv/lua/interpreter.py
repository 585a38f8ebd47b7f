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
from leto.kv.lua import runtime
from leto.kv.lua.conversion import (
    DEPTH_MAX,
    SAMPLED_BYTES,
    AlikeStrings,
    flat_bytes,
    measure,
    text_of,
    to_array,
    to_integer,
    to_lua,
    to_reply,
    to_request,
)
from leto.kv.lua.guards import GUARDS
from leto.kv.lua.jit import JIT_PRELUDE
from leto.kv.lua.libraries import LIBRARIES, Function, Library, LibraryError, LuaTable, Value
from leto.kv.lua.patterns import PATTERNS
from leto.kv.lua.prelude import PRELUDE
from leto.kv.lua.registration import Registration
from leto.kv.storage.databases import bytes_of
from leto.resp import OK, RESP3, ErrorReply, Reply, Request
from leto.steps import ELEMENTS_AT_ONCE, ELEMENTS_PER_STEP, Long, Steps, finish

if TYPE_CHECKING:
    from lupa.lua51 import LuaRuntime

MEMORY_BYTES_MAX: Final = 128 * 1024 * 1024  # of a script
# For scripts in logs that are older than outcomes: nodes of that time have this limit.
_LOGGED_BYTES_MAX: Final = 64 * 1024 * 1024
_READ_BYTES_MAX: Final = 64 * 1024 * 1024  # of the reply to one of its commands
# Of strings that Python copies out of Lua for one command, function or result. A table may have one string
# many times.
_COPIED_BYTES_MAX: Final = 256 * 1024 * 1024
_RESERVE_BYTES: Final = 1024 * 1024
_SMALL_BYTES: Final = _RESERVE_BYTES // 16  # the reserve has room for strings of this size
_KEPT_BYTES_MAX: Final = 4 * 1024 * 1024  # with more of them left, a Lua is not used again
_KEPT_SCRIPTS_MAX: Final = 500

STEPS_MAX: Final = 20_000_000  # instructions of Lua's without a pause: about 0.2 s
_ALL_STEPS_MAX: Final = 50 * STEPS_MAX
_STEPS_TO_PAUSE: Final = STEPS_MAX // 20
_TICK_STEPS: Final = 10_000
# Of the node's turn. Only scripts whose single steps are slow get this far, such as `..` of huge strings.
TIME_MAX_US: Final = 4_000_000
_SLOW_STEPS_PER_US: Final = 10  # what time counts for, when the leader decides to serve others
_VALUE_STEPS: Final = 100  # what a library counts for, for each value in a table
_BYTES_PER_STEP: Final = 8
# Of strings that Lua takes for alike, a script may make so many that Lua looks at this number of others:
# that takes about 0.5 s. Beyond that, see `jit`. Few strings do not count, since their command takes longer.
_LOOKS_MAX: Final = 50_000_000
_LOOKS_FREE: Final = 1_000

_VALUE_BYTES: Final = 40  # that a short string takes, and its place, beside its bytes
_VALUES_AT_ONCE: Final = 100  # lupa takes time with the square of their number

# What the prelude says of a script, before its values.
_DONE: Final = 1
_PLAIN: Final = 2  # an array of texts and numbers, one by one
_FAILED: Final = 3
_PAUSED: Final = 4

# What the prelude is told behind a value.
_PAUSE: Final = 1
_OVER: Final = 2
_WAIT: Final = 3
_MORE: Final = 4
_ARRAY: Final = 5  # its members follow
_STATUS: Final = 6  # the value is its text

_OK: Final = (b"OK", _STATUS)


class Caller(Protocol):
    """What a script that runs may ask for."""

    call_steps: int  # what the last command counts for
    may_pause: bool  # others may be served before the script ends

    def call(self, request: Request) -> Reply | Long[Reply]:
        """Execute a command of the script."""
        ...

    def allows(self, request: Request) -> bool:
        """Tell if the script's user may do that."""
        ...

    def count(self, steps: int) -> None:
        """Hear how much was done."""
        ...


class _NoCaller:
    """Of a library that registers its functions: it sees no commands."""

    call_steps = 0
    may_pause = False

    def call(self, _request: Request) -> Reply:
        raise AssertionError("there is no redis.call")

    def allows(self, _request: Request) -> bool:
        raise AssertionError("there is no redis.acl_check_cmd")

    def count(self, steps: int) -> None:
        pass


_NO_CALLER: Final = _NoCaller()


@attrs.frozen
class Exceeded:
    """The script needed more than one may have; what it has changed is to be undone."""

    what: str


_TOO_MANY_STEPS: Final = Exceeded("too many steps")
_TOO_MUCH_MEMORY: Final = Exceeded("too much memory")
TOO_MUCH_TIME: Final = Exceeded("too much time")
TOO_MANY_ALIKE: Final = Exceeded(
    "too much time for long strings that differ in only a few characters"
)

Result = TypeVar("Result")

Ran: TypeAlias = Reply | Exceeded

Clock: TypeAlias = Callable[[], int]
"""Tells for how many microseconds the node has been in its turn, and so has served no other clients."""


def _refuse_attribute(_owner: object, _name: object, _is_setting: bool) -> str:  # noqa: FBT001 - lupa's
    raise AttributeError("a script sees nothing of Python's objects")


def fresh_lua(memory_bytes_max: int = MEMORY_BYTES_MAX, *, is_jit: bool = False) -> "LuaRuntime":
    """Make a Lua that knows nothing of scripts yet."""
    lua = runtime.lupa(is_jit=is_jit).LuaRuntime(
        encoding=None,
        register_eval=False,
        register_builtins=False,
        unpack_returned_tuples=True,
        attribute_filter=_refuse_attribute,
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
        "_go_on",
        "_lua",
        "_prepare",
        "_run_function",
        "_run_library",
        "_run_script",
        "_used_bytes",
        "null",
    ]

    def __init__(
        self, *, is_logged: bool = False, is_jit: bool = False, clock: Clock | None = None
    ) -> None:
        assert clock is None or not is_logged, (
            "all nodes must agree on how a script of the log ends"
        )
        self._clock = clock
        self.is_logged = is_logged
        self.is_jit = is_jit
        self._lupa = runtime.lupa(is_jit=is_jit)
        self.is_spoilt = False  # a script has left something that the next one could notice
        self.json_settings: dict[bytes, Value] = {}  # those that differ from the defaults
        self.registration = Registration(self)
        self._bytes_max = _LOGGED_BYTES_MAX if is_logged else MEMORY_BYTES_MAX
        self._lua = fresh_lua(self._bytes_max + _RESERVE_BYTES, is_jit=is_jit)
        self._used_bytes: Callable[[], int] = self._lua.get_memory_used
        self._functions: dict[bytes, Value] = {}  # by their compiled code
        # Of the script that runs:
        self._name = self._source_name = ""
        self._caller: Caller = _NO_CALLER
        self._excess: Exceeded | None = None
        self._bug: BaseException | None = None  # raised by a command
        self._lua_steps = self._other_steps = 0  # since the last pause
        self._steps_before = 0
        self._looked_us = 0  # what the clock told last
        self._copied_bytes = 0
        self._next_pause = _STEPS_TO_PAUSE
        self._sees_resp3 = False
        self._command: Iterator[None] = iter(())  # that takes several steps
        self._alike = AlikeStrings()
        self._looks = 0  # at strings that are alike
        self._portions: Iterator[tuple[Reply, ...]] = iter(())  # of a reply that is on its way
        self._chance = 0
        self._idle_bytes = 0  # that Lua has without a script
        self.null: object = self._lua.eval(b"newproxy()")
        ordered_next = self._lua.execute(JIT_PRELUDE) if is_jit else None
        begin = self._lua.eval(b"loadstring(...)", PRELUDE)
        patterns = None if is_logged else self._lua.execute(PATTERNS, name=b"=guards")
        add_guards = None if is_logged else self._lua.compile(GUARDS, name=b"=guards")
        functions = begin(self.make(self._services()), ordered_next, patterns, add_guards)
        self._idle_bytes = self._used_bytes()
        (
            self._prepare,
            self._run_script,
            self._run_library,
            self._run_function,
            self._go_on,
        ) = functions

    def close(self) -> None:
        """Free Lua's memory now, and not when Python finds out that nothing refers to it."""
        self._functions.clear()
        del self._prepare, self._run_script, self._run_library, self._run_function, self._go_on
        del self._lua, self._used_bytes, self.null

    def run_script(
        self, code: bytes, name: str, seed: int, keys: Request, arguments: Request, caller: Caller
    ) -> Ran | Long[Ran]:
        """Run a compiled script to its end, or to the end of what it may use.

        Args:
            code: what `compile_script` has returned.
            name: for errors: the script's digest.
            seed: what `math.random` begins with.
            keys: the script's KEYS.
            arguments: its ARGV.
            caller: executes its commands.
        """
        self._begin(name, "@user_script", seed, caller)
        function = self._function(code, is_library=False)
        return self._run(self._run_script, (function,), keys, arguments)

    def run_function(
        self,
        code: bytes,
        name: bytes,
        seed: int,
        keys: Request,
        arguments: Request,
        caller: Caller,
    ) -> Ran | Long[Ran]:
        """Run a function that the library of this code registers; the rest is as for a script."""
        self._begin(text_of(name), "@user_function", seed, caller)
        self.registration = Registration(self)
        function = self._function(code, is_library=True)
        return self._run(self._run_function, (function, name), keys, arguments)

    def run_library(self, code: bytes) -> Ran | Long[Ran]:
        """Let a library register its functions: see `registration`."""
        self._begin("", "@user_function", 0, _NO_CALLER)
        self.registration = Registration(self)
        return self._settle(self._run_library, (self._function(code, is_library=True),))

    # --- a run ---------------------------------------------------------------------------

    def _begin(self, name: str, source_name: str, seed: int, caller: Caller) -> None:
        self._name, self._source_name = name, source_name
        self._caller, self._excess = caller, None
        self._lua_steps = self._other_steps = self._steps_before = self._looks = 0
        self._alike.clear()
        self._next_pause = _STEPS_TO_PAUSE
        self._sees_resp3 = False
        self._seed(seed)

    def _function(self, code: bytes, *, is_library: bool) -> Value:
        """What Lua has made of compiled code."""
        function = self._functions.get(code)
        if function is None:
            if len(self._functions) >= _KEPT_SCRIPTS_MAX:
                del self._functions[next(iter(self._functions))]
            function = self._functions[code] = self._prepare(code, is_library)
        return function

    def _run(
        self,
        perform: Callable[..., Value],
        first: tuple[Value, ...],
        keys: Request,
        arguments: Request,
    ) -> Ran | Long[Ran]:
        values = keys + arguments
        if not self._has_room_for(bytes_of(values), len(values) or 1):
            return _TOO_MUCH_MEMORY
        if len(values) > _VALUES_AT_ONCE:
            table = self._unlimited(self.make, values)
            return self._excess or self._settle(perform, (*first, len(keys), table))
        return self._settle(perform, (*first, len(keys), *values))

    def _settle(
        self, perform: Callable[..., Value], values: tuple[Value, ...] = ()
    ) -> Ran | Long[Ran]:
        """Let Lua perform something; return what came of it."""
        if self._clock is not None:
            self._looked_us = self._clock()
        try:
            told = perform(*values)
            if isinstance(told, int) and told == _PAUSED:
                return Long(self._rest())
            ran = self._excess or self._read(told)
        except (self._lupa.LuaMemoryError, LibraryError):  # the second one: of `items`
            ran = _TOO_MUCH_MEMORY
        except self._lupa.LuaError as error:
            ran = ErrorReply(f"ERR {error}")
        self._caller = _NO_CALLER  # it knows the data as they are now
        if self.json_settings:
            self.json_settings.clear()
        if self._bug is not None:
            raise self._bug
        if isinstance(ran, Exceeded) or self._used_bytes() > _KEPT_BYTES_MAX:
            self.is_spoilt = True  # Lua 5.1 does not collect garbage when its memory runs out
        return ran

    def _rest(self) -> Steps[Ran]:
        """Go on with a script that makes pauses."""
        while True:
            yield
            self._steps_before += self._lua_steps + self._other_steps
            self._lua_steps = self._other_steps = 0
            self._next_pause = _STEPS_TO_PAUSE
            ran = self._settle(self._go_on)
            if not isinstance(ran, Long):
                return ran

    def _read(self, told: Value) -> Ran:
        """What the prelude tells of a script that has ended."""
        if not isinstance(told, tuple):
            assert told == _PLAIN, told
            return ()  # nothing comes behind it
        kind: int = told[0]
        self._copied_bytes = 0
        if kind == _PLAIN:
            return to_array(self, list(told[1:]))
        if kind == _DONE:
            value = told[1]
            if type(value) is int:
                return to_integer(value)
            return value if isinstance(value, bytes) else self._unlimited(to_reply, self, value)
        _, text, line = told
        if text == b"ERR not enough memory":
            return _TOO_MUCH_MEMORY
        place = f" script: {self._name}, on {self._source_name}:{line}."
        return ErrorReply(text_of(text) + (place if self._name else ""))

    # --- what Lua calls: these raise no exception ---------------------------------------------

    def _services(self) -> Mapping[Value, Value]:
        libraries = {name: self.offer(library(self)) for name, library in LIBRARIES.items()}
        return {
            b"call": self._call,
            b"wait": self._go_on_with_command,
            b"more": self._go_on_with_reply,
            b"ticked": self._tick,
            b"is_late": self._is_late,
            b"spread": self._spread,
            b"spoil": self._spoil,
            b"random": self._random,
            b"seed": self._seed,
            b"setresp": self._set_protocol,
            b"sha1hex": partial(self._perform, _sha1hex),
            b"allows": partial(self._perform, self._allows),
            b"register": partial(self._perform, self._register),
            b"check_syntax": partial(self._perform, self._check_syntax),
            b"libraries": self.make(libraries),
            b"null": self.null,
            b"tick": _TICK_STEPS,
            b"memory_bytes_max": self._bytes_max,
            b"many": _VALUES_AT_ONCE,
            b"depth_max": DEPTH_MAX,
            b"version": REDIS_VERSION.encode(),
            b"version_number": _version_number(REDIS_VERSION),
            b"DONE": _DONE,
            b"PLAIN": _PLAIN,
            b"FAILED": _FAILED,
            b"PAUSED": _PAUSED,
            b"PAUSE": _PAUSE,
            b"OVER": _OVER,
            b"WAIT": _WAIT,
            b"MORE": _MORE,
            b"ARRAY": _ARRAY,
            b"STATUS": _STATUS,
        }

    def _call(self, *arguments: Value) -> Value:
        """Execute a command; return its reply, and perhaps what the script has to do then."""
        if self._used_bytes() > self._bytes_max:
            return self._exceed(_TOO_MUCH_MEMORY)
        if self._other_steps >= STEPS_MAX:  # it could not make a pause
            return self._exceed(_TOO_MANY_STEPS)
        request = to_request(arguments)
        try:
            reply = request if isinstance(request, ErrorReply) else self._caller.call(request)
            if isinstance(reply, Long) and self._caller.may_pause:
                self._command = reply.steps
                return None, _WAIT
            if isinstance(reply, Long):
                reply = finish(reply.steps)
        except BaseException as bug:  # noqa: BLE001 - it is raised again behind Lua
            return self._fail(bug)
        return self._answer(reply) if self.is_logged else self._answer_shortly(reply)

    def _answer_shortly(self, reply: Reply) -> Value:
        """Like `_answer`, but the prelude makes the table of a small reply: lupa needs longer for that."""
        steps = self._other_steps + self._caller.call_steps
        if self._lua_steps + steps >= self._next_pause or self._sees_resp3:
            return self._answer(reply)
        value: Value
        if reply is None:
            value = False
        elif isinstance(reply, int):
            value = reply
        elif reply is OK:
            value = _OK
        elif isinstance(reply, tuple) and len(reply) < _VALUES_AT_ONCE:
            if not 0 <= flat_bytes(reply) <= _SMALL_BYTES:
                return self._answer(reply)
            self._look_for_alike(reply)
            if self._excess is not None:
                return self._exceed(self._excess)
            value = (None, _ARRAY, *[False if member is None else member for member in reply])
        else:
            return self._answer(reply)
        self._other_steps = steps
        return value

    def _go_on_with_command(self) -> Value:
        """Take the next step of a command; return as `_call` does."""
        try:
            next(self._command)
        except StopIteration as end:
            return self._answer(end.value)
        except BaseException as bug:  # noqa: BLE001 - as above
            return self._fail(bug)
        return None, _WAIT

    def _fail(self, bug: BaseException) -> Value:
        self._bug = bug
        return self._exceed(_TOO_MANY_STEPS)

    def _answer(self, reply: Reply) -> Value:
        self._other_steps += self._caller.call_steps
        if self._other_steps >= STEPS_MAX and not self._caller.may_pause:
            return self._exceed(_TOO_MANY_STEPS)
        if type(reply) is tuple and len(reply) > ELEMENTS_AT_ONCE and not self.is_logged:
            if not self._has_room(reply):
                return self._exceed(_TOO_MUCH_MEMORY)
            firsts = range(0, len(reply), ELEMENTS_PER_STEP)
            self._portions = iter([reply[first : first + ELEMENTS_PER_STEP] for first in firsts])
            # The prelude adds them to this table.
            return self._unlimited(self.make, ()), _MORE
        value = self._value_of(reply)
        if self._excess is not None:
            return self._exceed(self._excess)
        if self._caller.may_pause and self._lua_steps + self._other_steps >= self._next_pause:
            self._next_pause += _STEPS_TO_PAUSE  # perhaps Lua cannot make it now
            return value, _PAUSE
        return value

    def _go_on_with_reply(self) -> Value:
        """The next members of a long reply; None behind the last ones."""
        members = next(self._portions, None)
        if members is None:
            return None
        value = self._value_of(members)
        if self._excess is not None:
            return self._exceed(self._excess)
        return (value, _PAUSE) if self._caller.may_pause else value

    def _value_of(self, reply: Reply) -> Value:
        """What the script sees of a reply, unless that exceeds what the script may use."""
        if isinstance(reply, int):
            return reply
        if not self._has_room(reply):
            self._excess = _TOO_MUCH_MEMORY
            return None
        if isinstance(reply, bytes):
            if len(reply) >= SAMPLED_BYTES:
                self._look_for_alike((reply,))
            return reply
        if reply is None:
            return to_lua(self, reply, is_new=self._sees_resp3)  # takes no memory
        value = self._unlimited(self._to_lua, reply)
        if not self._has_room(b""):
            self._excess = _TOO_MUCH_MEMORY
        return value

    def _to_lua(self, reply: Reply) -> Value:
        return to_lua(self, reply, is_new=self._sees_resp3)

    def _has_room(self, reply: Reply) -> bool:
        """Whether Lua has memory for at least the strings and places of a reply."""
        size_bytes, count = (len(reply), 1) if isinstance(reply, bytes) else measure(reply)
        return self._has_room_for(size_bytes, count)

    def _has_room_for(self, size_bytes: int, count: int) -> bool:
        needed = self._used_bytes() + size_bytes + _VALUE_BYTES * count
        return size_bytes <= _READ_BYTES_MAX and needed <= self._bytes_max

    def _unlimited(self, make: Callable[..., Result], *arguments: object) -> Result:
        """Do what takes memory that Lua must not refuse."""
        self._lua.set_max_memory(0)
        try:
            return make(*arguments)
        finally:
            self._lua.set_max_memory(self._bytes_max + _RESERVE_BYTES)

    def _exceed(self, excess: Exceeded) -> Value:
        """The script has needed too much: tell the prelude."""
        self._excess = excess
        return None, _OVER, _OVER  # for those who wait for a reply, or for `_perform`

    def _spread(self, ask: Function, table: LuaTable, count: int) -> Value:
        """Call one of these functions with the many values that a table has."""
        if not self._has_room(b""):
            return self._exceed(_TOO_MUCH_MEMORY)
        self._copied_bytes = 0
        try:
            members = dict(self._unlimited(self.items, table))
        except LibraryError:
            return self._exceed(_TOO_MUCH_MEMORY)
        return ask(*[members.get(place) for place in range(1, count + 1)])

    def _perform(self, function: Function, *arguments: Value) -> Value:
        """Call a function of a library; return whether it was done, and its values or the error."""
        if not self._has_room(b""):
            return self._exceed(_TOO_MUCH_MEMORY)
        self._copied_bytes = 0
        made = self._unlimited(self._outcome, function, arguments)
        strings = _strings_in(made)
        self._look_for_alike(strings)
        if self._excess is None and not self._has_room(strings):
            self._excess = _TOO_MUCH_MEMORY
        return made if not self._is_late() else (False, None, _OVER)

    def _outcome(self, function: Function, arguments: tuple[Value, ...]) -> tuple[Value, ...]:
        try:
            values = function(*arguments)
        except LibraryError as refused:
            return False, self.make({b"err": _encoded(str(refused))})
        except Exception as error:  # noqa: BLE001 - whatever it is, the script has caused it
            return False, _encoded(str(error))
        return (True, *values) if isinstance(values, tuple) else (True, values)

    def _tick(self, counted: float = _TICK_STEPS) -> bool:
        """Count steps of Lua; return whether the script has exceeded a limit."""
        self._caller.count(int(counted))
        self._lua_steps += int(counted)
        steps = self._steps_before + self._lua_steps + self._other_steps
        if self._lua_steps >= STEPS_MAX or steps >= _ALL_STEPS_MAX:
            self._excess = _TOO_MANY_STEPS
        return self._is_late()

    def _is_late(self) -> bool:
        """Look at the clock; return whether the script has exceeded a limit."""
        if self._clock is not None and self._excess is None:
            now_us = self._clock()
            self._caller.count((now_us - self._looked_us) * _SLOW_STEPS_PER_US)
            self._looked_us = now_us
            if now_us > TIME_MAX_US:
                self._excess = TOO_MUCH_TIME
        return self._excess is not None

    def _spoil(self) -> None:
        """The script has left something that the next one would see."""
        self.is_spoilt = True

    def _set_protocol(self, version: Value) -> None:
        self._sees_resp3 = version == RESP3

    def _seed(self, seed: float) -> None:
        self._chance = (to_integer(seed) % 2**32 << 16) + 0x330E

    def _random(self) -> float:
        """A number from 0 to 1, of the series that Redis has for scripts: that of lrand48."""
        self._chance = (self._chance * 0x5DEECE66D + 0xB) % 2**48
        return (self._chance >> 17) % (2**31 - 1) / (2**31 - 1)

    def _allows(self, *arguments: Value) -> bool:
        request = to_request(arguments)
        if isinstance(request, ErrorReply):
            raise LibraryError(request.message)
        return self._caller.allows(request)

    def _check_syntax(self, text: Value, name: Value) -> bytes | None:
        """Return the error of Lua 5.1 for a source text, or None if the text compiles."""
        assert isinstance(text, bytes), "the prelude has checked it"
        self.spend(len(text))
        try:
            fresh_lua().compile(text, name=name, mode="t")
        except runtime.lupa().LuaError as error:
            return _encoded(text_of(error.args[0])) if error.args else b"not enough memory"
        return None

    def _register(self, *arguments: Value) -> Value:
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
                if self._copied_bytes > _COPIED_BYTES_MAX and not self.is_logged:
                    self._excess = _TOO_MUCH_MEMORY
                    raise LibraryError("ERR too much memory")
        return sorted(pairs, key=_rank) if self.is_jit else pairs

    def make(
        self, values: Mapping[Value, Value] | Mapping[bytes, Value] | Sequence[Value]
    ) -> Value:
        """Make a table; an empty one if the script has exceeded what it may use."""
        self._look_for_alike(values)
        if isinstance(values, dict):
            self._look_for_alike(values.values())
        made: Value = self._lua.table_from(values if self._excess is None else ())
        return made

    def _look_for_alike(self, values: Iterable[Value]) -> None:
        """Find out how long Lua takes to make the strings among these values."""
        long = [one for one in values if type(one) is bytes and len(one) >= SAMPLED_BYTES]
        if not long or self.is_logged or self.is_jit:
            return
        used_bytes, looks = self._used_bytes() - self._idle_bytes, 0
        for text in long:
            used_bytes += len(text)
            alike = self._alike.add(text, used_bytes)
            looks += alike if alike > _LOOKS_FREE else 0
        self._looks += looks
        self._caller.count(looks)
        if self._looks > _LOOKS_MAX:
            self._excess = TOO_MANY_ALIKE

    def offer(self, library: Library) -> Value:
        """Make a table of functions that Lua may call."""
        return self.make({name: self._offered(one) for name, one in library.items()})

    def _offered(self, value: Value) -> Value:
        if self.type_of(value) is not None:
            return value  # `null`
        return partial(self._perform, value)  # type: ignore[arg-type]  # libraries have nothing else

    def spend(self, size_bytes: int = 0) -> None:
        """Count a value that a library reads or writes."""
        self._other_steps += _VALUE_STEPS + size_bytes // _BYTES_PER_STEP
        if self._other_steps >= STEPS_MAX:
            self._excess = _TOO_MANY_STEPS
            raise LibraryError("ERR too many steps")


def _rank(pair: tuple[Value, Value]) -> tuple[int, float, bytes]:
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


def _strings_in(values: tuple[Value, ...]) -> tuple[bytes, ...]:
    return tuple([value for value in values if isinstance(value, bytes)])


def _encoded(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


def _version_number(version: str) -> int:
    major, minor, patch = map(int, version.split("."))
    return major << 16 | minor << 8 | patch
