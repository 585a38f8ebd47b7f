"""FCALL trusts what FUNCTION LOAD has validated, and finds its function in an index."""

import pytest

from leto.kv import KeyValueMachine
from leto.kv.lua.registration import Registration
from leto.kv.storage.databases import LIBRARIES_DB
from leto.resp import ErrorReply

FLAGS = "flags={'no-writes'}"


def load(machine, library, code):
    source = f"#!lua name={library}\n{code}".encode()
    assert library.encode() == machine.apply((b"FUNCTION", b"LOAD", b"REPLACE", source), 1)


def returning(value, name="'f'"):
    fields = f"function_name={name}, callback=function() return {value} end, {FLAGS}"
    return f"redis.register_function{{{fields}}} "


def call(machine, name=b"f"):
    return machine.read((b"FCALL_RO", name, b"0"), 1)


def test_a_call_validates_no_function_again(monkeypatch):
    machine = KeyValueMachine()
    load(machine, "shop", returning(1) + "redis.register_function('g', function() end)")
    call(machine)
    validated = []
    monkeypatch.setattr(Registration, "register", lambda *arguments: validated.append(arguments))

    assert (1, []) == (call(machine), validated)


def test_a_call_follows_its_function_through_changes_of_the_libraries():
    machine, results = KeyValueMachine(), []

    for library, code in (
        ("one", returning(1)),
        ("one", returning(2, "'F'")),
        ("one", returning(3, "'g'")),
        ("two", returning(4)),
    ):
        load(machine, library, code)
        results.append(call(machine))

    assert [1, 2, ErrorReply("ERR Function not found"), 4] == results


@pytest.mark.parametrize(
    "code", [returning(1, "7"), returning(1, "'7'").replace("callback", "CALLBACK")]
)
def test_unusual_registrations_can_be_called(code):
    machine = KeyValueMachine()
    load(machine, "shop", code)

    assert 1 == call(machine, b"7")


def test_a_function_cannot_register_another():
    machine = KeyValueMachine()
    load(machine, "shop", "local add = redis.register_function " + returning("add('g', add)"))

    assert "only be called on FUNCTION LOAD" in call(machine).message


@pytest.mark.parametrize(
    "entry",
    [(b"FCALL", b"f", b"0"), (b"FUNCTION", b"LOAD", f"#!lua name=other\n{returning(2)}".encode())],
    ids=["FCALL", "FUNCTION LOAD"],
)
def test_an_old_log_is_not_applied_without_the_functions_that_other_nodes_have(entry):
    machine = KeyValueMachine()
    source = f"#!lua name=shop\n{returning(1)} fails_here()".encode()
    machine.keyspace(LIBRARIES_DB).put(b"shop", source)  # as from another node's snapshot

    assert 0 == machine.script_counts()["number_of_functions"]
    with pytest.raises(AssertionError, match="level 2 or less"):
        machine.apply(entry, 1)
