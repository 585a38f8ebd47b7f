"""Blocking commands: who gets what, and what becomes of an element and of a client."""

import attrs
import pytest

from leto.kv import KeyValueMachine
from leto.resp import OK, ErrorReply, encode_request
from leto.server import Limits, WriteMode
from leto.server.keys.blocked_clients import UNBLOCKED, UNBLOCKED_NOT_LEADER, BlockedClients
from leto.server.log import errors
from leto.server.world import BytesReceived, DiskSpaceMeasured, InputEnded, OutputBacklog


@pytest.fixture
def clients(world):
    machine = world.founded()
    return [world.client(machine) for _ in range(4)]


@pytest.mark.parametrize(
    "command,push,reply,rest",
    [
        ("BLPOP none k 0", "RPUSH k 1 2 3", (b"k", b"1"), (b"2", b"3")),
        ("BRPOP k k 0", "RPUSH k 1 2 3", (b"k", b"3"), (b"1", b"2")),
        ("BLMPOP 0 2 none k LEFT COUNT 2", "RPUSH k 1 2 3", (b"k", (b"1", b"2")), (b"3",)),
        ("BLMOVE k k LEFT RIGHT 0", "RPUSH k 1 2", b"1", (b"2", b"1")),
        ("BRPOPLPUSH k k 0", "RPUSH k 1 2", b"2", (b"2", b"1")),
        ("BZPOPMIN k 0", "ZADD k 1 a 2 b", (b"k", b"a", b"1"), (b"b",)),
        ("BZPOPMAX k 0", "ZADD k 1 a 2 b", (b"k", b"b", b"2"), (b"a",)),
        ("BZMPOP 0 1 k MAX", "ZADD k 1 a 2 b", (b"k", ((b"b", b"2"),)), (b"a",)),
    ],
)
def test_a_client_gets_what_it_waits_for_before_its_next_command_is_served(
    clients, command, push, reply, rest
):
    waiting, other = clients[:2]
    everything = "ZRANGE k 0 -1" if push.startswith("ZADD") else "LRANGE k 0 -1"
    waiting.send("SET before 1", command, everything)
    assert [OK] == waiting.received()

    other.send("SET k a string", "DEL k", push)

    assert [reply, rest] == waiting.received()


def test_first_come_first_served(clients):
    *waiting, other = clients
    for client in waiting:
        client.send("BLPOP k 0")

    other.execute("RPUSH k 1 2")
    assert [[(b"k", b"1")], [(b"k", b"2")], []] == [client.received() for client in waiting]
    waiting[0].send("BLPOP k 0")
    other.send("MULTI", "RPUSH k 3", "RPUSH k 4", "EXEC")

    assert [[(b"k", b"4")], [], [(b"k", b"3")]] == [client.received() for client in waiting]


def count_applied(client):
    """Return how many entries and how many commands the client's node has applied."""
    status = client.world.machines[0].node.status
    return status.raft.last_applied, status.applier.commands_applied


def waiting_clients(world, commands):
    clients = [world.client(world.machines[0]) for _ in commands]
    for client, command in zip(clients, commands, strict=True):
        client.send(command)
    return clients


@pytest.mark.parametrize("command", ["BRPOP k 0", "BRPOP none k 0", "BLMOVE k done RIGHT LEFT 0"])
def test_a_burst_of_pushes_is_handed_out_in_one_entry_and_in_order(world, clients, command):
    assert 0 == clients[0].execute("DEL k")  # the first entry also raises the command level
    waiting = waiting_clients(world, [command] * 60)
    jobs = [b"%d" % number for number in range(50)]
    entries_before, commands_before = count_applied(clients[0])

    clients[0].send(*[f"LPUSH k {job.decode()}" for job in jobs])

    replies = [[job if "MOVE" in command else (b"k", job)] for job in jobs]
    assert replies + [[]] * 10 == [client.received() for client in waiting]
    assert (entries_before + 2, commands_before + 100) == count_applied(clients[0])


