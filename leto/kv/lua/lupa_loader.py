"""lupa's Lua, where Python has lupa. In a web page it does not, and Leto serves everything except scripts.

Responsible for importing lupa's modules, each at its first use. A node without keys and values does not
import lupa.
"""

from functools import cache
from importlib import import_module
from importlib.util import find_spec
from types import ModuleType
from typing import Final

from leto.resp import ErrorReply

HAS_LUA: Final = find_spec("lupa") is not None
NO_LUA: Final = ErrorReply("ERR this node cannot run scripts, because lupa is not installed")

_JIT_MODULE: Final = "lupa.luajit21"


def load_lupa(*, is_jit: bool = False) -> ModuleType:
    """The module of Lua 5.1 or of LuaJIT. Each has its own `LuaRuntime`, `lua_type` and errors."""
    return import_module(_JIT_MODULE if is_jit else "lupa.lua51")


@cache
def has_jit() -> bool:
    """Whether lupa has a LuaJIT whose memory can be limited.

    With a limit, LuaJIT gets its memory from the C library. LuaJIT keeps 47 bits of an address, and
    processors other than x86-64 may use more.
    """
    if find_spec(_JIT_MODULE) is None:
        return False
    return bool(load_lupa(is_jit=True).LuaRuntime().eval("jit.arch") == "x64")
