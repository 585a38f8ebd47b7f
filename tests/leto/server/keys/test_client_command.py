"""The CLIENT subcommands of a key-value node."""

from leto.resp import OK


def test_a_pause_of_no_time_is_valid(world):
    assert OK == world.client(world.founded()).execute("CLIENT PAUSE 0")
