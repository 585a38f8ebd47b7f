"""The model of a Redis string."""

from functools import partial

import pytest

from leto_sim.lincheck import Operation, Verdict, check_history
from leto_sim.lincheck.strings import ErrorReply, KeyCommand, StringKey, Verb


@pytest.mark.parametrize("value", [b"--5", b"-", b"-0", b"+5", b"05", b""])
def test_incrementing_a_value_that_is_not_an_integer_is_an_error(value):
    increment = Operation(
        key="a", command=KeyCommand(Verb.INCR), invoked=1, returned=2, result=ErrorReply()
    )

    assert Verdict.LINEARIZABLE is check_history([increment], StringKey(value)).verdict


@pytest.mark.parametrize(
    "last_read, verdict", [(b"value 19", Verdict.LINEARIZABLE), (b"value 0", Verdict.ILLEGAL)]
)
def test_an_unanswered_increment_does_not_hide_which_write_a_read_has_seen(last_read, verdict):
    values = [b"value %d" % number for number in range(20)]
    operation = partial(Operation, key="k")
    writes = [
        operation(command=KeyCommand(Verb.SET, value), invoked=0, returned=100, result=b"OK")
        for value in values
    ]
    reads = [
        operation(command=KeyCommand(Verb.GET), invoked=time, returned=time, result=value)
        for time, value in enumerate([*values, last_read], start=1)
    ]
    increment = operation(command=KeyCommand(Verb.INCR), invoked=0)

    finding = check_history([increment, *writes, *reads], StringKey(), step_budget=20_000)

    assert verdict is finding.verdict
