"""Compilation of scripts, and management of the interpreters that run them.

Creating an interpreter takes longer than running most scripts, so each state machine keeps one for
reuse. `prelude.lua` ensures that a script cannot observe earlier ones. Only interpreters of the
usual engine, Lua 5.1, are reused.
"""

from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import Final, TypeVarTuple

import attrs

from leto.kv.lua import lupa_loader
from leto.kv.lua.conversion import to_text
from leto.kv.lua.engines import LUA51, LUAJIT, Engine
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

STEPS_PER_TURN: Final = 1_000_000  # script steps before other clients are served: about 10 ms

SCRIPT_CHUNK_NAME: Final = b"@user_script"
LIBRARY_CHUNK_NAME: Final = b"@user_function"
_BYTECODE_PREFIX: Final = (
    b"\x1b"  # precompiled Lua code starts with this byte, and could crash the process
)
_COMPILE_ERRORS: Final = {
    SCRIPT_CHUNK_NAME: "Error compiling script (new function)",
    LIBRARY_CHUNK_NAME: "Error compiling function",
}

Arguments = TypeVarTuple("Arguments")


@attrs.frozen
class CompiledScript:
    """The source code and Lua 5.1 bytecode of a script or library."""

    source: bytes
    name: bytes  # `SCRIPT_CHUNK_NAME` or `LIBRARY_CHUNK_NAME`
    code: bytes


class Sandbox:
    """The script runner of one state machine. It keeps an idle interpreter for reuse.

    Args:
        clock: Returns the duration of the node's current turn. If it is given, scripts are stopped
            when the turn exceeds `TIME_MAX_US`.
    """

    def __init__(self, clock: Clock | None = None) -> None:
        self._clock = clock
        self._read_steps = 0  # steps of read-only scripts since one last ended a turn
        self._idle_interpreter: Interpreter | None = None
        if lupa_loader.HAS_LUA:
            lupa_loader.load_lupa()  # import now, to keep the latency of the first script low

    def run(
        self,
        run: Callable[[Interpreter, bytes, *Arguments], ScriptResult | Incremental[ScriptResult]],
        compiled: CompiledScript,
        arguments: tuple[*Arguments],
        engine: Engine,
    ) -> ScriptResult | Incremental[ScriptResult]:
        """Run a script or function in a suitable interpreter.

        The nodes must agree even on whether a legacy script exceeds a limit, so each of those gets
        a new interpreter without a clock.

        Args:
            run: `Interpreter.run_script` or `Interpreter.run_function`.
            compiled: The script or library.
            arguments: The arguments for `run` that follow the bytecode.
            engine: The engine to use.

        Returns:
            The script's reply or the exceeded limit, wrapped in `Incremental` if the script has
            paused.
        """
        if not lupa_loader.HAS_LUA:
            return lupa_loader.NO_LUA
        if not engine.is_guarded:
            lua = Interpreter(engine)
            result = run_to_end(run(lua, compiled.code, *arguments))
            lua.close()
            return result
        if self._clock is not None and self._clock() > TIME_MAX_US:
            return TOO_MUCH_TIME
        if engine is LUAJIT:
            if not lupa_loader.has_jit():
                return TOO_MANY_COLLISIONS
            code = _compile_to_bytecode(compiled.source, compiled.name, LUAJIT)
            if isinstance(code, ErrorReply):  # LuaJIT rejects unknown escapes in strings
                return TOO_MANY_COLLISIONS
            lua = Interpreter(LUAJIT, self._clock)
        else:
            code, lua = compiled.code, self._idle_interpreter or Interpreter(clock=self._clock)
            self._idle_interpreter = None  # a script that pauses keeps its interpreter
        reply = run(lua, code, *arguments)
        if isinstance(reply, Incremental):
            return Incremental(self._finish_in_steps(lua, reply.steps))
        self._reuse_or_close(lua)
        return reply

    def should_end_turn(self, steps: int) -> bool:
        """Add the steps of a read-only script; return whether to serve other clients now."""
        self._read_steps += steps
        if self._read_steps <= STEPS_PER_TURN:
            return False
        self._read_steps = 0
        return True

    def check_library(self, source: bytes) -> ErrorReply | None:
        """Load a library, and return an error if that exceeds the time limit.

        Only the leader makes this check. `register_functions` has no time limit, because all nodes
        must agree on its result.
        """
        compiled = compile_script(source, LIBRARY_CHUNK_NAME)
        if self._clock is None or isinstance(compiled, ErrorReply):
            return None
        lua = Interpreter(clock=self._clock)
        result = run_to_end(lua.run_library(compiled.code))
        lua.close()
        return _load_timeout_error(TOO_MUCH_TIME.reason) if result is TOO_MUCH_TIME else None

    def _finish_in_steps(self, lua: Interpreter, steps: Steps[ScriptResult]) -> Steps[ScriptResult]:
        """Run a paused script to its end, and then release its interpreter."""
        result = yield from steps
        self._reuse_or_close(lua)
        return result

    def _reuse_or_close(self, lua: Interpreter) -> None:
        """Keep the interpreter for the next script if it is reusable and needed; else close it."""
        if lua.is_tainted or lua.engine is not LUA51 or self._idle_interpreter is not None:
            lua.close()
        else:
            self._idle_interpreter = lua


@lru_cache(maxsize=500)
def compile_script(source: bytes, name: bytes = SCRIPT_CHUNK_NAME) -> CompiledScript | ErrorReply:
    """Compile a script or library with Lua 5.1, or return the compilation error.

    `name` is the chunk name that appears in error messages. Precompiled bytecode is rejected.
    """
    if not lupa_loader.HAS_LUA:
        return lupa_loader.NO_LUA
    if source.startswith(_BYTECODE_PREFIX):
        return ErrorReply(f"ERR {_COMPILE_ERRORS[name]}: precompiled code is not loaded")
    code = _compile_to_bytecode(source, name, LUA51)
    return code if isinstance(code, ErrorReply) else CompiledScript(source, name, code)


def _compile_to_bytecode(source: bytes, name: bytes, engine: Engine) -> bytes | ErrorReply:
    """Compile source code in a temporary runtime; return the bytecode or an error reply."""
    lupa = lupa_loader.load_lupa(engine.module)
    lua = new_lua_runtime(engine.module, engine.memory_bytes_max)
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
    """Load a library, and return its functions by name, or an error if loading fails."""
    compiled = compile_script(source, LIBRARY_CHUNK_NAME)
    if isinstance(compiled, ErrorReply):
        return compiled
    lua = Interpreter()
    result = run_to_end(lua.run_library(compiled.code))
    functions = lua.registration.functions
    lua.close()
    match result:
        case LimitExceeded(reason=reason):
            return _load_timeout_error(reason)
        case ErrorReply(message=message):
            return _registration_error(message)
    return functions or ErrorReply("ERR No functions registered")


def _load_timeout_error(reason: str) -> ErrorReply:
    return _registration_error(f"FUNCTION LOAD timeout: the library needs {reason}")


def _registration_error(reason: str) -> ErrorReply:
    return ErrorReply(f"ERR Error registering functions: {reason}")
