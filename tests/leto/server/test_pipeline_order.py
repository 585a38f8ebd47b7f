"""The requests of one connection take effect in their order."""

import pytest

from leto.resp import OK, encode_requests
from leto.steps import ELEMENTS_AT_ONCE


def push(count):
    return (b"RPUSH", b"a", *[b"x"] * count)


@pytest.mark.parametrize("next_write", [push(ELEMENTS_AT_ONCE - 2), (b"LPUSH", b"a", b"y")])
def test_writes_that_are_long_only_with_their_database_number_keep_their_order(world, next_write):
    client = world.client(world.founded())
    first_count = ELEMENTS_AT_ONCE - 2
    assert OK == client.ask("SELECT 1")

    client.send_raw(encode_requests([push(first_count), next_write, (b"LLEN", b"a")]))
    world.run(100)

    total = first_count + len(next_write) - 2
    assert [first_count, total, total] == client.received()
