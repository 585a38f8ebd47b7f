"""The format of histories: what is written, read, and refused."""

import json

import pytest
from hypothesis import given

from leto_sim.lincheck.history import HistoryError, read_history, write_history
from leto_sim.lincheck.register import Read, RegisterDialect, RegisterOperation, WriteValue
from leto_sim.lincheck.strings import KeyCommand, KeyDialect, KeyOperation, SetOption, Verb
from tests.support.histories import key_histories, register_histories

HEADER = '{"format": "leto-history", "version": 1, "model": "kv"}'
GET = '{"client": "c1", "op": "GET", "key": "x", "invoked": 3, "returned": 5, "result": null}'


def test_a_history_is_written_by_invocation_below_a_header():
    read = RegisterOperation(key=7, command=Read(), invoked=5, returned=8, result=3, client="c2")
    write = RegisterOperation(key=7, command=WriteValue(3), invoked=1)

    lines = [json.loads(line) for line in write_history([read, write], RegisterDialect())]

    header, first, second = lines
    assert {"format": "leto-history", "version": 1, "model": "register"} == header
    assert {"client": "", "op": "write", "key": 7, "args": [3], "invoked": 1} == first
    assert [5, 8, 3, "c2"] == [second[name] for name in ("invoked", "returned", "result", "client")]


@given(key_histories(), register_histories())
def test_what_was_written_is_read_again(commands, registers):
    for history, dialect in ((commands, KeyDialect()), (registers, RegisterDialect())):
        lines = list(write_history(history, dialect))

        assert sorted(history, key=lambda one: one.invoked) == read_history(lines, dialect)


def test_commands_are_written_as_they_are_sent():
    line = {"op": "set", "key": 1, "args": [{"base64": "/w=="}, "nx", "GET"], "invoked": 3}

    (read,) = read_history([HEADER, "\n", json.dumps(line)], KeyDialect())

    options = frozenset({SetOption.NX, SetOption.GET})
    expected = KeyOperation(key=1, command=KeyCommand(Verb.SET, b"\xff", options), invoked=3)
    assert expected == read


@pytest.mark.parametrize(
    "change,complaint",
    [
        ({"op": 5}, "'op' must be a string, not 5"),
        ({"op": "EXPIRE"}, "'op' must be one of GET, SET, SETNX, "),
        ({"args": "x"}, "'args' must be an array, not \"x\""),
        ({"args": ["v"]}, "'args' must be 0 for GET, not 1"),
        ({"op": "SET"}, "'args' must be 1 for SET, not 0"),
        (
            {"op": "SET", "args": ["v", "EX"]},
            "'args' may have only NX, XX or GET after the value of a SET",
        ),
        ({"op": "SET", "args": ["v", "NX", "XX"]}, "'args' cannot be both NX and XX"),
        ({"op": "SET", "args": [5]}, "'args' must be a string or {'base64': …}, not 5"),
        ({"op": "SET", "args": [{"base64": "?"}]}, "'args' is not base64: "),
        ({"key": 1.5}, "'key' must be a string or an integer, not 1.5"),
        ({"key": True}, "'key' must be a string or an integer, not true"),
        ({"invoked": "3"}, "'invoked' must be a number or an ISO 8601 time, not \"3\""),
        ({"returned": 2}, "'returned' is 2, but the operation was invoked later, at 3"),
        (
            {"returned": None, "result": "v"},
            "'result' is given, but the time at which the operation returned is missing",
        ),
        ({"result": True}, "'result' is not a reply: true"),
        ({"result": {"value": 5}}, "'result' must be a string or {'base64': …}, not {"),
        (
            {"retruned": 5},
            "'retruned' is unknown; the fields are args, client, invoked, key, op, res",
        ),
    ],
)
def test_a_wrong_field_is_named(change, complaint):
    with pytest.raises(HistoryError) as error:
        read_history([HEADER, json.dumps(json.loads(GET) | change)], KeyDialect())

    assert str(error.value).startswith(f"line 2: field {complaint}")


@pytest.mark.parametrize(
    "change,complaint",
    [
        ({"op": "swap"}, "'op' must be one of read, write, cas"),
        ({"op": "cas", "args": [5]}, "'args' must be 2 for cas, not 1"),
        ({"op": "write", "args": [1.5]}, "'args' must be integers, strings or null, not 1.5"),
        ({"op": "cas", "args": [1, 2], "result": 1}, "'result' must be true or false, not 1"),
    ],
)
def test_a_wrong_field_of_a_register_is_named(change, complaint):
    with pytest.raises(HistoryError, match=f"line 1: field {complaint}"):
        read_history([json.dumps(json.loads(GET) | change)], RegisterDialect())


@pytest.mark.parametrize("field", ["op", "key", "invoked", "result"])
def test_a_missing_field_is_named(field):
    record = json.loads(GET)
    del record[field]

    with pytest.raises(HistoryError, match=f"line 1: field '{field}' is missing"):
        read_history([json.dumps(record)], KeyDialect())


@pytest.mark.parametrize(
    "line,complaint",
    [
        ("{", "is not JSON: Expecting property name .* at column 2"),
        ("[" * 100_000, ""),
        ("[1]", r"must be an object, not \[1\]"),
        ('{"format": "csv"}', "field 'format' must be 'leto-history', not \"csv\""),
        ('{"format": "leto-history"}', "field 'version' must be 1, not null"),
        (HEADER.replace("kv", "register"), "field 'model' is \"register\", but 'kv' was requested"),
        (f"{GET}\n{HEADER}", "field 'format' is allowed only on the first line"),
    ],
)
def test_a_wrong_line_is_named(line, complaint):
    with pytest.raises(HistoryError, match=rf"line \d: {complaint}"):
        read_history(line.splitlines(), KeyDialect())
