"""The model of a Redis string."""

import pytest

from leto_sim.lincheck import Operation, Verdict, check_history
from leto_sim.lincheck.strings import ErrorReply, KeyCommand, StringKey, Verb


@pytest.mark.parametrize("value", [b"--5", b"-", b"-0", b"+5", b"05", b""])
def test_incrementing_a_value_that_is_not_an_integer_is_an_error(value):
    increment = Operation(
        key="a", command=KeyCommand(Verb.INCR), invoked=1, returned=2, result=ErrorReply()
    )

    assert Verdict.LINEARIZABLE is check_history([increment], StringKey(value)).verdict
