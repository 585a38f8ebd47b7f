"""Numbers near 64 bits. Compiled code compares a float with an int less exactly than Python."""

import pytest

from leto.kv import KeyValueMachine


@pytest.mark.parametrize(
    "number,reply", [("2^63", -(2**63)), ("2^63 - 1024", 2**63 - 1024), ("-2^63", -(2**63))]
)
def test_a_script_returns_an_integer_of_64_bits(number, reply):
    script = (b"EVAL", f"return {number}".encode(), b"0")

    assert reply == KeyValueMachine().apply(script, 0)
