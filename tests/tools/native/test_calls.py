"""Calls of built-ins are rewritten into equivalent forms that mypyc inlines."""

import pytest

from tools.native.calls import find_type_tuples, inline_builtin_calls

SHARED = find_type_tuples(["STRING_TYPES: Final = (bytes, Rope)"])


@pytest.mark.parametrize(
    "source,expected",
    [
        ("isinstance(x, int | str)", "isinstance(x, int) or isinstance(x, str)"),
        ("not isinstance(x, A | None)", "not (isinstance(x, A) or isinstance(x, type(None)))"),
        (
            "from m import STRING_TYPES, Rope\nisinstance(x, STRING_TYPES)",
            "isinstance(x, bytes) or isinstance(x, Rope)",
        ),
        (
            "STRING_TYPES: Final = (str, bytes)\nisinstance(x, STRING_TYPES)",
            "isinstance(x, str) or isinstance(x, bytes)",
        ),
        ("sum(map(len, a or b))", "sum((len(_item_0) for _item_0 in a or b))"),
    ],
)
def test_slow_forms_are_rewritten(source, expected):
    assert expected == inline_builtin_calls(source, SHARED).splitlines()[-1]


@pytest.mark.parametrize(
    "source",
    [
        "isinstance(next(x), int | str)",  # would be evaluated twice
        "from m import STRING_TYPES\nisinstance(x, STRING_TYPES)",  # `Rope` is not imported
        "any(map(test, a, b))",
        "sum(map(len, a), 1)",
        "list(map(len, a))",
    ],
)
def test_other_calls_stay_unchanged(source):
    assert source + "\n" == inline_builtin_calls(source, SHARED)
