"""Linearizable reads, many at a time."""

import attrs
import pytest

from leto.kv import KeyValueMachine
from leto.raft.actions import Readable
from leto.raft.events import ReadPolicy
from leto.resp import OK
from leto.server import ReadMode, WriteMode
from leto.server.host.background import BackgroundJobs
from leto.server.host.timers import Timers
from leto.server.host.turn import Turn
from leto.server.log.log_clock import LogClock
from leto.server.log.overload import OverloadControl
from leto.server.log.pending import InternalRequester, PendingRead
from leto.server.log.reads import ReadBatcher
from leto.server.log.slow_reads import SlowReadLimiter
from leto.server.settings import Limits


def test_a_deposed_leader_answers_no_read(world):
    machines = world.cluster()
    old = world.client(machines[0])
    assert OK == old.execute("SET a 1")
    machines[0].cut_off()
    leader = world.leader(machines[1:])
    assert OK == world.client(leader).execute("SET a 2")

    reply = old.execute("GET a")

    assert b"1" != reply


def test_a_read_waits_for_a_leader_and_is_answered_when_there_is_one(world):
    machines = world.cluster()
    assert OK == world.client(machines[0]).execute("SET a 1")
    machines[0].cut_off()
    client = world.client(machines[1])

    client.send("GET a")
    assert [] == client.received()
    world.leader(machines[1:])
    world.run(200)

    assert [b"1"] == client.received()


def test_nothing_is_asked_for_a_client_that_has_gone(world):
    machines = world.cluster()
    machines[0].cut_off()
    machine = machines[1]
    machine.cut_off()  # so there is no leader
    client = world.client(machine)
    client.send("GET a")
    world.run(100)
    client.disconnect()
    asked = machine.node_at_work.raft_driver._last_request_id

    world.run(200)

    assert asked == machine.node_at_work.raft_driver._last_request_id


def test_reads_that_wait_share_one_request(world):
    machines = world.cluster()
    follower = machines[1]
    clients = [world.client(follower) for _ in range(10)]
    replica = follower.node_at_work.raft_driver
    machines[0].is_frozen = True
    before = replica._last_request_id

    for client in clients:
        client.send("GET a")
    machines[0].is_frozen = False
    world.run(300)

    assert [[None]] * 10 == [client.received() for client in clients]
    assert replica._last_request_id - before <= 3


def read_again_and_again(world, until_leave):
    """Two clients read, and again two turns after each answer; to get leave takes so many turns.

    Yields how many reads are given leave together, and whether others still wait then.
    """
    turn = Turn()
    timers = Timers(turn)
    machine = KeyValueMachine()
    log_clock = LogClock(turn, timers, machine, Limits())
    background = BackgroundJobs(timers)
    slow_reads = SlowReadLimiter(turn, timers, background, OverloadControl(turn, timers, Limits()))
    availability = world.founded().log.availability  # only local reads use it
    reads = ReadBatcher(
        turn, timers, machine, log_clock, background, ReadPolicy.INDEX, slow_reads, availability
    )
    comes_at = {
        InternalRequester(): 1,
        InternalRequester(): 3,
    }  # one comes while the other one's read is on its way
    on_their_way, asked = [], []
    for now in range(1, 400):
        turn.begin(now, 0)
        timers.run()
        for client in [client for client, at in comes_at.items() if at == now]:
            on_their_way.append(PendingRead(client, [(b"GET", b"a")], now, is_local=False))
            reads.add(on_their_way[-1])
        reads.request_barrier(
            lambda then, _policy, now=now: asked.append((now + until_leave, then))
        )
        if asked and asked[0][0] == now:
            asked.pop()[1](Readable(1))
            ready = [slot for slot in on_their_way if slot.is_ready]
            on_their_way = [slot for slot in on_their_way if not slot.is_ready]
            comes_at.update({slot.connection: now + 2 for slot in ready})
            yield len(ready), bool(reads.queued)


def test_clients_that_read_again_and_again_come_to_share_their_requests(world):
    together = [count for count, _ in read_again_and_again(world, until_leave=4)]

    assert 1 == together[0]
    assert {2} == set(together[10:])


