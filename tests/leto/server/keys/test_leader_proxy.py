"""Clients of a follower whose disk is full: another program may have filled it."""

import pytest

from leto.resp import OK, Simple, encode_requests
from leto.server import WriteMode
from leto.server.keys.leader_proxy import USERS_OUTDATED
from leto.server.log import errors
from leto.server.world import DiskSpaceMeasured, Transmit

FULL = errors.LOCAL_DISK_FULL


@pytest.fixture(params=[WriteMode.FORWARD, WriteMode.REFUSE])
def machines(world, request):
    machines = world.cluster(writes=request.param)
    leader = world.leader()
    follower, _ = [machine for machine in machines if machine is not leader]
    assert OK == world.client(leader).execute("SET a old")
    world.run(100)
    follower.tell(DiskSpaceMeasured(0))
    world.run(500)
    return leader, follower


def ask(world, client, *commands):
    client.send(*commands)
    world.run(100)  # well under the four seconds of a deadline
    return client.received()


def test_reads_go_on_and_writes_that_add_data_are_refused_at_once(world, machines):
    leader, follower = machines
    client, forwards = world.client(follower), follower.settings.writes is WriteMode.FORWARD
    assert OK == world.client(leader).execute("SET a new")
    assert OK == world.client(leader).execute("CONFIG SET requirepass x")

    told = ask(world, client, "GET a", "SET b c", "PING", "CONFIG GET maxmemory")

    refused = FULL if forwards else errors.not_leader("127.0.0.1:1379")
    assert [USERS_OUTDATED, refused, Simple("PONG"), (b"maxmemory", b"0")] == told


def test_what_a_client_reads_is_current_and_in_its_order(world, machines):
    leader, follower = machines
    client, forwards = world.client(follower), follower.settings.writes is WriteMode.FORWARD
    assert OK == world.client(leader).execute("SET a new")
    assert 3 == world.client(leader).execute("RPUSH list 1 2 3")

    assert [b"new", 3] == ask(world, client, "GET a", "LLEN list")
    if forwards:
        commands = "DEL a", "GET a", "LPOP list", "LRANGE list 0 -1", "BLPOP list 0", "INCR n"
        expected = [1, None, b"1", (b"2", b"3"), FULL, FULL]
        assert expected == ask(world, client, *commands)
        assert (b"2", b"3") == world.client(leader).execute("LRANGE list 0 -1")

    follower.tell(DiskSpaceMeasured(1 << 40))
    world.run(500)
    assert [None if forwards else b"new"] == ask(world, client, "GET a")


def test_a_lost_leader_leaves_no_client_without_an_answer(world, machines):
    leader, follower = machines
    client = world.client(follower)
    leader.is_frozen = True

    client.send("GET a", "GET a")
    world.run(4_500)

    assert 2 == len(client.received())
    leader.is_frozen = False
    world.run(5_000)
    assert [b"old"] == ask(world, client, "GET a")


def test_after_readonly_a_client_reads_nothing_older_than_it_has_seen(world, machines):
    leader, follower = machines
    assert OK == world.client(leader).execute("SET a new")

    assert [OK, b"old"] == ask(world, world.client(follower), "READONLY", "GET a")
    assert [b"new", OK, b"new"] == ask(world, world.client(follower), "GET a", "READONLY", "GET a")


@pytest.fixture
def forwarding(world):
    """A leader, and a follower that forwards writes, with the list `a` of three elements."""
    leader, follower, _ = world.cluster(writes=WriteMode.FORWARD)
    assert 3 == world.client(leader).execute("RPUSH a 1 2 3")
    world.run(100)
    return leader, follower


def test_a_write_waits_for_earlier_requests_when_the_disk_has_space_again(world, forwarding):
    _, follower = forwarding
    follower.tell(DiskSpaceMeasured(0))
    world.run(500)
    client = world.client(follower)
    client.end.other.receive(encode_requests([(b"LLEN", b"a")] * 50))

    follower.tell(DiskSpaceMeasured(1 << 40))

    assert [*[3] * 50, 4] == ask(world, client, "RPUSH a 4")


def test_a_transaction_sees_the_earlier_writes_that_the_leader_has_served(world, forwarding):
    _, follower = forwarding
    follower.tell(DiskSpaceMeasured(0))
    world.run(500)
    client = world.client(follower)

    replies = ask(world, client, "LPOP a", "LPOP a", "MULTI", "LLEN a", "EXEC")
    follower.tell(DiskSpaceMeasured(1 << 40))
    world.run(1_000)

    assert [b"1", b"2", OK, Simple("QUEUED"), (1,)] == replies + client.received()


