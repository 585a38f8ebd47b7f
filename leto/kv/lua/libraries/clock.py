"""Lua's `os` library, of which Redis gives scripts only `os.clock`.

Leto reads no clock here, so the processor time is estimated from the steps that the script has
taken. It starts at 0 for each script.
"""

from typing import Final

from leto.kv.lua.libraries.values import Library, LuaContext, Value

_STEPS_PER_SECOND: Final = 100_000_000


def os_library(lua: LuaContext) -> Library:
    """Build the `os` library."""

    def clock(*_ignored: Value) -> float:
        """Return the seconds that the script has used. Each call returns more than the last."""
        lua.charge_steps()
        return lua.steps / _STEPS_PER_SECOND

    return {b"clock": clock}
