"""The time and memory that compiling and loading take are limited, and count as work."""

import itertools
import tracemalloc

import pytest

from leto.control_commands import LEVEL, control_command
from leto.kv import KeyValueMachine
from leto.kv.lua import Sandbox, compiler
from leto.kv.lua.interpreter import Interpreter
from leto.levels import COMMAND_LEVEL
from leto.resp import ErrorReply
from leto.steps import Incremental, run_steps, run_to_end

MIB = 1024 * 1024
LONG_SOURCE = b"local n = 0 " + b"n = n + 1 " * 4_000 + b"return n"  # ten pieces
TOO_MUCH_MEMORY = ErrorReply("ERR the script needs too much memory, and has changed nothing")


def new_machine(sandbox=None):
    machine = KeyValueMachine(sandbox=sandbox)
    machine.apply(control_command(LEVEL, b"%d" % COMMAND_LEVEL), 1_000)
    return machine


def write(machine, *request):
    (outcome,) = run_steps(machine.prepare(1_000, 32 * MIB).rewrite_requests([request]))
    return machine.apply(outcome, 1_000)


def read(machine, script, *arguments):
    return run_to_end(machine.begin_read((b"EVAL_RO", script, b"0", *arguments), 1_000))


def slow_clock():
    """Return a clock that advances by 0.1 s at each reading."""
    return itertools.count(0, 100_000).__next__


@pytest.mark.parametrize(
    "request_",
    [
        (b"EVAL", LONG_SOURCE, b"0"),
        (b"EVAL_RO", b"#!lua flags=no-writes\n" + LONG_SOURCE, b"0"),
        (b"SCRIPT", b"LOAD", LONG_SOURCE),
        (b"FUNCTION", b"LOAD", b"#!lua name=slow\n" + LONG_SOURCE),
        (b"EVAL", b"return assert(loadstring(ARGV[1]))()", b"0", LONG_SOURCE),
    ],
    ids=["EVAL", "EVAL_RO", "SCRIPT LOAD", "FUNCTION LOAD", "loadstring"],
)
def test_a_slow_compilation_is_stopped(request_):
    reply = write(new_machine(Sandbox(slow_clock())), *request_)

    assert ": too much time" in reply.message
    assert "traceback" not in reply.message


def test_one_stall_of_the_process_does_not_stop_a_compilation():
    clock = itertools.chain([0] * 4, itertools.repeat(3_000_000)).__next__

    assert 4_000 == read(new_machine(Sandbox(clock)), LONG_SOURCE)


def test_a_script_in_an_old_log_is_compiled_without_a_time_limit():
    machine = KeyValueMachine(sandbox=Sandbox(slow_clock()))

    assert 4_000 == machine.apply((b"EVAL", LONG_SOURCE, b"0"), 1_000)


def test_a_source_that_is_compiled_in_pieces_has_the_same_syntax_error():
    source = LONG_SOURCE + b"\n'\xff"

    assert read(new_machine(), source) == read(new_machine(Sandbox(lambda: 0)), source)


@pytest.mark.parametrize("template", [b"return %d", b"return %d %%"], ids=["valid", "invalid"])
def test_other_clients_are_served_between_new_scripts(template):
    machine = new_machine()
    scripts = [(b"EVAL_RO", template % number, b"0") for number in range(500)]

    write_yields = list(machine.prepare(1_000, MIB).rewrite_requests(scripts[:250]))
    replies = [machine.begin_read(script, 1_000) for script in scripts[250:]]

    assert len(write_yields) >= 2
    assert sum(isinstance(reply, Incremental) for reply in replies) >= 2


def test_other_clients_are_served_between_the_scripts_of_an_old_log():
    machine = KeyValueMachine()

    replies = [machine.begin((b"EVAL", b"return 1", b"0"), 1_000) for _ in range(30)]

    assert sum(isinstance(reply, Incremental) for reply in replies) >= 2
    assert [1] * 30 == list(map(run_to_end, replies))


def test_compiled_scripts_are_counted_and_limited_in_size():
    sandbox = Sandbox()
    machine = new_machine(sandbox)

    for number in range(30):
        read(machine, b"return #'%d%b'" % (number, b"x" * 500_000))

    assert compiler.CACHE_BYTES_MAX // 2 < sandbox.memory_bytes < 2 * compiler.CACHE_BYTES_MAX


@pytest.mark.parametrize(
    "script",
    [
        b"local t = {} for i = 1, 30 do t[i] = ('x'):rep(2^20 + i) end return 1",
        b"local t, s = {}, ('x'):rep(2^20) for i = 1, 30 do t[i] = s end return #cmsgpack.pack(t)",
    ],
    ids=["in Lua", "copied to Python"],
)
def test_a_script_is_limited_to_the_free_memory_of_its_node(script):
    sandbox = Sandbox()
    machine = new_machine(sandbox)

    sandbox.set_free_memory(0)
    assert TOO_MUCH_MEMORY == read(machine, script)
    assert MIB == read(machine, b"return #('x'):rep(2^20)")

    sandbox.set_free_memory(1024 * MIB)
    assert isinstance(read(machine, script), int)


def test_json_with_too_many_values_is_rejected_before_it_is_parsed():
    machine, text = new_machine(), b"[" + b"[]," * 500_000 + b"0]"

    tracemalloc.start()
    reply = read(machine, b"cjson.decode(ARGV[1])", text)
    _, peak_bytes = tracemalloc.get_traced_memory()
    tracemalloc.stop()

    assert "too many steps" in reply.message
    assert peak_bytes < 5 * len(text)


def test_commas_in_json_strings_are_not_counted_as_values():
    text = b'["\\"' + b"," * MIB + b'"]'

    assert MIB + 1 == read(new_machine(), b"return #cjson.decode(ARGV[1])[1]", text)


def library(name, function):
    return b"#!lua name=%b\nredis.register_function('%b', function() return 1 end)" % (
        name,
        function,
    )


@pytest.mark.plain
def test_stored_libraries_are_not_loaded_again_for_info(monkeypatch):
    monkeypatch.setattr(compiler, "_CACHE_ENTRIES_MAX", 2)
    machine = new_machine()
    for name in (b"a", b"b", b"c", b"d"):
        write(machine, b"FUNCTION", b"LOAD", library(name, name))
    machine.script_counts()
    monkeypatch.delattr(Interpreter, "run_library")

    assert 4 == machine.script_counts()["number_of_functions"]


def test_a_replaced_library_has_its_new_functions():
    machine = new_machine()
    write(machine, b"FUNCTION", b"LOAD", library(b"a", b"old"))
    assert 1 == write(machine, b"FCALL", b"old", b"0")

    write(machine, b"FUNCTION", b"LOAD", b"REPLACE", library(b"a", b"new"))

    assert ErrorReply("ERR Function not found") == write(machine, b"FCALL", b"old", b"0")
    assert 1 == write(machine, b"FCALL", b"new", b"0")
