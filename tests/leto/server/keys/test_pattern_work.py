"""Compiling and matching patterns counts as work, so many such commands take many turns."""

import pytest

from leto.resp import OK

COUNT = 60
SLOW = "*" + "?" * 4_000 + "b"
LONG_NAME = "a" * 5_000


@pytest.fixture
def node(world):
    return world.founded()


def turns_for(world, node, commands):
    """Send a pipeline; return its replies, and the number of turns that the node has taken."""
    client, old_number = world.client(node), node.server.status.turn.number
    client.send(*commands)
    return client.received(), node.server.status.turn.number - old_number


@pytest.mark.parametrize("is_transaction", [False, True])
@pytest.mark.parametrize(
    "command",
    [
        f"SCAN 0 MATCH {SLOW}",
        f"SSCAN set 0 MATCH {SLOW}",
        f"KEYS {SLOW}",
        f"FUNCTION LIST LIBRARYNAME {SLOW}",
        f"CONFIG GET {SLOW}",
        f"COMMAND LIST FILTERBY PATTERN {SLOW}",
        f"PUBSUB CHANNELS {SLOW}",
    ],
    ids=lambda command: command.split()[0],
)
def test_commands_with_long_patterns_take_several_turns(world, node, command, is_transaction):
    assert 1 == world.client(node).execute("SADD set member")
    commands = ["MULTI", *[command] * COUNT, "EXEC"] if is_transaction else [command] * COUNT

    replies, turn_count = turns_for(world, node, commands)

    assert COUNT == len(replies[-1] if is_transaction else replies)
    assert turn_count >= COUNT // 6


@pytest.mark.parametrize("is_transaction", [False, True])
def test_messages_that_are_slow_to_match_take_several_turns(world, node, is_transaction):
    world.client(node).send(*[f"PSUBSCRIBE *?b{number}" for number in range(4)])
    assert OK == world.client(node).execute("SET k v")
    commands = [f"PUBLISH {LONG_NAME} m"] * COUNT

    replies, turn_count = turns_for(
        world, node, ["MULTI", *commands, "EXEC"] if is_transaction else commands
    )

    assert [0] * COUNT == list(replies[-1] if is_transaction else replies)
    assert turn_count >= COUNT // 4


def test_a_transaction_with_too_many_patterns_for_the_node_is_discarded(world, node):
    commands = ["MULTI", "SET k v", *[f"CONFIG GET {SLOW}"] * 200, "EXEC", "EXISTS k"]

    replies, _ = turns_for(world, node, commands)

    assert replies[-2].message.startswith("EXECABORT")
    assert 0 == replies[-1]