def test_a_write_waits_for_a_read_from_before_the_disk_was_full(world, forwarding):
    _, follower = forwarding
    client = world.client(follower)
    follower.loses_all = True  # so the read has to ask the leader again later
    client.send("LLEN a")
    follower.tell(DiskSpaceMeasured(0))
    world.settle()
    follower.loses_all = False

    client.send("LPOP a")
    follower.tell(DiskSpaceMeasured(1 << 40))
    world.run(1_000)

    assert [3, b"1"] == client.received()


def test_a_lost_leader_does_not_add_up_the_timeouts_of_a_pipeline(world, machines):
    leader, follower = machines
    client = world.client(follower)
    leader.is_frozen = True

    client.send("GET a", "STRLEN a", "EXISTS a")
    world.run(4_500)

    assert 3 == len(client.received())


def test_a_read_with_a_long_reply_is_answered(world, machines):
    leader, follower = machines
    elements = [b"%d" % number for number in range(5_000)]
    assert 5_000 == world.client(leader).execute(b" ".join([b"RPUSH list", *elements]))
    assert OK == world.client(leader).execute(b"SET long " + b"x" * 2_000_000)

    replies = ask(world, world.client(follower), "LRANGE list 0 -1", "GET long", "GET a")

    assert [tuple(elements), b"x" * 2_000_000, b"old"] == replies


@pytest.mark.plain
def test_a_reply_that_fits_no_frame_becomes_an_error(world, machines, monkeypatch):
    leader, follower = machines
    monkeypatch.setattr("leto.server.admin.leader_commands._RESPONSE_BYTES_MAX", 1_000)
    assert OK == world.client(leader).execute("SET long " + "x" * 1_000)

    error, value = ask(world, world.client(follower), "GET long", "GET a")

    assert "its reply is too large" in error.message
    assert b"old" == value


@pytest.mark.parametrize("is_transaction", [False, True])
def test_a_client_of_resp2_gets_the_same_replies_as_from_the_leader(
    world, forwarding, is_transaction
):
    leader, follower = forwarding
    filling = ["ZADD z 1 a 2 b", "HSET h f v", "XADD x 1-1 f v"]
    commands = [
        *["ZRANGE z 0 -1", "ZRANGE z 0 -1 WITHSCORES", "ZUNION 1 z WITHSCORES", "ZSCAN z 0"],
        *["HRANDFIELD h 1 WITHVALUES", "HGETALL h", "XREAD STREAMS x 0", "ZPOPMIN z 2", "DEL x"],
    ]
    commands = ["MULTI", *commands, "EXEC"] if is_transaction else commands
    follower.tell(DiskSpaceMeasured(0))
    world.run(500)
    replies = []

    for machine in (leader, follower):
        ask(world, world.client(leader), *filling)
        replies.append(ask(world, world.client(machine), *commands))

    assert replies[0] == replies[1]


@pytest.mark.parametrize("is_transaction", [False, True])
def test_a_client_of_resp2_gets_a_null_array_as_from_the_leader(world, forwarding, is_transaction):
    leader, follower = forwarding
    filling = ["XADD x 1-1 f v", "XGROUP CREATE x g 0", "XREADGROUP GROUP g c STREAMS x >"]
    filling += ["XDEL x 1-1", "XGROUP CREATE x idle 0", "GEOADD places 1 2 here"]
    ask(world, world.client(leader), *filling)
    commands = [
        *["GET no", "LPOP no", "LPOP no 1", "RPOP no 1", "LMPOP 1 no LEFT", "ZMPOP 1 no MIN"],
        *["ZRANK no a", "ZRANK no a WITHSCORE", "ZREVRANK no a WITHSCORE", "GEOPOS places here no"],
        *["XREAD STREAMS no 0", "XRANGE x - + COUNT 0", "XREVRANGE x + - COUNT 0"],
        *["XPENDING x g", "XPENDING x idle", "XPENDING x g - + 9 nobody"],
        *["XREADGROUP GROUP g c STREAMS x >", "XREADGROUP GROUP g c STREAMS x 0"],
    ]
    if is_transaction:
        commands += ["BLPOP no 0", "BRPOP no 0", "BZPOPMIN no 0", "BZPOPMAX no 0"]
        commands = ["MULTI", *commands, "BLMPOP 0 1 no LEFT", "BZMPOP 0 1 no MIN", "EXEC"]
    follower.tell(DiskSpaceMeasured(0))
    world.run(500)
    outputs = []

    for machine in (leader, follower):
        client = world.client(machine)
        ask(world, client, *commands)
        sent = [order for order in machine.orders if isinstance(order, Transmit)]
        outputs.append(b"".join(each.data for each in sent if each.connection == client.connection))

    assert b"*-1\r\n" in outputs[0]
    assert outputs[0] == outputs[1]