@pytest.mark.parametrize(
    "option, taken_counts", [("COUNT 1", [1, 1, 1]), ("COUNT 2", [2, 1]), ("NOACK", [3])]
)
def test_new_entries_wake_only_the_consumers_that_get_some(world, clients, option, taken_counts):
    producer = clients[0]
    producer.send("XGROUP CREATE s g $ MKSTREAM")
    commands = [f"XREADGROUP GROUP g c{n} {option} BLOCK 0 STREAMS s >" for n in range(20)]
    waiting = waiting_clients(world, commands)
    _, commands_before = count_applied(producer)

    producer.send(*["XADD s * f v"] * 3)

    replies = [client.received() for client in waiting]
    assert taken_counts == [len(reply[0][0][1]) for reply in replies[: len(taken_counts)]]
    assert commands_before + 3 + len(taken_counts) == count_applied(producer)[1]


def test_all_consumers_learn_in_one_entry_that_their_stream_is_gone(world, clients):
    clients[0].send("XGROUP CREATE s g $ MKSTREAM")
    waiting = waiting_clients(world, ["XREADGROUP GROUP g me BLOCK 0 STREAMS s >"] * 5)
    entries_before, _ = count_applied(clients[0])

    clients[0].send("DEL s")

    assert all(client.received()[0].message.startswith("NOGROUP") for client in waiting)
    assert entries_before + 2 == count_applied(clients[0])[0]


def test_a_consumer_that_claims_an_old_entry_leaves_the_new_one_to_the_next(world, clients):
    claiming, next_, other, _ = clients
    other.send("XGROUP CREATE s g $ MKSTREAM", "XADD s 1-1 f v", "XREADGROUP GROUP g x STREAMS s >")
    claiming.send("XREADGROUP GROUP g a COUNT 1 CLAIM 50 BLOCK 0 STREAMS s >")
    next_.send("XREADGROUP GROUP g b COUNT 1 BLOCK 0 STREAMS s >")
    world.run(100)

    other.send("XADD s 1-2 f v")

    assert [b"1-1", b"1-2"] == [client.received()[0][0][1][0][0] for client in (claiming, next_)]


def test_an_element_that_the_first_client_cannot_move_goes_to_the_next(clients):
    failing, next_, other, _ = clients
    failing.send("BLMOVE k text LEFT LEFT 0")
    next_.send("BLPOP k 0")

    other.send("SET text a", "RPUSH k 1")

    assert failing.received()[0].message.startswith("WRONGTYPE")
    assert [(b"k", b"1")] == next_.received()


@pytest.mark.parametrize("expiry", ["PERSIST k", "EXPIRE k 100"])
@pytest.mark.parametrize("length", [3, 4])
def test_elements_taken_for_several_clients_that_are_gone_return_in_order(clients, expiry, length):
    *gone, other = clients
    (machine,) = other.world.machines
    jobs = "abcd"[:length]
    for client in gone:
        client.send("BLPOP k 0")
    machine.holds_disk = True
    other.send(f"RPUSH k {' '.join(jobs)}", expiry)
    machine.do_one_job()  # applied, and the attempts are on their way
    for client in gone:
        client.disconnect()

    machine.release_disk()

    other.received()
    assert jobs.encode() == b"".join(other.execute("LRANGE k 0 -1"))
    assert (other.execute("TTL k") > 0) == expiry.startswith("EXPIRE")


def test_an_element_returns_if_its_reply_still_waits_behind_a_long_one(world, clients):
    gone, other, *_ = clients
    (machine,) = world.machines
    other.send_raw(encode_request((b"RPUSH", b"long", *[b"x" * 200] * 6_000)))
    world.run(100)
    assert [6_000] == other.received()
    machine.handle(BytesReceived(gone.connection, b"LRANGE long 0 -1\r\n"))
    pop = BytesReceived(gone.connection, b"BLPOP k 0\r\n")
    machine.handle(pop, OutputBacklog(gone.connection, 2_000_000))
    other.execute("RPUSH k a b")
    world.run(100)
    assert ([], (b"b",)) == (gone.received(), other.execute("LRANGE k 0 -1"))

    gone.disconnect()
    world.run(100)

    assert (b"a", b"b") == other.execute("LRANGE k 0 -1")


@pytest.mark.parametrize("count, size", [(1, 2_000_000), (5_000, 5)])
def test_a_large_pop_for_a_client_that_is_gone_returns_with_its_expiry(clients, count, size):
    gone, other, *_ = clients
    (machine,) = other.world.machines
    elements = tuple(b"%0*d" % (size, number) for number in range(count))
    other.send_raw(encode_request((b"RPUSH", b"k", *elements)))
    other.send("EXPIRE k 100")
    other.world.run(100)
    assert [count, 1] == other.received()
    machine.holds_disk = True
    gone.send(f"BLMPOP 0 1 k LEFT COUNT {count}")
    gone.disconnect()

    machine.release_disk()
    other.world.run(100)

    assert elements == other.execute("LRANGE k 0 -1")
    assert other.execute("TTL k") > 0


