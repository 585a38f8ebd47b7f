"""`leto-sim lincheck`, as its users see it."""

import io
import json

import pytest

from leto_sim import command_line

STALE = """\
{"format": "leto-history", "version": 1}
{"client": "c1", "op": "SET", "key": "x", "args": ["a"], "invoked": 1, "returned": 2, "result": "OK"}
{"client": "c1", "op": "SET", "key": "x", "args": ["b"], "invoked": 3, "returned": 4, "result": "OK"}
{"client": "c2", "op": "GET", "key": "x", "invoked": 5, "returned": 6, "result": "b"}
{"client": "c2", "op": "GET", "key": "x", "invoked": 7, "returned": 8, "result": "a"}
"""


@pytest.fixture
def history(tmp_path):
    return tmp_path / "history.jsonl"


def test_a_bad_history_is_shown_small(history, capsys):
    history.write_text(STALE)

    exit_code = command_line.main(["lincheck", str(history), "--model", "kv"])

    assert 1 == exit_code
    assert (
        """\
NOT LINEARIZABLE: 4 operations on 1 key; on key x these operations have no valid order:

   1  c1  SET a -> OK  |--|
   2  c1  SET b -> OK        |--|
   -  c2  GET -> a                 |--|

1 operation on this key omitted.
The numbers show the longest valid order. A dash marks the operations that do not fit it.
"""
        == capsys.readouterr().out
    )


def test_json_holds_the_witness(history, capsys):
    history.write_text(STALE)

    exit_code = command_line.main(["lincheck", str(history), "--model", "kv", "--json"])

    found = json.loads(capsys.readouterr().out)
    assert 1 == exit_code
    assert ("not linearizable", "x", 4, [0, 1]) == (
        found["verdict"],
        found["key"],
        found["operations"],
        found["explained"],
    )
    assert ["a", "b", None] == [(one["args"] or [None])[0] for one in found["witness"]]


def test_a_history_may_come_through_standard_input(monkeypatch, capsys):
    lines = '{"op": "read", "key": 1, "invoked": 0, "returned": 1, "result": 5}\n'
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(lines.encode())))

    exit_code = command_line.main(["lincheck", "-", "--model", "register"])

    assert 1 == exit_code
    assert "read -> 5" in capsys.readouterr().out


def test_a_spent_budget_is_unknown(history, capsys):
    appends = [
        {"op": "APPEND", "key": "x", "args": [letter], "invoked": 0} for letter in "abcdefghijkl"
    ]
    read = {"op": "STRLEN", "key": "x", "invoked": 1, "returned": 2, "result": 13}
    history.write_text("\n".join(json.dumps(one) for one in [*appends, read]))

    exit_code = command_line.main(["lincheck", str(history), "--model", "kv", "--budget", "5000"])

    assert 3 == exit_code
    assert "UNKNOWN: 13 operations on 1 key; the search gave up on key x" in capsys.readouterr().out


@pytest.mark.parametrize(
    "content,complaint",
    [
        (b"{}", "line 1: field 'op' is missing"),
        (b"\xff", "line 1: is not UTF-8: save it as UTF-8"),
        (None, "no such file or directory"),
    ],
)
def test_a_file_that_cannot_be_read_is_an_error_in_one_line(history, capsys, content, complaint):
    if content is not None:
        history.write_bytes(content)

    exit_code = command_line.main(["lincheck", str(history), "--model", "kv"])

    error = capsys.readouterr().err
    assert 2 == exit_code
    assert error.startswith(f"leto-sim lincheck: {history}")
    assert complaint in error
    assert 1 == error.count("\n")


@pytest.mark.extended
@pytest.mark.parametrize("level,model", [("node", "register"), ("server", "kv")])
def test_a_run_writes_a_history_that_can_be_judged(history, capsys, level, model):
    short = ["--seed", "2", "--nodes", "3", "--events", "600"]
    command_line.main(["run", *short, "--level", level, "--history", str(history)])

    exit_code = command_line.main(["lincheck", str(history), "--model", model])

    assert 0 == exit_code
    assert "\nlinearizable: " in capsys.readouterr().out


@pytest.mark.parametrize("read, code", [("[1]", 0), ("[]", 1)])
def test_transactions_on_lists_are_judged_as_a_whole(tmp_path, capsys, read, code):
    events = ["append 3 1] [:r 3 nil", "append 3 1] [:r 3 [1]", "r 3 nil", f"r 3 {read}"]
    file = tmp_path / "history.edn"
    file.write_text(
        "".join(
            f"{{:process {number // 2}, :type {kind}, :f :txn, :value [[:{steps}]]}}\n"
            for number, (kind, steps) in enumerate(zip([":invoke", ":ok"] * 2, events, strict=True))
        )
    )

    assert code == command_line.main(["lincheck", str(file)])

    assert ("NOT STRICTLY" in capsys.readouterr().out) == bool(code)