def test_nobody_waits_for_others_where_leave_is_given_at_once(world):
    assert not any(others_wait for _, others_wait in read_again_and_again(world, until_leave=0))


@pytest.mark.parametrize("by", ["connection", "settings"])
def test_a_local_read_needs_no_other_node(world, by):
    machines = world.cluster()
    assert OK == world.client(machines[0]).execute("SET a 1")
    world.run(100)
    for machine in machines[:2]:
        machine.kill()
    if by == "settings":
        assert OK == world.client(machines[2]).execute("SNAPSHOT")
        machines[2].kill()
        machines[2].settings = attrs.evolve(machines[2].settings, reads=ReadMode.LOCAL)
        machines[2].start()
        world.run(3_000)  # it waits this long for a leader
    client = world.client(machines[2])
    if by == "connection":
        assert OK == client.execute("READONLY")

    client.send("GET a", "EXISTS a")

    assert [b"1", 1] == client.received()


def test_readwrite_takes_readonly_back(world):
    machines = world.cluster()
    client = world.client(machines[2])
    client.send("READONLY", "READWRITE")
    for machine in machines[:2]:
        machine.kill()
    client.received()

    client.send("GET a")

    assert [] == client.received()


def test_a_read_at_the_leader_does_not_show_a_key_that_is_due(world):
    machine = world.founded()
    client = world.client(machine)
    assert OK == client.execute("SET a 1 PX 50")
    machine.holds_disk = True
    _pass(world, 60_000)

    client.send("GET a", "GET b")

    assert [] == client.received()
    machine.release_disk()
    assert [None, None] == client.received()


def test_a_read_of_another_key_does_not_wait_for_the_one_that_is_due(world):
    machine = world.founded()
    client = world.client(machine)
    assert OK == client.execute("SET a 1 PX 50")
    assert OK == client.execute("SET b 2")
    machine.holds_disk = True
    _pass(world, 60_000)

    client.send("GET b")

    assert [b"2"] == client.received()


def _pass(world, microseconds):
    """Let time pass in one step, whatever wanted to happen meanwhile."""
    world.now_us += microseconds
    world.unix_ms += microseconds // 1000


def test_a_read_whose_turn_comes_after_the_lease_has_run_out_asks_a_quorum(world):
    machines = world.cluster(reads=ReadMode.LEASE)
    client = world.client(machines[0])
    assert OK == client.execute("RAFT LEASE 100")
    world.run(100)
    machines[0].holds_disk = True
    client.send("SET a 1", "GET a")  # leave to read is given at once, but the SET is in the way
    for follower in machines[1:]:
        follower.is_frozen = True
    world.run(120)

    machines[0].release_disk()

    assert [OK] == client.received()
    for follower in machines[1:]:
        follower.is_frozen = False
    world.run(100)
    assert [b"1"] == client.received()


def test_a_run_of_reads_is_cut_where_the_replies_become_too_many(world):
    machine = world.founded()
    client = world.client(machine)
    assert OK == client.execute("SET a " + "x" * 900)
    connection = next(iter(machine.node.status.clients.connected.values()))
    requests = [(b"MGET", b"a", b"a"), (b"STRLEN", b"a"), (b"GET", b"a"), (b"GET", b"a")]
    slot = PendingRead(connection, requests, 0, is_local=True)

    assert machine.log.reads.execute(slot, 1_800)

    assert requests[:3] == slot.requests
    assert slot.encoded_reply is not None
    rest = slot.remainder
    assert rest is not None
    assert requests[3:] == rest.requests
    assert (True, True, None) == (rest.is_ready, rest.is_local, rest.encoded_reply)


def test_what_is_cut_off_may_be_read_whatever_becomes_of_the_lease(connection):
    slot = PendingRead(connection, [(b"GET", b"a"), (b"GET", b"b")], received_at=5, is_local=False)
    slot.lease_valid_until = 9
    connection.protocol = 3

    slot.split_off(1, now=8)

    rest = slot.remainder
    assert rest is not None
    assert ([(b"GET", b"a")], [(b"GET", b"b")]) == (slot.requests, rest.requests)
    assert (8, True, None, 2) == (
        rest.received_at,
        rest.is_ready,
        rest.lease_valid_until,
        rest.protocol,
    )