def test_large_elements_are_handed_out_only_as_fast_as_their_replies_fit():
    machine = KeyValueMachine()
    machine.apply((b"RPUSH", b"k", *[b"x" * 100_000] * 10), 0)
    command, _ = machine.parse_blocking(0, (b"BLPOP", b"k", b"0"))

    limits = (None, 350_000, 1)
    assert [10, 3, 1] == [command.count_available(machine.keyspace(0), b"k", n) for n in limits]


def test_clients_of_several_keys_are_served_from_the_first_that_has_elements(clients):
    *waiting, other = clients
    for client, count in zip(waiting, (1, 9, 9), strict=True):
        client.send(f"BLMPOP 0 2 b a LEFT COUNT {count}")

    other.send("MULTI", "RPUSH a 1 2 3", "RPUSH b 4 5", "EXEC")

    taken = [(b"b", (b"4",)), (b"b", (b"5",)), (b"a", (b"1", b"2", b"3"))]
    assert taken == [client.received()[0] for client in waiting]


def test_a_follower_that_is_behind_pops_from_the_first_key_that_has_an_element(world):
    leader, follower, _ = world.cluster(writes=WriteMode.FORWARD)
    producer, worker = world.client(leader), world.client(follower)
    assert 1 == producer.execute("LPUSH low job")
    assert 1 == worker.execute("LLEN low")
    follower.holds_disk = True
    assert 1 == producer.execute("LPUSH high job")

    worker.send("BRPOP high low 1")
    follower.release_disk()
    world.run(100)

    assert [(b"high", b"job")] == worker.received()


@pytest.mark.parametrize("asked", [0, 1], ids=["leader", "follower"])
def test_a_stream_is_read_while_the_leaders_disk_takes_no_entry(asked, world):
    machines = world.cluster(writes=WriteMode.FORWARD)
    client = world.client(machines[asked])
    assert b"1-1" == client.execute("XADD s 1-1 f v")
    machines[0].tell(DiskSpaceMeasured(0))

    client.send("XREAD BLOCK 100 STREAMS s 0", "XREAD BLOCK 100 STREAMS s 1-1")
    world.run(200)

    assert [((b"s", ((b"1-1", (b"f", b"v")),)),), None] == client.received()


@pytest.mark.parametrize("asked", [0, 1], ids=["leader", "follower"])
def test_a_reader_gets_an_entry_that_the_next_command_removes(world, asked):
    machines = world.cluster(writes=WriteMode.FORWARD)
    reader, producer = world.client(machines[asked]), world.client(machines[0])
    reader.send("XREAD BLOCK 1000 STREAMS s 0")
    world.run(100)

    producer.send("XADD s 1-1 f v", "DEL s")
    world.run(100)

    assert [((b"s", ((b"1-1", (b"f", b"v")),)),)] == reader.received()


def test_a_reader_sees_a_transaction_only_as_a_whole(clients):
    reader, producer, *_ = clients
    reader.send("XREAD BLOCK 0 STREAMS s 0")

    producer.send("MULTI", "XADD s 1-1 f v", "DEL s", "EXEC")
    assert [] == reader.received()
    producer.send("MULTI", "XADD s 2-1 f v", "XADD s 3-1 f v", "EXEC")

    ((_, entries),) = reader.received()[0]
    assert [b"2-1", b"3-1"] == [entry_id for entry_id, _ in entries]


def test_all_who_read_a_stream_get_its_new_entries(clients):
    *waiting, other = clients
    other.send("XADD s 1-1 f old", "SET text a")
    waiting[0].send("XREAD BLOCK 0 STREAMS none s 0 $")
    waiting[1].send("XREAD BLOCK 0 STREAMS s 1-1")
    waiting[2].send("XREAD BLOCK 0 COUNT 1 STREAMS s 0")
    assert [0, 0, 1] == [len(client.received()) for client in waiting]

    other.send("XADD s 1-2 f new", "XADD s 1-3 f newer")

    new = ((b"s", ((b"1-2", (b"f", b"new")),)),)
    assert [[new], [new]] == [client.received() for client in waiting[:2]]
    assert new == waiting[0].execute("XREAD COUNT 1 STREAMS s 1-1")
    assert isinstance(waiting[0].execute("XREAD BLOCK 0 STREAMS text 0"), ErrorReply)
    assert waiting[0].execute("XREAD BLOCK 5 STREAMS s $") is None


