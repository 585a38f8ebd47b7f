"""Scripts in old logs get the results of release a3ce46c8, from which these texts were taken."""

import pytest

from leto.kv import KeyValueMachine

PRELUDE = '[string "..."]'

RESULTS = {
    # Errors that show the line numbers and variable names of prelude.lua.
    "coroutine.create, 1": PRELUDE + ":132: bad argument #1 to 'create' (Lua function expected)",
    "coroutine.resume, 1": PRELUDE + ":151: bad argument #1 to 'resume' (coroutine expected)",
    "next, 1": PRELUDE + ":190: bad argument #1 to 'ordered_next' (table expected, got number)",
    "math.random, {}, {}": PRELUDE + ":215: attempt to compare two table values",
    "math.random, 'a', 'b'": PRELUDE
    + ":216: attempt to perform arithmetic on local 'high' (a string value)",
    "rawset, 1": PRELUDE + ":234: bad argument #1 to 'rawset' (table expected, got number)",
    "setmetatable, 1": PRELUDE
    + ":239: bad argument #1 to 'setmetatable' (table expected, got number)",
    "loadstring, {}": PRELUDE
    + ":246: bad argument #1 to 'loadstring' (string expected, got table)",
    "load, 1": PRELUDE + ":252: attempt to call a number value",
    # Errors that show the names of Python functions.
    "bit.tohex": "bit.<locals>.hexadecimal() missing 1 required positional argument: 'number'",
    "bit.rol, 1": "bit.<locals>.shift.<locals>.<lambda>() missing 1 required positional argument: 'count'",
    "cjson.decode": "cjson.<locals>.decode() missing 1 required positional argument: 'text'",
    "cmsgpack.unpack_limit": "_unpacking.<locals>.unpack_limit() missing 2 required positional arguments: 'data' and 'limit'",
    "struct.unpack": "_struct_unpack() missing 2 required positional arguments: 'form' and 'data'",
    # Differences from Redis.
    "bit.tobit, 2.7": "2",
    "bit.tohex, 255, 0": "000000ff",
    "cjson.encode, type": "null",
    "struct.pack, 'b', '1'": "number expected",
    "struct.unpack, 'b', 'abc', -1": "98",
    "struct.unpack, 'b', 'abc', 0": "0",
    "cmsgpack.unpack, 1": "bad argument to 'unpack' (string expected)",
}


@pytest.mark.parametrize("call", RESULTS)
def test_a_call_has_the_result_or_error_of_earlier_releases(call):
    script = f"return tostring((select(2, pcall({call}))))".encode()

    assert RESULTS[call].encode() == KeyValueMachine().apply((b"EVAL", script, b"0"), 1_000)