@pytest.fixture
def nodes(world):
    """Three nodes that hold a key which expires after two seconds."""
    machines = world.cluster(writes=WriteMode.FORWARD)
    assert OK == world.client(machines[0]).execute("SET a 1 PX 2000")
    world.run(100)
    return machines


def test_no_node_shows_a_key_that_has_expired_while_all_were_down(world, nodes):
    for machine in nodes:
        machine.kill()
    world.unix_ms += 3_000
    world.now_us += 3_000_000
    for machine in nodes:
        machine.start()
    clients = [world.client(machine) for machine in nodes]

    for client in clients:
        client.send("GET a")
    world.run(2_000)

    assert [[None]] * 3 == [client.received() for client in clients]


@pytest.mark.parametrize("dies", [False, True])
def test_no_follower_shows_an_expired_key(dies, world, nodes):
    leader, follower, other = nodes
    if dies:
        leader.kill()
    else:  # so that the entry that lets time pass does not come in time
        leader.holds_disk = follower.holds_disk = other.holds_disk = True
    client, stale = world.client(follower), world.client(follower)
    stale.execute("READONLY")
    world.run(1_895)
    assert b"1" == stale.execute("GET a")
    world.run(20)

    client.send("GET a")
    assert [None, -2, 0] == [stale.execute(one) for one in ("GET a", "PTTL a", "DBSIZE")]
    for machine in nodes:
        machine.release_disk()
    world.run(3_000)

    assert [None] == client.received()


@pytest.mark.parametrize("reads", [ReadMode.LINEARIZABLE, ReadMode.LEASE])
def test_a_follower_whose_last_ping_was_delayed_shows_no_expired_key(reads, world, monkeypatch):
    record = LogClock.record_leader_time
    with monkeypatch.context() as patch:
        patch.setattr(
            LogClock,
            "record_leader_time",
            lambda clock, term, stamp_us: record(clock, term, stamp_us - 150_000),
        )
        leader, follower, _ = world.cluster(reads=reads)
    writer, reader = world.client(leader), world.client(follower)
    assert OK == writer.execute("SET first 1 PX 5")  # its time entry delays the next one
    assert OK == writer.execute("SET second 1 PX 10")
    world.run(20)

    assert None is reader.execute("GET second")


def test_a_read_of_what_a_follower_holds_shows_the_write_that_was_just_answered(world):
    raft = attrs.evolve(world.quick, commit_delay_us=10_000)
    leader, follower, _ = world.cluster(raft=raft)
    writer, reader = world.client(leader), world.client(follower)
    assert OK == reader.execute("READONLY")

    for number in range(5):
        writer.send(f"SET a {number}")
        assert [OK] == writer.received()
        reader.send("GET a")
        assert [b"%d" % number] == reader.received()


def _follower_with_share(world, *commands):
    """Return the machines and a client of the last one, which has just been granted a share."""
    machines = world.cluster(reads=ReadMode.LEASE)
    writer, reader = world.client(machines[0]), world.client(machines[2])
    assert OK == writer.execute("RAFT LEASE 500")
    world.run(200)
    for _ in range(2):  # the first read of a process takes a round of heartbeats
        assert None is reader.execute("GET a")
    for command in commands:
        assert OK == writer.execute(command)
    world.run(60)
    assert b"1" == reader.execute("GET a")
    return machines, reader


def test_a_follower_with_a_share_answers_alone_until_that_ends(world):
    machines, reader = _follower_with_share(world, "SET a 1")
    machines[0].is_frozen = machines[1].is_frozen = True

    reader.send("GET a")
    in_time = reader.received()
    _pass(world, 50_000)
    reader.send("GET a")

    assert [b"1"] == in_time
    assert [] == reader.received()


def test_a_share_does_not_cover_a_key_that_may_have_expired_by_the_leaders_clock(world):
    machines, reader = _follower_with_share(world, "SET a 1", "SET brief 2 PX 90")
    reader.send("GET brief")
    with_leader = reader.received()
    machines[0].is_frozen = True

    reader.send("GET a")
    other_key = reader.received()
    reader.send("GET brief")

    assert [b"2"] == with_leader
    assert [b"1"] == other_key
    assert [] == reader.received()
