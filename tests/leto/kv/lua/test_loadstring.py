"""A script can load only the source text of Lua 5.1, in both engines."""

import pytest

from leto.kv import KeyValueMachine
from leto.kv.lua import lupa_loader
from leto.resp import ErrorReply
from leto.steps import run_to_end

READER = """
    local function reader(text)
      return function() local piece = text text = nil return piece end
    end
    local bytecode = string.dump(function() return 42 end)
"""


@pytest.fixture(params=["Lua 5.1", "LuaJIT"])
def run(request):
    is_jit = request.param == "LuaJIT"
    if is_jit and not lupa_loader.has_jit():
        pytest.skip("lupa has no LuaJIT for this machine")

    def run(text):
        fork = KeyValueMachine().fork()
        fork.script_record.open(2**20, may_pause=True)
        fork.script_record.is_jit = is_jit
        return run_to_end(fork.begin((b"EVAL", (READER + text).encode(), b"0"), 1_000))

    return run


@pytest.mark.parametrize(
    "call, message",
    [
        ("loadstring(bytecode)", "precompiled code is not loaded"),
        (r"loadstring('#!\n' .. bytecode)", "unexpected symbol"),
        (r"loadstring('\239\187\191' .. bytecode)", "unexpected symbol"),
        ("loadstring(reader(bytecode))", "string expected, got function"),
        ("loadstring(reader('return 1'))", "string expected, got function"),
        ("load(reader(bytecode))", "precompiled code is not loaded"),
        ("load(reader('return 1LL'))", "(load):1: malformed number near '1LL'"),
        ("load(bytecode)", "attempt to call a string value"),
        ("loadstring('return 1LL')", "malformed number near '1LL'"),
        ("loadstring('return {0x1ull}')", "malformed number near '0x1ull'"),
        ("loadstring('return 2i', '=name')", "name:1: malformed number near '2i'"),
    ],
)
def test_everything_else_is_rejected(run, call, message):
    reply = run(f"return type(assert({call}))")

    assert isinstance(reply, ErrorReply)
    assert message in reply.message


def test_source_text_is_loaded(run):
    assert (b"1LL", 2) == run("""return {loadstring("return '1LL', ... -- 2i", 'name')(2)}""")


def test_source_text_is_loaded_from_a_reader_in_pieces(run):
    assert b"OK" == run("""return load(("return redis.call('echo', 'OK')"):gmatch('..?'))()""")


def test_a_script_in_an_old_log_can_still_use_a_reader():
    script = READER + "return load(reader('return 7'))()"

    assert 7 == KeyValueMachine().apply((b"EVAL", script.encode(), b"0"), 1_000)
