"""LuaJIT keeps the promises of the sandbox: limits, no addresses, and one order of keys."""

import pytest

from leto.kv import KeyValueMachine
from leto.kv.lua import lupa_loader
from leto.resp import ErrorReply, SetReply
from leto.steps import run_to_end

pytestmark = pytest.mark.skipif(
    not lupa_loader.has_jit(), reason="lupa has no LuaJIT for this machine"
)


def run(text, *, is_jit=True):
    fork = KeyValueMachine().fork()
    fork.script_record.open(2**20, may_pause=True)
    fork.script_record.is_jit = is_jit
    return run_to_end(fork.begin((b"EVAL", text.encode(), b"0"), 1_000))


def test_a_script_finds_the_names_of_lua_51():
    names = """
        local found = {_VERSION}
        for _, library in ipairs({'bit', 'coroutine', 'math', 'string', 'table'}) do
          for name in pairs(_G[library]) do found[#found + 1] = library .. '.' .. name end
        end
        for _, name in ipairs({'jit', 'ffi', 'require', 'package', 'debug', 'io', 'os', 'python'}) do
          if pcall(function() return _G[name] end) then found[#found + 1] = name end
        end
        return found"""

    # `table.setn` of Lua 5.1 only raises an error.
    assert set(run(names, is_jit=False)) - {b"table.setn"} == set(run(names))


@pytest.mark.extended
@pytest.mark.parametrize(
    "text, message",
    [
        ("while true do end", "too many steps"),
        ("while true do pcall(function() while true do end end) end", "too many steps"),
        ("local function loop() while true do end end xpcall(loop, loop)", "too many steps"),
        ("coroutine.wrap(function() while true do end end)()", "too many steps"),
        ("return ('a'):rep(60):find('(a-)' .. ('a-'):rep(12) .. '%1b')", "too many steps"),
        ("local at = ('a'):find('[')", "user_script:1: malformed pattern"),
        ("local s = 'a' while true do s = s .. s end", "too much memory"),
        ("local function f() return f() + 1 end f()", "stack overflow"),
        (r"return cmsgpack.unpack('\129\202\127\192\0\0\1')", "table index is NaN"),
        ("return string.format('%%%5p', 'a')", "invalid option '%p'"),
        ("return ('%d %s'):format(1, {})", "bad argument #3 to 'format'"),
        ("for _ in pairs({[{}] = 1}) do end", "has no order"),
    ],
)
def test_limits_and_addresses_are_errors(text, message):
    answer = run(text)

    assert isinstance(answer, ErrorReply)
    assert message in answer.message


def test_keys_come_in_ascending_order():
    script = """
        local values = {'x', 'y', [7] = 1, d = 1, b = 1, e = 1, a = 1, c = 1}
        local looped, visited = {}, {}
        for key in pairs(values) do looped[#looped + 1] = key end
        table.foreach(values, function(key) visited[#visited + 1] = key end)
        return {looped, visited, {set = values}, cjson.encode(values)}"""

    keys = (1, 2, 7, b"a", b"b", b"c", b"d", b"e")
    encoded = b'{"1":"x","2":"y","7":1,"a":1,"b":1,"c":1,"d":1,"e":1}'
    assert (keys, keys, SetReply(keys), encoded) == run(script)


def test_a_loop_continues_while_keys_are_removed_and_another_loop_starts():
    script = """
        local values, seen = {a = 1, b = 1, c = 1, d = 1, [true] = 1}, {}
        for key in pairs(values) do
          values[key], values.c = nil, nil
          seen[#seen + 1] = tostring(key) .. ' ' .. tostring((next(values)))
        end
        return seen"""

    assert (b"a b", b"b d", b"d true", b"true nil") == run(script)


@pytest.mark.parametrize("number", ["2^32 + 2", "-2^32 + 2", "2^63", "1/0", "0/0"])
@pytest.mark.parametrize(
    "call",
    [
        "table.insert(t, N, 9)",
        "table.remove(t, N)",
        "t = {unpack(t, N, 3)}",
        "t = {string.rep('a', N, 'separator')}",
    ],
)
def test_a_guard_passes_on_the_number_that_it_has_checked(call, number):
    script = f"local t = {{1, 2, 3}} {call.replace('N', number)} return t"

    assert run(script, is_jit=False) == run(script)
