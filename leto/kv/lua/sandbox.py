"""Where the scripts and functions of one machine run.

Responsible for which Lua runs them. To make one takes longer than most scripts, so a machine keeps the
last one. No script can notice what ran before: see `prelude`. A LuaJIT (see `jit`) runs only one script.
"""

from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import Final, TypeVarTuple

import attrs

from leto.kv.lua import runtime
from leto.kv.lua.conversion import text_of
from leto.kv.lua.interpreter import (
    TIME_MAX_US,
    TOO_MANY_ALIKE,
    TOO_MUCH_TIME,
    Clock,
    Exceeded,
    Interpreter,
    Ran,
    fresh_lua,
)
from leto.kv.lua.registration import Registered
from leto.resp import ErrorReply
from leto.steps import Long, Steps, whole

STEPS_AT_ONCE: Final = 1_000_000  # of scripts: some 10 ms

SCRIPT: Final = b"@user_script"
LIBRARY: Final = b"@user_function"
_COMPILED: Final = b"\x1b"  # what Lua has compiled begins with it, and could harm the process
_NOT_COMPILED: Final = {
    SCRIPT: "Error compiling script (new function)",
    LIBRARY: "Error compiling function",
}

Arguments = TypeVarTuple("Arguments")


@attrs.frozen
class Compiled:
    """A script or library that Lua 5.1 has compiled."""

    source: bytes
    name: bytes  # `SCRIPT` or `LIBRARY`
    code: bytes


class Sandbox:
    """Keeps a Lua between the scripts of one machine.

    Args:
        clock: with a clock, the sandbox stops scripts when the node's turn has become too long.
    """

    def __init__(self, clock: Clock | None = None) -> None:
        self._clock = clock
        self._read_steps = 0  # of scripts that only read, since one of them ended a turn
        self._kept: Interpreter | None = None
        if runtime.HAS_LUA:
            runtime.lupa()  # now, and not while a client waits for its first script

    def run(
        self,
        run: Callable[[Interpreter, bytes, *Arguments], Ran | Long[Ran]],
        compiled: Compiled,
        arguments: tuple[*Arguments],
        *,
        is_logged: bool,
        is_jit: bool = False,
    ) -> Ran | Long[Ran]:
        """Let a script or function run.

        A log of command level 2 or less has the scripts themselves, and every node runs them. The nodes
        must agree even on how a script ends that needs too much, so there each has a new Lua. When
        clusters of that level can no longer be upgraded, `is_logged` can be removed everywhere.
        """
        if not runtime.HAS_LUA:
            return runtime.NO_LUA
        if is_logged:
            lua = Interpreter(is_logged=True)
            ran = whole(run(lua, compiled.code, *arguments))
            lua.close()
            return ran
        if self._clock is not None and self._clock() > TIME_MAX_US:
            return TOO_MUCH_TIME
        if is_jit:
            if not runtime.has_jit():
                return TOO_MANY_ALIKE
            code = _code_of(compiled.source, compiled.name, is_jit=True)
            if isinstance(code, ErrorReply):  # LuaJIT refuses unknown escapes in strings
                return TOO_MANY_ALIKE
            lua = Interpreter(is_jit=True, clock=self._clock)
        else:
            code, lua = compiled.code, self._kept or Interpreter(clock=self._clock)
            self._kept = None  # a script that makes a pause needs it for longer
        reply = run(lua, code, *arguments)
        if isinstance(reply, Long):
            return Long(self._rest(lua, reply.steps))
        self._keep(lua)
        return reply

    def ends_turn(self, steps: int) -> bool:
        """Count the steps of a script that only reads; return whether other clients should be served now."""
        self._read_steps += steps
        if self._read_steps <= STEPS_AT_ONCE:
            return False
        self._read_steps = 0
        return True

    def objection_to_library(self, source: bytes) -> ErrorReply | None:
        """The error for a library that is too slow while it registers its functions.

        Only the leader asks this. `register_functions` has no clock, because all nodes must agree on its result.
        """
        compiled = compile_script(source, LIBRARY)
        if self._clock is None or isinstance(compiled, ErrorReply):
            return None
        lua = Interpreter(clock=self._clock)
        ran = whole(lua.run_library(compiled.code))
        lua.close()
        return _timeout(TOO_MUCH_TIME.what) if ran is TOO_MUCH_TIME else None

    def _rest(self, lua: Interpreter, steps: Steps[Ran]) -> Steps[Ran]:
        ran = yield from steps
        self._keep(lua)
        return ran

    def _keep(self, lua: Interpreter) -> None:
        if lua.is_spoilt or lua.is_jit or self._kept is not None:
            lua.close()
        else:
            self._kept = lua


@lru_cache(maxsize=500)
def compile_script(source: bytes, name: bytes = SCRIPT) -> Compiled | ErrorReply:
    """Return the source's compiled code, or what is wrong with it."""
    if not runtime.HAS_LUA:
        return runtime.NO_LUA
    if source.startswith(_COMPILED):
        return ErrorReply(f"ERR {_NOT_COMPILED[name]}: precompiled code is not loaded")
    code = _code_of(source, name, is_jit=False)
    return code if isinstance(code, ErrorReply) else Compiled(source, name, code)


def _code_of(source: bytes, name: bytes, *, is_jit: bool) -> bytes | ErrorReply:
    lupa, lua = runtime.lupa(is_jit=is_jit), fresh_lua(is_jit=is_jit)
    try:
        code: bytes = lua.eval(b"string.dump")(lua.compile(source, name=name))
    except lupa.LuaMemoryError:
        message = "not enough memory"
    except lupa.LuaError as error:
        message = text_of(error.args[0])
    else:
        return code
    return ErrorReply(f"ERR {_NOT_COMPILED[name]}: {message}")


@lru_cache(maxsize=500)
def register_functions(source: bytes) -> Mapping[bytes, Registered] | ErrorReply:
    """Return the functions that a library registers, by name, or why it cannot."""
    compiled = compile_script(source, LIBRARY)
    if isinstance(compiled, ErrorReply):
        return compiled
    lua = Interpreter()
    ran = whole(lua.run_library(compiled.code))
    functions = lua.registration.functions
    lua.close()
    match ran:
        case Exceeded(what=what):
            return _timeout(what)
        case ErrorReply(message=message):
            return _not_registered(message)
    return functions or ErrorReply("ERR No functions registered")


def _timeout(what: str) -> ErrorReply:
    return _not_registered(f"FUNCTION LOAD timeout: the library needs {what}")


def _not_registered(reason: str) -> ErrorReply:
    return ErrorReply(f"ERR Error registering functions: {reason}")
