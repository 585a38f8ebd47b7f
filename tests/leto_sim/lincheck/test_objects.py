"""History files of locks, queues, banks, register transactions and user-defined models."""

import re
import sys
from pathlib import Path

import pytest

from leto_sim.lincheck import Verdict, check_history, read_file

MANUAL = Path(__file__).parents[3] / "docs" / "reference" / "history-format.md"


def judged(*events, model=None):
    """Return the verdict for sequential operations, each given as `:f`, argument and result."""
    lines = []
    for function, asked, told in events:
        lines.append(f"{{:process 0 :type :invoke :f {function} :value {asked}}}")
        lines.append(f"{{:process 0 :type :ok :f {function} :value {told}}}")
    history = read_file("\n".join(lines).encode(), model)
    return history.dialect.name, check_history(history.operations, history.model).verdict


FREE = (":release", "nil", "nil")
TAKEN = (":acquire", "nil", "nil")
PAID = (":transfer", "{:from 0 :to 1 :amount 4}", "{:from 0 :to 1 :amount 4}")
ONE, TWO = (":enqueue", "1", "1"), (":enqueue", "2", "2")
WRITTEN = (":txn", "[[:w :x 1] [:w :y 1]]", "[[:w :x 1] [:w :y 1]]")


@pytest.mark.parametrize(
    "model, right, wrong",
    [
        ("lock", [TAKEN, FREE, TAKEN], [TAKEN, TAKEN]),
        ("lock", [TAKEN, (":acquire", "nil", "false")], [FREE]),
        ("queue", [ONE, TWO, (":dequeue", "nil", "1")], [ONE, TWO, (":dequeue", "nil", "2")]),
        (
            "bank",
            [(":read", "nil", "{0 10, 1 0}"), PAID, (":read", "nil", "{0 6, 1 4}")],
            [(":read", "nil", "{0 10, 1 0}"), PAID, (":read", "nil", "{0 6, 1 0}")],
        ),
        (
            "transactions",
            [WRITTEN, (":txn", "[[:r :x nil] [:r :y nil]]", "[[:r :x 1] [:r :y 1]]")],
            [WRITTEN, (":txn", "[[:r :x nil] [:r :y nil]]", "[[:r :x 1] [:r :y nil]]")],
        ),
    ],
)
def test_each_kind_of_object_is_judged(model, right, wrong):
    assert (model, Verdict.LINEARIZABLE) == judged(*right)
    assert (model, Verdict.ILLEGAL) == judged(*wrong)


def test_a_model_of_the_users_own_judges_too(tmp_path, monkeypatch):
    [code] = re.findall(
        r"<!-- my_module.py -->\n```python\n(.*?)```", MANUAL.read_text(), re.DOTALL
    )
    (tmp_path / "my_module.py").write_text(code)
    monkeypatch.syspath_prepend(tmp_path)

    name = "my_module:Counter"
    right = judged((":add", "2", "2"), (":look", "nil", "2"), model=name)
    wrong = judged((":add", "2", "2"), (":look", "nil", "3"), model=name)

    del sys.modules["my_module"]
    assert [(name, Verdict.LINEARIZABLE), (name, Verdict.ILLEGAL)] == [right, wrong]


@pytest.mark.parametrize(
    "text", ["0\t:invoke\t:write\t3\n0\t:ok\t:write\t3\n1\t:invoke\t:read\tnil\n1\t:ok\t:read\t3"]
)
def test_the_history_that_jepsen_writes_as_text_is_read(text):
    history = read_file(text.encode())

    assert ("register", 2) == (history.dialect.name, len(history.operations))


def test_times_of_day_are_read_in_json_too():
    text = """{"op": "write", "key": "x", "args": [1], "invoked": "2026-12-23T01:00:00.1Z", "returned": "2026-12-23T01:00:00.2Z"}
{"op": "read", "key": "x", "invoked": "2026-12-23T01:00:00.3Z", "returned": "2026-12-23T01:00:00.4Z", "result": 1}"""

    assert [0, 2] == [one.invoked for one in read_file(text.encode()).operations]
