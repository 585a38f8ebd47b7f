"""A whole node: what its clients see, and what they never see."""

import attrs
import pytest

from leto.kv import KeyValueMachine
from leto.resp import OK, ErrorReply, Simple
from leto.server.log import errors
from leto.server.settings import DEFAULT_RAFT_CONFIG
from leto.server.world import (
    BytesReceived,
    ClockTicked,
    DiskJob,
    DiskJobDone,
    DiskSpaceMeasured,
    Port,
)


def test_replies_leave_in_the_order_of_the_requests(world):
    client = world.client(world.founded())

    client.send("SET a 1", "GET a", "PING", "SET a 2", "GET a", "INCR a", "ECHO x", "GET a")

    assert [OK, b"1", Simple("PONG"), OK, b"2", 3, b"x", b"3"] == client.received()


def test_a_read_between_two_writes_sees_the_first_and_not_the_second(world):
    machine = world.founded()
    client = world.client(machine)
    machine.holds_disk = True

    client.send("SET a 1", "GET a")
    client.send("SET a 2")
    client.send("GET a", "SET a 3")
    assert [] == client.received()
    machine.release_disk()

    assert [OK, b"1", OK, b"2", OK] == client.received()


def test_nothing_is_acknowledged_before_it_is_durable(world):
    machine = world.founded()
    client = world.client(machine)
    machine.holds_disk = True

    client.send("SET a b")

    assert [] == client.received()
    machine.release_disk()
    assert [OK] == client.received()


def test_a_second_life_has_the_same_identity_and_another_incarnation(world):
    machine = world.founded()
    (first,) = machine.messages("new cluster bootstrapped")

    machine.kill()
    machine.start()

    (second,) = machine.messages("node loaded from disk")
    assert first["node"] == second["node"]
    assert first["cluster"] == second["cluster"]
    assert (1, 2) == (first["incarnation"], second["incarnation"])


def test_a_follower_says_where_the_leader_is(world):
    machines = world.cluster()
    follower = world.client(machines[1])

    assert ErrorReply("not leader 127.0.0.1:1379") == follower.execute("SET a b")
    assert ErrorReply("not leader 127.0.0.1:1379") == follower.execute("JOIN 127.0.0.1:1 x")
    assert ErrorReply("not leader 127.0.0.1:1379") == follower.execute("LEAVE id3")


def test_survivors_elect_another_leader_and_go_on(world):
    machines = world.cluster()
    assert OK == world.client(machines[0]).execute("SET a b")

    machines[0].kill()
    leader = world.leader(machines[1:])

    client = world.client(leader)
    assert b"b" == client.execute("GET a")
    assert OK == client.execute("SET a c")
    (other,) = [m for m in machines[1:] if m is not leader]
    assert b"c" == world.client(other).execute("GET a")
    port = leader.settings.listen_address.port
    assert ErrorReply(f"not leader 127.0.0.1:{port}") == world.client(other).execute("SET a d")


def test_a_restarted_founder_that_leads_again_is_named_with_its_host(world):
    machines = world.cluster()
    for machine in machines:
        machine.kill()
    for machine in machines:
        machine.start()

    leader = world.leader()

    port = leader.settings.listen_address.port
    world.run(500)
    for machine in machines:
        if machine is not leader:
            reply = world.client(machine).execute("SET a b")
            assert ErrorReply(f"not leader 127.0.0.1:{port}") == reply
    assert "127.0.0.1:15379" == leader.members["id1"].address


def test_without_a_quorum_writes_are_refused_and_reads_time_out_in_four_seconds(world):
    machines = world.cluster()
    machines[0].kill()
    machines[1].kill()
    world.run(2_000)
    client = world.client(machines[2])

    assert ErrorReply("CLUSTERDOWN no leader is known, not applied") == client.execute("SET a b")
    asked_at = world.now_us
    reply = client.execute("GET a")
    assert ErrorReply("CLUSTERDOWN no leader has confirmed the read in time") == reply
    assert world.now_us - asked_at <= 4_000_000 + 10_000


def test_a_write_whose_fate_is_open_is_called_unknown(world):
    machines = world.cluster()
    client = world.client(machines[0])
    machines[1].kill()
    machines[2].kill()

    client.send("SET a b")

    world.run(4_100)
    assert [ErrorReply("UNKNOWN the write may still be applied")] == client.received()


def test_a_node_told_to_stop_answers_and_says_goodbye(world):
    machines = world.cluster()
    client = world.client(machines[0])
    client.send("SET a b")

    machines[0].ask_to_stop()

    stop = machines[0].stop
    assert stop is not None
    assert (0, "") == (stop.exit_code, stop.message)
    assert [OK] == client.received()
    assert "closed by the peer: this node stops" in [
        m["reason"] for m in machines[1].messages("link down")
    ]


def test_a_second_request_to_stop_does_not_put_off_the_end(world):
    machine = world.founded()
    machine.holds_disk = True
    world.client(machine).send("SET a 1")
    machine.ask_to_stop()
    world.run(900)

    machine.ask_to_stop()

    world.run(200)
    assert machine.has_ended


def test_a_failed_disk_ends_the_node_with_a_clear_line(world):
    machine = world.founded()
    client = world.client(machine)
    machine.holds_disk = True
    client.send("SET a b")

    machine.fail_disk("input/output error")

    assert [ErrorReply("UNKNOWN the write may still be applied")] == client.received()
    stop = machine.stop
    assert stop is not None
    assert 1 == stop.exit_code
    assert "the disk has failed" in stop.message
    assert "input/output error" in stop.message


