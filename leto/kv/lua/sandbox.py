"""Where the scripts and functions of one machine run.

Responsible for which Lua runs them. To make one takes longer than most scripts, so a machine keeps the
last one. No script can notice what ran before: see `prelude`. A LuaJIT (see `jit`) runs only one script.
"""

from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import Final, TypeVarTuple

import attrs

from leto.kv.lua import lupa_loader
from leto.kv.lua.conversion import to_text
from leto.kv.lua.interpreter import (
    TIME_MAX_US,
    TOO_MANY_COLLISIONS,
    TOO_MUCH_TIME,
    Clock,
    Interpreter,
    LimitExceeded,
    ScriptResult,
    new_lua_runtime,
)
from leto.kv.lua.registration import FunctionInfo
from leto.resp import ErrorReply
from leto.steps import Incremental, Steps, run_to_end

STEPS_AT_ONCE: Final = 1_000_000  # of scripts: some 10 ms

SCRIPT_CHUNK_NAME: Final = b"@user_script"
LIBRARY_CHUNK_NAME: Final = b"@user_function"
_BYTECODE_PREFIX: Final = (
    b"\x1b"  # what Lua has compiled begins with it, and could harm the process
)
_COMPILE_ERRORS: Final = {
    SCRIPT_CHUNK_NAME: "Error compiling script (new function)",
    LIBRARY_CHUNK_NAME: "Error compiling function",
}

Arguments = TypeVarTuple("Arguments")


@attrs.frozen
class CompiledScript:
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
        self._idle_interpreter: Interpreter | None = None
        if lupa_loader.HAS_LUA:
            lupa_loader.load_lupa()  # now, and not while a client waits for its first script

    def run(
        self,
        run: Callable[[Interpreter, bytes, *Arguments], ScriptResult | Incremental[ScriptResult]],
        compiled: CompiledScript,
        arguments: tuple[*Arguments],
        *,
        is_legacy_script: bool,
        is_jit: bool = False,
    ) -> ScriptResult | Incremental[ScriptResult]:
        """Let a script or function run.

        A log of command level 2 or less has the scripts themselves, and every node runs them. The nodes
        must agree even on how a script ends that needs too much, so there each has a new Lua. When
        clusters of that level can no longer be upgraded, `is_legacy_script` can be removed everywhere.
        """
        if not lupa_loader.HAS_LUA:
            return lupa_loader.NO_LUA
        if is_legacy_script:
            lua = Interpreter(is_legacy_script=True)
            ran = run_to_end(run(lua, compiled.code, *arguments))
            lua.close()
            return ran
        if self._clock is not None and self._clock() > TIME_MAX_US:
            return TOO_MUCH_TIME
        if is_jit:
            if not lupa_loader.has_jit():
                return TOO_MANY_COLLISIONS
            code = _compile_to_bytecode(compiled.source, compiled.name, is_jit=True)
            if isinstance(code, ErrorReply):  # LuaJIT refuses unknown escapes in strings
                return TOO_MANY_COLLISIONS
            lua = Interpreter(is_jit=True, clock=self._clock)
        else:
            code, lua = compiled.code, self._idle_interpreter or Interpreter(clock=self._clock)
            self._idle_interpreter = None  # a script that makes a pause needs it for longer
        reply = run(lua, code, *arguments)
        if isinstance(reply, Incremental):
            return Incremental(self._finish_in_steps(lua, reply.steps))
        self._reuse_or_close(lua)
        return reply

    def should_end_turn(self, steps: int) -> bool:
        """Count the steps of a script that only reads; return whether other clients should be served now."""
        self._read_steps += steps
        if self._read_steps <= STEPS_AT_ONCE:
            return False
        self._read_steps = 0
        return True

    def check_library(self, source: bytes) -> ErrorReply | None:
        """The error for a library that is too slow while it registers its functions.

        Only the leader asks this. `register_functions` has no clock, because all nodes must agree on its result.
        """
        compiled = compile_script(source, LIBRARY_CHUNK_NAME)
        if self._clock is None or isinstance(compiled, ErrorReply):
            return None
        lua = Interpreter(clock=self._clock)
        ran = run_to_end(lua.run_library(compiled.code))
        lua.close()
        return _load_timeout_error(TOO_MUCH_TIME.reason) if ran is TOO_MUCH_TIME else None

    def _finish_in_steps(self, lua: Interpreter, steps: Steps[ScriptResult]) -> Steps[ScriptResult]:
        ran = yield from steps
        self._reuse_or_close(lua)
        return ran

    def _reuse_or_close(self, lua: Interpreter) -> None:
        if lua.is_tainted or lua.is_jit or self._idle_interpreter is not None:
            lua.close()
        else:
            self._idle_interpreter = lua


@lru_cache(maxsize=500)
def compile_script(source: bytes, name: bytes = SCRIPT_CHUNK_NAME) -> CompiledScript | ErrorReply:
    """Return the source's compiled code, or what is wrong with it."""
    if not lupa_loader.HAS_LUA:
        return lupa_loader.NO_LUA
    if source.startswith(_BYTECODE_PREFIX):
        return ErrorReply(f"ERR {_COMPILE_ERRORS[name]}: precompiled code is not loaded")
    code = _compile_to_bytecode(source, name, is_jit=False)
    return code if isinstance(code, ErrorReply) else CompiledScript(source, name, code)


def _compile_to_bytecode(source: bytes, name: bytes, *, is_jit: bool) -> bytes | ErrorReply:
    lupa, lua = lupa_loader.load_lupa(is_jit=is_jit), new_lua_runtime(is_jit=is_jit)
    try:
        code: bytes = lua.eval(b"string.dump")(lua.compile(source, name=name))
    except lupa.LuaMemoryError:
        message = "not enough memory"
    except lupa.LuaError as error:
        message = to_text(error.args[0])
    else:
        return code
    return ErrorReply(f"ERR {_COMPILE_ERRORS[name]}: {message}")


@lru_cache(maxsize=500)
def register_functions(source: bytes) -> Mapping[bytes, FunctionInfo] | ErrorReply:
    """Return the functions that a library registers, by name, or why it cannot."""
    compiled = compile_script(source, LIBRARY_CHUNK_NAME)
    if isinstance(compiled, ErrorReply):
        return compiled
    lua = Interpreter()
    ran = run_to_end(lua.run_library(compiled.code))
    functions = lua.registration.functions
    lua.close()
    match ran:
        case LimitExceeded(reason=what):
            return _load_timeout_error(what)
        case ErrorReply(message=message):
            return _registration_error(message)
    return functions or ErrorReply("ERR No functions registered")


def _load_timeout_error(what: str) -> ErrorReply:
    return _registration_error(f"FUNCTION LOAD timeout: the library needs {what}")


def _registration_error(reason: str) -> ErrorReply:
    return ErrorReply(f"ERR Error registering functions: {reason}")