def test_consumers_of_a_group_share_its_new_entries(clients):
    *waiting, other = clients
    other.send("XGROUP CREATE s g $ MKSTREAM", "XGROUP CREATE s other $")
    for group, client in zip(("g", "g", "other"), waiting, strict=True):
        client.send(f"XREADGROUP GROUP {group} me BLOCK 0 STREAMS s >")

    other.send("XADD s 1-1 f new")

    new = ((b"s", ((b"1-1", (b"f", b"new")),)),)
    assert [[new], [], [new]] == [client.received() for client in waiting]


@pytest.mark.parametrize("change", ["DEL s", "SET s text", "XGROUP DESTROY s g"])
def test_a_consumer_is_told_that_its_group_is_gone_and_a_reader_waits_on(clients, change):
    consumer, reader, other, _ = clients
    other.send("XGROUP CREATE s g $ MKSTREAM")
    consumer.send("XREADGROUP GROUP g me BLOCK 0 STREAMS s >")
    reader.send("XREAD BLOCK 0 STREAMS s $")

    other.send(change, "DEL s", "XADD s 2-1 f new")

    (gone,) = consumer.received()
    assert gone.message.startswith(("NOGROUP", "WRONGTYPE"))
    assert [((b"s", ((b"2-1", (b"f", b"new")),)),)] == reader.received()


def test_who_waits_in_vain_is_told_so_at_the_end_of_its_time(world, clients):
    clients[0].send("BLPOP k 6.5", "PING")
    clients[1].send("BLPOP k 0")
    world.run(6_400)
    assert [] == clients[0].received()  # for longer than any other answer takes

    world.run(200)

    assert 2 == len(clients[0].received())
    assert [] == clients[1].received()


def test_a_client_whose_time_is_up_gets_null_if_its_attempt_was_never_sent(world):
    machines = world.cluster(writes=WriteMode.FORWARD)
    leader = world.leader(machines)
    here, other = [machine for machine in machines if machine is not leader]
    first, second, later = [world.client(here) for _ in range(3)]
    assert 1 == first.execute("RPUSH k 1")
    leader.kill()
    other.kill()

    first.send("BLPOP k 1")
    second.send("BLMOVE k l LEFT LEFT 1")
    world.run(6_000)

    assert [None] == first.received()
    assert [None] == second.received()
    other.start()
    world.run(3_000)
    assert (b"k", b"1") == later.execute("BLPOP k l 1")


@pytest.mark.parametrize(
    "fill, take, count",
    [
        ("RPUSH k 1", "BLPOP k 1", "LLEN k"),
        ("ZADD k 1 a", "BZPOPMIN k 1", "ZCARD k"),
    ],
)
def test_a_client_does_not_get_null_if_its_attempt_may_have_taken_the_element(
    world, fill, take, count
):
    """The node would put the element back, but the node can die first."""
    machines = world.cluster(writes=WriteMode.FORWARD)
    leader = world.leader(machines)
    here, other = [machine for machine in machines if machine is not leader]
    client = world.client(here)
    assert 1 == client.execute(fill)
    leader.holds_disk = other.holds_disk = here.holds_disk = True
    client.send(take)
    world.run(6_000)
    answers = client.received()

    here.kill()
    leader.release_disk()
    other.release_disk()
    world.run(3_000)

    assert 0 == world.client(other).execute(count)
    assert [errors.UNKNOWN] == answers


@pytest.mark.parametrize("command", ["BLPOP k 0", "BRPOP k 0", "BLMPOP 0 1 k LEFT COUNT 5"])
def test_what_was_taken_for_a_client_that_is_gone_is_offered_to_the_next(world, clients, command):
    gone, next_, other, third = clients
    gone.send(command)
    next_.send("BLMPOP 0 1 k LEFT COUNT 9")
    elements = (b"1", b"2") if "COUNT" in command else (b"1",)  # none is left for the next client
    world.machines[0].holds_disk = True
    other.send(f"RPUSH k {b' '.join(elements).decode()}")
    world.machines[0].do_one_job()  # applied, and the first attempt is on its way
    gone.disconnect()

    world.machines[0].release_disk()

    assert [(b"k", elements)] == next_.received()
    assert 0 == third.execute("EXISTS k")


