"""Scripts in Lua 5.1.

Reading order: `commands` (their declarations), `scripts` (EVAL and SCRIPT), `functions` (FCALL and FUNCTION),
`script_cache` (what is kept of both), `sandbox` (which Lua runs them), `interpreter` (how one runs),
`prelude` (what it finds there, in Lua), `guards` and `patterns` (bounds for Lua's functions in C),
`luajit_fallback` (a second Lua for rare scripts), `conversion` (replies in Lua), `libraries` (cjson, cmsgpack, struct,
bit), `registration` (the functions of a library for FCALL), `lupa_loader` (lupa, if it is installed).
"""

from leto.kv.lua.interpreter import TOO_MANY_COLLISIONS, LimitExceeded, ScriptResult
from leto.kv.lua.registration import SCRIPT_FLAGS, FunctionInfo, check_name
from leto.kv.lua.sandbox import Sandbox, compile_script, register_functions

__all__ = [
    "FLAGS",
    "SCRIPT_FLAGS",
    "TOO_MANY_ALIKE",
    "TOO_MANY_COLLISIONS",
    "Exceeded",
    "FunctionInfo",
    "LimitExceeded",
    "Ran",
    "Registered",
    "Sandbox",
    "ScriptResult",
    "check_name",
    "compile_script",
    "name_objection",
    "register_functions",
]


# Names from earlier releases.
Exceeded = LimitExceeded
FLAGS = SCRIPT_FLAGS
Ran = ScriptResult
Registered = FunctionInfo
TOO_MANY_ALIKE = TOO_MANY_COLLISIONS
name_objection = check_name
