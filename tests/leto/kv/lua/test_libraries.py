"""Edge cases of the Lua libraries. The expected results are those of redis-server 7.0.15."""

import pytest

from leto.kv import KeyValueMachine


def run(expression):
    return KeyValueMachine().read((b"EVAL_RO", f"return {expression}".encode(), b"0"), 1_000)


@pytest.mark.parametrize(
    "digits, text", [("0", b""), ("2^32", b""), ("2^32 + 2", b"ff"), ("-9", b"000000FF")]
)
def test_tohex_returns_the_requested_number_of_digits(digits, text):
    assert text == run(f"bit.tohex(255, {digits})")


@pytest.mark.parametrize(
    "position, message",
    [
        (0, "bad argument #3 to 'unpack' (offset must be 1 or greater)"),
        (-1, "bad argument #2 to 'unpack' (data string too short)"),
    ],
)
def test_unpack_rejects_a_position_before_the_start(position, message):
    assert message in run(f"struct.unpack('b', 'abc', {position})").message


@pytest.mark.parametrize("position, values", [("nil", (97, 2)), ("1.5", (97, 2)), ("'2'", (98, 3))])
def test_unpack_converts_its_position_to_an_integer(position, values):
    assert values == run(f"{{struct.unpack('b', 'abc', {position})}}")