@pytest.mark.parametrize(
    "command, fill, show, given_back",
    [
        ("BLPOP k 0", "RPUSH k 1", "LRANGE k 0 -1", (b"1",)),
        ("BLMPOP 0 1 k RIGHT COUNT 5", "RPUSH k 1 2", "LRANGE k 0 -1", (b"1", b"2")),
        ("BZPOPMIN k 0", "ZADD k 1.5 a", "ZRANGE k 0 -1 WITHSCORES", (b"a", b"1.5")),
    ],
)
@pytest.mark.parametrize("is_made_anew", [False, True])
def test_what_is_given_back_expires_when_it_would_have(
    world, clients, command, fill, show, given_back, is_made_anew
):
    gone, other, third, _ = clients
    for client in (gone, other, third):
        client.send("SELECT 2")
        client.received()
    (machine,) = world.machines
    other.send(fill, "PEXPIRE k 100000")
    other.received()
    machine.holds_disk = True
    gone.send(command)
    gone.disconnect()
    if is_made_anew:
        third.send(fill)  # behind the pop, and without a time to expire

    machine.release_disk()

    shown, ttl_ms = other.execute(show), other.execute("PTTL k")
    if is_made_anew:
        assert -1 == ttl_ms
        assert len(shown) == len(given_back) * (1 if fill.startswith("ZADD") else 2)
    else:
        assert given_back == shown
        assert 90_000 < ttl_ms <= 100_000


def with_little_room(world):
    """A node whose log is busy once it was filled."""
    raft = attrs.evolve(world.quick, uncommitted_bytes_max=2_000)
    return world.founded(raft=raft, limits=Limits(writes_in_flight_max=5))


def fill(client):
    for _ in range(3):
        client.send("SET a " + "x" * 1_500)


def test_refused_attempts_after_the_timeout_do_not_multiply(world):
    raft = attrs.evolve(world.quick, uncommitted_bytes_max=2_000)
    leader, *followers = world.cluster(raft=raft, limits=Limits(writes_in_flight_max=5))
    waiting, other, busy = [world.client(leader) for _ in range(3)]
    waiting.send("BLPOP k 0.05")
    for follower in followers:
        follower.holds_disk = True
    other.send("RPUSH k 1")
    fill(busy)
    followers[0].do_one_job()  # the push is committed, and the busy log refuses each attempt
    alarms_before, until_us = len(leader.node._timers._heap), world.now_us + 250_000

    def has_time_passed():
        world.now_us += 7  # for each message: so the leader's reads take time
        return world.now_us > until_us

    world.step_until(has_time_passed)

    assert len(leader.node._timers._heap) < alarms_before + 10
    followers[0].release_disk()
    world.run(100)
    assert [(b"k", b"1")] == waiting.received()


def test_what_is_given_back_waits_until_a_busy_log_has_room(world):
    machine = with_little_room(world)
    gone, other, busy = [world.client(machine) for _ in range(3)]
    gone.send("BLPOP k 0")
    machine.holds_disk = True
    other.send("RPUSH k 1")
    machine.do_one_job()  # applied, and the attempt is on its way
    gone.disconnect()
    fill(busy)

    machine.do_one_job()  # it has taken the element
    machine.release_disk()
    world.run(200)

    assert [1] == other.received()
    assert (b"1",) == other.execute("LRANGE k 0 -1")


@pytest.mark.parametrize(
    "command, push, found",
    [
        ("BLPOP k 0", "RPUSH k 1", (b"k", b"1")),
        ("XREAD BLOCK 0 STREAMS k $", "XADD k 1-1 f v", ((b"k", ((b"1-1", (b"f", b"v")),)),)),
    ],
)
@pytest.mark.parametrize("stays", [True, False])
def test_an_attempt_that_meets_a_busy_log_is_made_again(world, command, push, found, stays):
    machine = with_little_room(world)
    first, second, other, busy = [world.client(machine) for _ in range(4)]
    first.send(command)
    second.send(command)
    machine.holds_disk = True
    other.send(push)
    fill(busy)
    machine.do_one_job()  # applied, and the attempt is refused
    if not stays:
        first.disconnect()

    machine.release_disk()
    world.run(200)

    assert [found] == (first if stays else second).received()