def test_what_clients_write_in_one_turn_is_one_entry(world):
    machine = world.founded()
    clients = [world.client(machine) for _ in range(3)]
    written = [BytesReceived(client.connection, b"INCR n\r\n") for client in clients]

    orders = machine.node.handle_all(written, world.now_us, world.unix_ms)

    assert [DiskJob] == [type(order) for order in orders]
    machine.tell(DiskJobDone(orders[0].job))
    world.settle()
    assert [[1], [2], [3]] == [client.received() for client in clients]


def test_after_the_end_nothing_is_done_any_more(world):
    machine = world.founded()
    server = machine.node
    machine.ask_to_stop()

    assert () == server.handle(ClockTicked(), world.now_us, world.unix_ms)
    assert server.deadline is None


def test_peers_are_sent_away_while_the_directory_is_read(world):
    machine = world.machine()
    machine.holds_disk = True
    machine.start()
    peer = world.client(machine)  # on the client port; now one on the peer port

    machine.accept(Port.PEER, peer.end, "127.0.0.1:15379", "127.0.0.1:40001")
    world.settle()

    assert peer.is_closed


@pytest.mark.parametrize("restart", [False, True])
def test_a_key_with_a_time_to_live_is_gone_on_every_node_after_an_idle_second(world, *, restart):
    machines = world.cluster()
    assert OK == world.client(machines[0]).execute("SET k v PX 100")
    assert b"v" == world.client(machines[1]).execute("GET k")

    if restart:
        for machine in machines:
            machine.kill()
        for machine in machines:
            machine.start()
    world.run(1_000)
    world.leader()

    clients = [world.client(machine) for machine in machines]
    assert [None] * 3 == [client.execute("GET k") for client in clients]
    assert [0] * 3 == [client.execute("DBSIZE") for client in clients]


def test_the_same_facts_give_the_same_orders(new_world):
    def run():
        world = new_world(seed=7)
        machines = world.cluster()
        client = world.client(machines[0])
        client.send("SET a b PX 50", "GET a", "INCR n")
        world.run(1_000)
        return [repr(order) for machine in machines for order in machine.orders]

    assert run() == run()


def test_a_node_that_is_stopped_while_it_boots_stops(world):
    machine = world.machine()
    machine.start_with_held_disk()

    machine.ask_to_stop()

    assert machine.stop is not None
    assert 0 == machine.stop.exit_code


def test_a_disk_must_have_room_for_another_snapshot(world):
    machine = world.founded()
    client = world.client(machine)
    assert OK == client.execute("SET a " + 1_000_000 * "x")
    assert OK == client.execute("SNAPSHOT")
    reserve_bytes = machine.settings.limits.disk_reserve_bytes

    machine.tell(DiskSpaceMeasured(reserve_bytes + 1_000_000))
    assert errors.DISK_FULL == client.execute("SET a c")
    machine.tell(DiskSpaceMeasured(2 * reserve_bytes + 1_000_000))
    assert OK == client.execute("SET a c")


def test_a_leader_that_is_stopped_is_relieved_first(world):
    machines = world.cluster()
    client = world.client(machines[0])
    assert OK == client.execute("SET a b")
    stopped_at = world.now_us

    machines[0].ask_to_stop()

    assert machines[0].has_ended
    assert stopped_at == world.now_us  # no timeout had to pass
    leader = world.leader(machines[1:])
    assert stopped_at == world.now_us
    assert b"b" == world.client(leader).execute("GET a")


def test_a_leader_without_a_successor_stops_all_the_same(world):
    machines = world.cluster()
    client = world.client(machines[0])
    for follower in machines[1:]:
        follower.is_frozen = True
    client.send("SET a b")

    machines[0].ask_to_stop()

    client.send("SET a c")
    assert [] == client.received()
    assert not machines[0].has_ended
    world.run(1_000)
    assert 0 == machines[0].exit_code
    assert [errors.UNKNOWN] == client.received()


class Loud(KeyValueMachine):
    """Somebody's own."""

    def begin_read(self, request, unix_ms):
        reply = super().begin_read(request, unix_ms)
        return reply.upper() if isinstance(reply, bytes) else reply


@pytest.mark.plain
def test_a_machine_of_ones_own_is_replicated(world):
    machine = world.machine()
    machine.content = Loud()
    machine.start()
    world.leader()
    client = world.client(machine)

    assert OK == client.execute("SET a quiet")

    assert b"QUIET" == client.execute("GET a")
    assert machine.content is machine.node.status.machine


def test_many_small_entries_do_not_rewrite_a_large_snapshot(world):
    machine = world.founded(raft=attrs.evolve(DEFAULT_RAFT_CONFIG, snapshot_after_entries=10))
    client = world.client(machine)
    assert OK == client.execute(f"SET large {'x' * 40_000}")
    assert OK == client.execute("SNAPSHOT")

    def snapshot_files():
        return [name for name in machine.files if name.endswith(".snapshot")]

    first_files = snapshot_files()
    for _ in range(20):
        assert OK == client.execute("SET small 1")
    world.run(100)
    assert first_files == snapshot_files()

    assert OK == client.execute(f"SET medium {'x' * 10_000}")  # a quarter of the snapshot
    world.run(100)
    assert first_files != snapshot_files()


def test_the_world_of_these_tests_reports_a_livelock(world):
    machine = world.founded()
    machine.handle = machine.tell  # each event causes another
    machine.tell(object())

    with pytest.raises(AssertionError, match="livelock"):
        world.settle()
