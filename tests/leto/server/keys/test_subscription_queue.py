"""A subscription starts after the messages before its command, and before those after it."""

import pytest

from leto.resp import OK, ErrorReply, encode_request
from leto.server import WriteMode

SUBSCRIBED, UNSUBSCRIBED = (b"subscribe", b"news", 1), (b"unsubscribe", b"news", 0)
MESSAGE = (b"message", b"news", b"x")


@pytest.fixture
def nodes(world):
    machines = world.cluster(writes=WriteMode.FORWARD)
    assert OK == world.client(machines[0]).execute("SET a 1")
    world.run(100)
    return machines


def send_while_lagging(nodes, client, write, *commands):
    """Send commands to the second node after the others have acknowledged a write."""
    leader, follower, _ = nodes
    follower.holds_disk = True
    client.world.client(leader).execute(write)
    client.send(*commands)
    follower.release_disk()
    client.world.run(100)
    return client.received()


def test_a_subscriber_gets_no_earlier_message(world, nodes):
    client = world.client(nodes[1])

    assert [SUBSCRIBED] == send_while_lagging(nodes, client, "PUBLISH news x", "SUBSCRIBE news")


@pytest.mark.parametrize("command", ["UNSUBSCRIBE", "RESET", "QUIT"])
def test_a_subscriber_gets_the_last_message(world, nodes, command):
    client = world.client(nodes[1])
    client.execute("SUBSCRIBE news")

    assert [MESSAGE] == send_while_lagging(nodes, client, "PUBLISH news x", command)[:-1]


@pytest.mark.plain
@pytest.mark.parametrize("subscriber_node, publisher_node", [(0, 0), (0, 1), (1, 1)])
def test_a_later_message_arrives_even_if_it_overtakes_the_barrier(
    world, nodes, monkeypatch, subscriber_node, publisher_node
):
    monkeypatch.setattr(nodes[subscriber_node].log.reads, "after_read_barrier", lambda _: None)
    subscriber = world.client(nodes[subscriber_node])
    subscriber.send("SUBSCRIBE other")
    subscriber.send("SUBSCRIBE news")

    world.client(nodes[publisher_node]).execute("PUBLISH news x")

    assert [
        (b"subscribe", b"other", 1),
        (b"subscribe", b"news", 2),
        MESSAGE,
    ] == subscriber.received()


def test_later_requests_see_the_subscription(world, nodes):
    client = world.client(nodes[1])

    replies = send_while_lagging(
        nodes, client, "SET a 2", "SUBSCRIBE news", "GET a", "PING", "UNSUBSCRIBE", "GET a"
    )

    assert "Can't execute 'get'" in replies.pop(1).message
    assert [SUBSCRIBED, (b"pong", b""), UNSUBSCRIBED, b"2"] == replies


def test_a_pipeline_of_subscriptions_shares_one_barrier(world, nodes):
    client = world.client(nodes[1])
    requests = [encode_request((b"SUBSCRIBE", b"%d" % number)) for number in range(500)]
    turn = nodes[1].node.status.turn
    first_turn = turn.number

    client.send_raw(b"".join(requests))

    assert 500 == len(client.received())
    assert turn.number - first_turn < 20


def test_a_permission_that_is_revoked_meanwhile_denies_the_subscription(world, nodes):
    client = world.client(nodes[1])

    [reply] = send_while_lagging(
        nodes, client, "ACL SETUSER default resetchannels", "SUBSCRIBE news"
    )

    assert isinstance(reply, ErrorReply)


def test_a_client_that_has_left_is_not_subscribed(world, nodes):
    leader, follower, _ = nodes
    client, follower.holds_disk = world.client(follower), True
    world.client(leader).execute("SET a 2")
    client.send("SUBSCRIBE news")

    client.disconnect()
    follower.release_disk()

    assert 0 == world.client(follower).execute("PUBLISH news x")


@pytest.mark.parametrize("node", [0, 1])
def test_a_node_that_is_cut_off_accepts_subscribers(world, nodes, node):
    sentinel_client, early, late = [world.client(nodes[node]) for _ in range(3)]
    nodes[node].cut_off()

    sentinel_client.send("SUBSCRIBE +switch-master")
    assert [(b"subscribe", b"+switch-master", 1)] == sentinel_client.received()
    assert SUBSCRIBED == early.execute("SUBSCRIBE news", within_ms=2_000)
    world.run(2_000)
    late.send("SUBSCRIBE news")
    assert [SUBSCRIBED] == late.received()


def test_a_node_whose_disk_hangs_confirms_by_the_deadline(world, nodes):
    leader, follower, _ = nodes
    follower.holds_disk = True
    world.client(leader).execute("SET a 2")

    assert SUBSCRIBED == world.client(follower).execute("SUBSCRIBE news", within_ms=4_100)


@pytest.mark.parametrize(
    "command, reply",
    [("PUBSUB NUMSUB news", (b"news", 1)), ("EVAL return(redis.call('PUBLISH','news','x')) 0", 1)],
)
def test_a_subscription_is_counted_before_its_confirmation(world, nodes, command, reply):
    leader = nodes[0]
    subscriber, counter = world.client(leader), world.client(leader)

    leader.receive_together(
        {subscriber: b"SUBSCRIBE news\r\n", counter: encode_request(command.encode().split())}
    )
    world.run(100)

    assert [reply] == counter.received()
