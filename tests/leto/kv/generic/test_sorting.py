"""SORT and SORT_RO."""

from leto.kv import KeyValueMachine
from leto.steps import ELEMENTS_AT_ONCE, run_to_end


def test_a_long_sort_does_not_see_the_writes_between_its_steps():
    machine, count = KeyValueMachine(), 2 * ELEMENTS_AT_ONCE
    machine.apply((b"RPUSH", b"list", *[b"1"] * count), 1)
    machine.apply((b"SET", b"name1", b"old"), 1)

    reply = machine.begin_read((b"SORT_RO", b"list", b"GET", b"name*"), 1)
    machine.apply((b"SET", b"name1", b"new"), 1)

    assert {b"old"} == set(run_to_end(reply))
