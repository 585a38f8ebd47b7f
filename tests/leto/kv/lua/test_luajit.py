"""LuaJIT keeps the promises of the sandbox: limits, no addresses, and the meaning of Lua 5.1."""

import pytest

from leto.kv import KeyValueMachine
from leto.kv.lua import lupa_loader
from leto.resp import ErrorReply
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
    # A script in LuaJIT cannot list the names, so it asks for those of both engines.
    candidates = [
        f"'{library}.{name}'"
        for module in (lupa_loader.LUA51_MODULE, lupa_loader.LUAJIT_MODULE)
        for library in ("bit", "coroutine", "math", "string", "table")
        for name in lupa_loader.load_lupa(module).LuaRuntime().eval(library) or ()
    ]
    names = f"local candidates = {{{', '.join(candidates)}}}"
    names += """
        local found = {_VERSION}
        for _, path in ipairs(candidates) do
          local library, name = path:match('(.*)%.(.*)')
          if _G[library][name] then found[#found + 1] = path end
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
        ("local t = {} t[t] = 1 for _ in pairs(t) do end", "has no order"),
    ],
)
def test_limits_and_addresses_are_errors(text, message):
    answer = run(text)

    assert isinstance(answer, ErrorReply)
    assert message in answer.message


@pytest.mark.parametrize(
    "text",
    [
        "for _ in pairs(record) do end",
        "for _ in pairs({1, 2, a = 3}) do end",
        "return (next(record))",
        "return (next(record, 'a'))",
        "table.foreach(record, function() end)",
        "return cjson.encode({record})",
        "return cmsgpack.pack(record)",
        "return {map = record}",
        "return {{set = record}}",
        "pcall(next, record) return 1",
        "pcall(cjson.encode, record) return 1",
        r"return '\x41'",
        r"return '\\\z  a'",
        r"return '\u{41}'",
        r"return loadstring('return \'\\' .. 'x41\'')()",
        r"return type(loadstring('return \'\\' .. 'q\''))",
        "for key in pairs({[1] = 1, [2] = 1, [3] = 1, [4] = 1}) do end",
        "for key in pairs({ -- one\n [1] = 1, -- two\n [2] = 1}) do end",
        "for key in pairs({--[[one]] [1] = 1, --[[two]] [2] = 1}) do end",
        r"return ('%q'):format('\r')",
        "return tonumber('0b101')",
        "return tonumber('-ff', 16)",
    ],
)
def test_a_script_that_luajit_could_change_gets_an_error(text):
    reply = run(f"local record = {{a = 1, b = 2}} {text}")

    assert reply.message.startswith("ERR the script needs too much time")
    assert reply.message.endswith("and has changed nothing")


@pytest.mark.parametrize(
    "text",
    [
        "for key, value in pairs(list) do seen[#seen + 1] = key .. value end",
        "for key in pairs(list) do seen[key], list[key] = key, nil end",
        "for key in pairs({only = 1}) do seen[1] = key end",
        "table.foreach(list, function(key) seen[#seen + 1] = key end)",
        "seen = {tostring(math.log(8, 2)), tonumber('-5'), tonumber('0b1', 16), tonumber('x')}",
        "seen = {next({}) == nil, next(list)}",
        "seen = {cjson.encode({list, {only = 1}}), cmsgpack.pack(list, {only = 1})}",
        'seen = {{map = {only = 1}}, {set = list}, cjson.decode(\'{"a": 1, "b": 2}\').b}',
        r"seen = {'\\x41 \65\n\'\"', ({['a'] = 1, b = 2}).a}",
    ],
)
def test_arrays_single_keys_and_common_escapes_mean_the_same(text):
    script = f"local list, seen = {{'a', 'b', 'c'}}, {{}} {text} return seen"

    reply = run(script)

    assert isinstance(reply, tuple)
    assert run(script, is_jit=False) == reply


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
