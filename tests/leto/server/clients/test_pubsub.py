"""SUBSCRIBE, PUBLISH and their relatives, as clients of several nodes meet them."""

import attrs
import pytest

from leto.kv.errors import PATTERN_TOO_LONG, PATTERNS_TOO_LONG
from leto.resp import OK, PONG, ErrorReply, Push, encode_request
from leto.server.clients.pubsub import PubSub

REFUSED = ErrorReply(
    "ERR Can't execute 'get': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed"
    " in this context"
)


def heard(client):
    client.world.run(1_000)
    return client.received()


def test_the_clients_of_every_node_hear_a_message_in_the_logs_order(world):
    leader, follower, _ = world.cluster()
    here, there, speaker = world.client(leader), world.client(follower), world.client(leader)
    here.send("SUBSCRIBE news")
    there.send("PSUBSCRIBE n*", "SSUBSCRIBE news")
    assert [(b"subscribe", b"news", 1)] == heard(here)
    assert [(b"psubscribe", b"n*", 1), (b"ssubscribe", b"news", 1)] == heard(there)

    speaker.send(
        "SELECT 1", "PUBLISH news a", "PUBLISH nothing b", "SPUBLISH news c", "PUBLISH other d"
    )
    speaker.send(
        "MULTI", "PUBLISH news e", "EXEC", "EVAL return(redis.call('PUBLISH','news','f')) 0"
    )

    assert [OK, 1, 0, 0, 0] == heard(speaker)[:5]
    assert [(b"message", b"news", text) for text in (b"a", b"e", b"f")] == heard(here)
    assert [
        (b"pmessage", b"n*", b"news", b"a"),
        (b"pmessage", b"n*", b"nothing", b"b"),
        (b"smessage", b"news", b"c"),
        (b"pmessage", b"n*", b"news", b"e"),
        (b"pmessage", b"n*", b"news", b"f"),
    ] == heard(there)


def test_a_client_that_hears_messages_is_served_nothing_else_unless_they_can_be_told_apart(world):
    client = world.client(world.founded())

    client.send("SUBSCRIBE a b", "GET k", "PING", "UNSUBSCRIBE", "UNSUBSCRIBE", "GET k")

    replies = heard(client)
    assert [(b"subscribe", b"a", 1), (b"subscribe", b"b", 2), REFUSED, (b"pong", b"")] == replies[
        :4
    ]
    assert [(b"unsubscribe", name, left) for name, left in ((b"a", 1), (b"b", 0), (None, 0))] == (
        replies[4:7]
    )
    assert [None] == replies[7:]

    client.send("HELLO 3", "SUBSCRIBE a", "GET k", "PUBLISH a x", "PUBSUB NUMSUB a b")
    replies = heard(client)[1:]
    assert [Push((b"subscribe", b"a", 1)), None, (b"a", 1, b"b", 0)] == [
        reply for reply in replies if reply not in {1, Push((b"message", b"a", b"x"))}
    ]
    assert len(replies) == 5
    client.send("RESET", "PUBSUB CHANNELS")
    assert [()] == heard(client)[1:]


def test_subscribers_are_counted_at_all_nodes(world):
    """Several servers of socket.io find by this how many others there are."""
    machines = world.cluster()
    for number, machine in enumerate(machines):
        world.client(machine).send("SUBSCRIBE news", "PSUBSCRIBE n*", f"SSUBSCRIBE shard{number}")
    client = world.client(machines[1])
    client.send("PUBSUB NUMSUB news other", "PUBSUB NUMPAT", "PUBSUB CHANNELS n*", "PING")
    client.send("PUBSUB SHARDCHANNELS", "PUBSUB SHARDNUMSUB shard0", "PUBSUB NUMSUB")

    *told, shards, shard, nothing = heard(client)

    assert [(b"news", 3, b"other", 0), 1, (b"news",), PONG] == told
    assert ([b"shard0", b"shard1", b"shard2"], (b"shard0", 1)) == (sorted(shards), shard)
    assert () == nothing
    machines[2].is_frozen = True
    client.send("PUBSUB NUMSUB news")
    assert [(b"news", 2)] == heard(client)
    client.send("MULTI", "PUBSUB NUMSUB news", "EXEC")
    assert ((b"news", 1),) == heard(client)[-1]  # of this node