def test_a_consumer_is_told_that_its_group_has_gone_before_its_first_attempt(world):
    machine = with_little_room(world)
    consumer, other, busy = [world.client(machine) for _ in range(3)]
    other.execute("XGROUP CREATE s g $ MKSTREAM")
    machine.holds_disk = True
    other.send("DEL s")
    fill(busy)
    consumer.send("XREADGROUP GROUP g me BLOCK 0 STREAMS s >")  # the attempt is refused

    machine.release_disk()
    world.run(200)

    (gone,) = consumer.received()
    assert gone.message.startswith("NOGROUP")


@pytest.mark.plain
def test_a_client_that_has_left_before_its_attempt_was_refused_is_forgotten(
    world, clients, monkeypatch
):
    gone, other, *_ = clients
    proposed = []
    monkeypatch.setattr(BlockedClients, "_propose", lambda _, slot: proposed.append(slot))
    gone.send("BLPOP k 0")
    assert 1 == other.execute("RPUSH k 1")
    world.machines[0].tell(InputEnded(gone.connection))
    world.settle()

    proposed[0].reply_hook(errors.TOO_MUCH_UNCOMMITTED)
    assert b"1" == other.execute("LPOP k")
    world.run(200)

    assert gone.is_closed


def test_clients_are_told_when_their_node_leads_no_more(world):
    first, _, _ = world.cluster()
    client, other = world.client(first), world.client(first)
    client.send("BLPOP k 0")
    assert OK == other.execute("RAFT TRANSFER id3")

    assert [UNBLOCKED_NOT_LEADER] == client.received()
    assert ErrorReply("not leader 127.0.0.1:3379") == client.execute("BLPOP k 0")


def test_a_client_can_be_unblocked_by_another(clients):
    waiting, other = clients[:2]
    number = waiting.execute("CLIENT ID")
    assert 0 == other.execute(f"CLIENT UNBLOCK {number}")

    for reason, reply in [("", None), (" TIMEOUT", None), (" ERROR", UNBLOCKED)]:
        waiting.send("BLPOP k 0")
        assert 1 == other.execute(f"CLIENT UNBLOCK {number}{reason}")
        assert [reply] == waiting.received()


def test_a_client_that_ends_its_input_still_gets_what_is_there(clients):
    waiting, other = clients[:2]
    other.execute("RPUSH k 1")
    machine = waiting.world.machines[0]
    machine.holds_disk = True

    waiting.send("BLPOP k 0", "BLPOP k 0")
    machine.tell(InputEnded(waiting.connection))
    machine.release_disk()
    waiting.world.run(100)

    assert ([(b"k", b"1")], True) == (waiting.received(), waiting.is_closed)


def test_what_was_taken_as_another_node_began_to_lead_is_given_back(world):
    machines = world.cluster()
    leader = world.leader(machines)
    follower, last = [machine for machine in machines if machine is not leader]
    gone, other = world.client(leader), world.client(leader)
    gone.send("BLPOP k 0")
    follower.holds_disk = last.holds_disk = True
    other.send("RPUSH k 1")
    follower.do_one_job()  # applied, and the attempt is on its way
    gone.disconnect()
    leader.cut_off()
    follower.release_disk()
    last.release_disk()
    next_leader = world.leader(among=(follower, last))

    leader.unreachable = False
    world.run(3_000)

    assert (b"1",) == world.client(next_leader).execute("LRANGE k 0 -1")


@pytest.fixture
def snapshots(world):
    """A leader, and a follower that is sent a snapshot once it has missed a few entries."""
    raft = attrs.evolve(world.quick, trailing_entries=0, trailing_bytes=0, snapshot_after_entries=3)
    leader, follower, _ = world.cluster(raft=raft, writes=WriteMode.FORWARD)
    return leader, follower


def miss(follower, client, *commands):
    """Have so much done while a follower hears nothing that it needs a snapshot."""
    follower.loses_all = True
    for command in (*commands, *["SET a 1"] * 9):
        client.execute(command)
    client.world.run(6_000)  # by now the old links are given up
    client.execute("SNAPSHOT")  # which no entry follows
    follower.loses_all = False
    client.world.run(3_000)


def test_a_client_gets_what_has_come_with_a_snapshot(world, snapshots):
    leader, follower = snapshots
    worker, reader, other = world.client(follower), world.client(follower), world.client(leader)
    worker.send("BLPOP jobs 0")
    reader.send("XREAD BLOCK 0 STREAMS s $")
    world.run(100)

    miss(follower, other, "RPUSH jobs a", "XADD s 1-1 b c")

    assert [(b"jobs", b"a")] == worker.received()
    assert [((b"s", ((b"1-1", (b"b", b"c")),)),)] == reader.received()


