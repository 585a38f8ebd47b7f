"""The libraries that Redis gives to scripts: `cjson`, `cmsgpack`, `struct` (in `structs`) and `bit` (in `bits`).

Responsible for values that go from Lua to bytes and back. A function that cannot do what it is
asked raises an exception; the interpreter turns that into an error of the script. `values` is what they have in common.
"""

from collections.abc import Callable, Mapping
from typing import Final

from leto.kv.lua.libraries.bits import bit
from leto.kv.lua.libraries.cjson import cjson
from leto.kv.lua.libraries.cmsgpack import cmsgpack
from leto.kv.lua.libraries.structs import struct_
from leto.kv.lua.libraries.values import (
    Function,
    Library,
    LibraryError,
    LuaContext,
    LuaTable,
    Value,
)

LIBRARIES: Final[Mapping[bytes, Callable[[LuaContext], Library]]] = {
    b"bit": bit,
    b"cjson": cjson,
    b"cmsgpack": cmsgpack,
    b"struct": struct_,
}

__all__ = [
    "LIBRARIES",
    "Function",
    "Library",
    "LibraryError",
    "LuaContext",
    "LuaTable",
    "Tables",
    "Value",
]


# Names from earlier releases.
Tables = LuaContext