@pytest.mark.parametrize("prefix", ["", "S"])
def test_the_counts_of_per_node_channels_add_up_over_the_nodes(world, prefix):
    machines = world.cluster(2, numsub_per_node="io-*")
    for machine in *machines, machines[0]:
        world.client(machine).execute(f"{prefix}SUBSCRIBE io-request")
        world.client(machine).execute(f"{prefix}SUBSCRIBE news")

    command = f"PUBSUB {prefix and 'SHARD'}NUMSUB io-request news"
    replies = [world.client(machine).execute(command) for machine in machines]

    assert [(b"io-request", 2, b"news", 3), (b"io-request", 1, b"news", 3)] == replies


def test_a_client_that_is_gone_is_forgotten(world):
    node = world.founded()
    leaver, client = world.client(node), world.client(node)
    leaver.send("SUBSCRIBE a", "PSUBSCRIBE *")
    heard(leaver)

    leaver.disconnect()
    client.send("PUBLISH a x", "PUBSUB CHANNELS", "PUBSUB NUMPAT", "SET k v")

    assert [0, (), 0, OK] == heard(client)


def test_who_may_have_missed_a_message_is_closed(world):
    raft = attrs.evolve(world.quick, trailing_entries=0, trailing_bytes=0, snapshot_after_entries=3)
    leader, follower, _ = world.cluster(raft=raft)
    hearer, other = world.client(follower), world.client(follower)
    hearer.send("SUBSCRIBE a")
    follower.is_frozen = True
    for number in range(6):
        world.client(leader).execute(f"PUBLISH a {number}")

    follower.is_frozen = False
    world.run_until(lambda: hearer.is_closed)

    assert [(b"subscribe", b"a", 1)] == hearer.received()
    assert not other.is_closed


def test_who_has_missed_a_message_hears_no_later_one(connection):
    channels = PubSub()
    channels.handlers["subscribe"](connection, (b"SUBSCRIBE", b"a"))
    channels.handlers["psubscribe"](connection, (b"PSUBSCRIBE", b"*"))
    assert 2 == channels.publish(b"a", b"x", False)  # noqa: FBT003 - `Publish`

    channels.close_all_subscribers()

    assert 0 == channels.publish(b"a", b"y", False)  # noqa: FBT003 - `Publish`


def test_subscriptions_are_confirmed_behind_the_replies_to_what_was_asked_before(world):
    leader, follower, _ = world.cluster()
    for node in (leader, follower):
        client = world.client(node)

        client.send("GET k", "SUBSCRIBE news", "UNSUBSCRIBE", "GET k", "PUNSUBSCRIBE", "PING")

        confirmed = [(b"subscribe", b"news", 1), (b"unsubscribe", b"news", 0)]
        assert [None, *confirmed, None, (b"punsubscribe", None, 0)] == heard(client)[:5]


def test_a_pattern_that_takes_long_to_compile_is_refused(world):
    client = world.client(world.founded())

    client.send(f"PSUBSCRIBE a {'?' * 5_000}", "PING", f"ACL SETUSER a ~{'?' * 5_000}")

    refused, pong, rule = heard(client)
    assert refused == rule == PATTERN_TOO_LONG
    assert "PONG" == pong.text


@pytest.mark.parametrize("command", ["PSUBSCRIBE", "CONFIG GET"])
def test_many_long_patterns_in_one_command_are_rejected(world, command):
    client = world.client(world.founded())
    patterns = [f"{number}{'[^a]' * 1000}" for number in range(200)]

    client.send_raw(encode_request(tuple(" ".join([command, *patterns]).encode().split())))

    assert [PATTERNS_TOO_LONG] == heard(client)
    assert 0 == client.execute("PUBSUB NUMPAT")


def test_a_channel_too_long_to_match_closes_only_the_subscribers_of_slow_patterns(world):
    machine = world.founded()
    slow, fast, unrelated, speaker = [world.client(machine) for _ in range(4)]
    slow.send("PSUBSCRIBE " + " ".join([f"*?{number}" for number in range(500)]))
    fast.send("PSUBSCRIBE a*")
    unrelated.send("PSUBSCRIBE b*?")
    assert [500, 1, 1] == [len(heard(client)) for client in (slow, fast, unrelated)]

    speaker.execute(f"PUBLISH {'a' * 20_000} text")

    assert [(b"pmessage", b"a*", b"a" * 20_000, b"text")] == heard(fast)
    assert [True, False, False] == [client.is_closed for client in (slow, fast, unrelated)]