def test_a_reader_waits_on_when_a_snapshot_hides_what_became_of_its_attempt(world, snapshots):
    leader, follower = snapshots
    reader, other = world.client(follower), world.client(leader)
    follower.loses_all = True

    reader.send("XREAD BLOCK 0 STREAMS s $")
    miss(follower, other)
    assert [] == reader.received()
    other.execute("XADD s 1-1 b c")
    world.run(100)

    assert [((b"s", ((b"1-1", (b"b", b"c")),)),)] == reader.received()


@pytest.mark.parametrize("hangs_up", [True, False])
def test_a_pop_that_follows_a_restored_snapshot_in_the_log_is_put_back(world, hangs_up):
    raft = attrs.evolve(world.quick, trailing_entries=0, trailing_bytes=0)
    leader, follower, _ = world.cluster(raft=raft, writes=WriteMode.FORWARD)
    worker, other = world.client(follower), world.client(leader)
    other.execute("RPUSH jobs a b c")
    world.run(100)
    follower.loses_all = True
    for command in ("SET a 1", "SNAPSHOT") * 3:
        other.execute(command)
    follower.loses_all, follower.holds_disk = False, True

    follower.receive_together(
        {world.client(follower): b"LMPOP 1 jobs RIGHT\r\n", worker: b"BLPOP jobs 0\r\n"}
    )
    world.run(10)
    assert 1 == other.execute("LLEN jobs")
    if hangs_up:
        worker.disconnect()
    follower.release_disk()
    world.run(1_000)

    assert hangs_up or errors.UNKNOWN == worker.received()[-1]
    assert (b"a", b"b") == other.execute("LRANGE jobs 0 -1")


def test_a_timeout_begins_when_all_that_came_before_is_answered(world):
    leader, follower, other = world.cluster(writes=WriteMode.FORWARD)
    client = world.client(follower)
    leader.holds_disk = other.holds_disk = follower.holds_disk = True

    client.send("RPUSH jobs a", "BLPOP jobs 0.001", "BLPOP jobs 0.001")
    world.run(50)
    for machine in (leader, other, follower):
        machine.release_disk()
    world.run(100)

    assert [1, (b"jobs", b"a"), None] == client.received()


@pytest.mark.parametrize("place", [0, 1])
def test_an_entry_does_not_wait_for_the_next_write_of_a_client_that_is_blocked(world, place):
    machines = world.cluster(writes=WriteMode.FORWARD)
    worker, other = world.client(machines[place]), world.client(machines[0])
    for _ in range(5):
        for _ in range(3):
            worker.execute("SET key value")
        worker.send("BLPOP queue 5")
        world.run(50)

        asked_at = world.now_us
        other.send("RPUSH queue job")
        world.run_until(lambda: worker.parser.take(1))

        assert asked_at == world.now_us


def test_no_client_is_told_that_nothing_is_there_by_a_node_that_is_behind(world):
    raft = attrs.evolve(world.quick, commit_delay_us=10_000)
    leader, follower, _ = world.cluster(raft=raft, writes=WriteMode.FORWARD)
    worker, other = world.client(follower), world.client(leader)
    worker.execute("SET a 1")
    world.run(100)

    other.send("RPUSH jobs a")
    assert [1] == other.received()
    worker.send("BLPOP jobs 0.001", "BLPOP jobs 0.001")
    world.run(100)

    assert [(b"jobs", b"a"), None] == worker.received()


@pytest.mark.plain  # it replaces a method
def test_an_element_is_found_though_an_attempt_was_refused_when_the_time_was_up(world, monkeypatch):
    _, follower, _ = world.cluster(writes=WriteMode.FORWARD)
    client = world.client(follower)
    assert 1 == client.execute("RPUSH q old")
    world.run(500)
    attempts = []
    with monkeypatch.context() as on_its_way:
        on_its_way.setattr(BlockedClients, "_propose", lambda _, slot: attempts.append(slot))
        client.send("BLPOP q 0.02")
        world.run(30)

    attempts[0].resolve([errors.NOT_PROPOSED])  # as a new leader may say
    world.run(100)

    assert [(b"q", b"old")] == client.received()
