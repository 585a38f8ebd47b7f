"""Nodes compare their data, and a node that has diverged restores the data of the others."""

import attrs
import pytest

from leto.raft.actions import RoleName
from leto.resp import OK, ErrorReply, Simple
from leto.server import WriteMode
from leto.server.keys import consistency_check


@pytest.fixture
def cluster(world):
    machines = world.cluster(writes=WriteMode.FORWARD)
    client = world.client(machines[0])
    client.execute("SET a 1")
    client.execute("HSET h f 1 g 2")
    client.execute("ZADD z 1 x 2 y")
    client.execute("EVAL return(redis.call('INCR','a')) 0")
    world.run(100)
    return machines


def content_of(machine):
    return machine.node.status.machine


def followers(cluster):
    return [machine for machine in cluster if machine.role is not RoleName.LEADER]


def has_frozen_state(machine):
    return machine.door._consistency_check._frozen_state is not None


def result_of(machine):
    return machine.node.status.last_check_result


@pytest.fixture
def short_timeouts(monkeypatch):
    monkeypatch.setattr(consistency_check, "_CHECK_TIMEOUT_US", 100_000)
    monkeypatch.setattr(consistency_check, "_RETRY_DELAY_US", 5_000_000)


def test_nodes_that_hold_the_same_say_so_whichever_is_asked(world, cluster):
    for machine in cluster:
        assert Simple("Equal: 3 of 3 nodes") == world.client(machine).execute("RAFT COMPARE")


@pytest.mark.parametrize("successor", ["id2", "id3"])
def test_an_outvoted_node_serves_nothing_wrong_after_the_leaders_death(world, cluster, successor):
    leader, odd, other = cluster
    assert OK == world.client(leader).execute(f"RAFT PRIORITY {successor} 9")
    content_of(odd).keyspace(0).put(b"a", b"wrong")
    world.client(leader).execute("RAFT COMPARE")
    world.run_until(lambda: not odd.log.admission.is_state_usable)

    leader.kill()
    replies = []
    for _ in range(20):
        world.run(200)
        replies.append(world.client(odd).execute("GET a"))

    assert b"wrong" not in replies
    assert [b"2", b"2"] == [replies[-1], world.client(other).execute("GET a")]


def test_a_preferred_leader_is_repaired_although_it_gets_the_leadership_back_at_once(world):
    odd, other, _ = world.cluster(raft=attrs.evolve(world.quick, hand_back_after_us=1))
    client = world.client(odd)
    client.execute("SET a right")
    assert OK == client.execute(f"RAFT PRIORITY {odd.name} 9")
    content_of(odd).keyspace(0).put(b"a", b"wrong")

    client.execute("RAFT COMPARE")
    world.run(5_000)

    assert RoleName.LEADER is odd.role
    assert [b"right"] * 2 == [world.client(each).execute("GET a") for each in (odd, other)]


def test_nodes_release_their_frozen_states_if_they_are_equal(world, cluster):
    world.client(cluster[0]).execute("RAFT COMPARE")
    world.run(10)

    assert [False] * 3 == list(map(has_frozen_state, cluster))


def test_nodes_keep_their_frozen_states_if_they_differ(world, cluster):
    content_of(cluster[2]).keyspace(0).put(b"a", b"wrong")

    world.client(cluster[0]).execute("RAFT COMPARE")
    world.run(10)

    assert [True] * 3 == list(map(has_frozen_state, cluster))


def test_a_node_that_applies_a_check_after_its_result_keeps_no_frozen_state(world, cluster):
    leader, _, late = cluster
    late.holds_disk = True
    world.client(leader).send("RAFT COMPARE")
    world.run(10)
    late.cut_off()  # so the leader does not wait for it
    late.unreachable = False
    world.step_until(lambda: result_of(late) is not None)
    applied_count = len(late.applied)

    late.release_disk()
    world.step_until(lambda: len(late.applied) > applied_count)

    assert not has_frozen_state(late)


@pytest.mark.plain
@pytest.mark.usefixtures("short_timeouts")
def test_a_check_that_times_out_has_no_result_and_is_repeated(world, cluster):
    leader, _, slow = cluster
    slow.holds_disk = True

    reply = world.client(leader).execute("RAFT COMPARE")

    assert ErrorReply("ERR no result: id3 did not report in time") == reply
    assert [(("nodes", "id3"),)] == [log.fields for log in leader.logs if "no result" in log.event]
    slow.release_disk()
    world.run(4_000)
    assert [None] * 3 == list(map(result_of, cluster))
    world.run(2_000)
    assert ["equal"] * 3 == [str(result_of(machine)) for machine in cluster]


@pytest.mark.plain
@pytest.mark.usefixtures("short_timeouts")
def test_a_difference_is_reported_although_another_node_times_out(world, cluster):
    leader, odd, slow = cluster
    content_of(odd).keyspace(0).put(b"a", b"wrong")
    slow.holds_disk = True

    reply = world.client(leader).execute("RAFT COMPARE")

    assert ErrorReply("ERR nodes differ: keys 0:a") == reply


def diverge_while_another_node_is_slow(world, machines):
    """Let the second node be outvoted and repaired, in checks that the last one does not finish."""
    leader, odd, *_, slow = machines
    world.client(leader).execute("SET a right")
    world.run(100)
    content_of(odd).keyspace(0).put(b"a", b"wrong")
    slow.holds_disk = True
    world.client(leader).execute("RAFT COMPARE")
    world.run_until(lambda: not odd.log.admission.is_state_usable)
    world.run(2_000)


@pytest.mark.plain
@pytest.mark.usefixtures("short_timeouts")
def test_a_repaired_node_serves_again_although_another_node_times_out(world):
    machines = world.cluster(5)

    diverge_while_another_node_is_slow(world, machines)

    assert b"right" == world.client(machines[1]).execute("GET a")
    assert [None] * 5 == list(map(result_of, machines))


@pytest.mark.plain
@pytest.mark.usefixtures("short_timeouts")
def test_a_verdict_stands_if_its_node_times_out(world, cluster):
    leader, odd, _ = cluster
    content_of(odd).keyspace(0).put(b"a", b"wrong")
    world.client(leader).execute("RAFT COMPARE")
    world.run_until(lambda: not odd.log.admission.is_state_usable)

    odd.holds_disk = True
    world.run_until(lambda: any("no result" in log.event for log in leader.logs))
    world.run(100)

    assert world.client(odd).execute("GET a").message.startswith("LOADING")
    assert "id2 differs: keys 0:a" == str(result_of(leader))


@pytest.mark.plain
@pytest.mark.usefixtures("short_timeouts")
def test_the_digests_of_large_data_may_take_longer_than_the_timeout(world, cluster):
    large = bytes(15 << 20)  # 15 steps in 150 ms, and as many to name the key
    for machine in cluster:
        content_of(machine).keyspace(0).put(b"large", large)
    content_of(cluster[2]).keyspace(0).put(b"large", large + b"!")

    reply = world.client(cluster[0]).execute("RAFT COMPARE")

    assert ErrorReply("ERR id3 differs: keys 0:large") == reply


def test_the_log_names_keys_only_at_the_level_debug(world, cluster):
    content_of(cluster[2]).keyspace(0).put(b"session-token", b"1")

    world.client(cluster[0]).execute("RAFT COMPARE")
    world.run(1_000)

    logs = [log for machine in cluster for log in machine.logs]
    assert "nodes have different data" in [log.event for log in logs]
    assert {"debug"} == {log.level.value for log in logs if "session-token" in repr(log)}


def test_a_check_does_not_wait_for_a_node_that_has_left(world, cluster):
    operator = world.client(cluster[0])
    cluster[2].holds_disk = True
    operator.send("RAFT COMPARE")
    cluster[2].kill()

    assert OK == world.client(cluster[0]).execute("LEAVE id3")
    world.run(2_000)

    assert [Simple("Equal: 2 of 2 nodes")] == operator.received()


def test_a_check_does_not_wait_for_a_node_that_crashes(world, cluster):
    operator = world.client(cluster[0])
    cluster[2].holds_disk = True
    operator.send("RAFT COMPARE")

    cluster[2].kill()
    world.run(2_000)

    assert [Simple("Equal: 2 of 3 nodes")] == operator.received()


def test_a_check_does_not_wait_for_digests_that_are_lost_with_one_of_two_links(world, cluster):
    leader, follower, _ = cluster
    leader_id, links = leader.raft.node_id, follower.consensus.links
    first = links._sending_links[leader_id]
    dialler, other = (leader, follower) if first.is_outbound else (follower, leader)
    dialler.consensus.links.handshake_with(str(other.settings.peer_bind_address), lambda _: None)
    world.run(100)
    links._sending_links[leader_id] = first  # after simultaneous dials, the choices may differ
    followers_end = follower.ends[first.connection]
    leaders_end, followers_end.other = followers_end.other, None
    operator = world.client(leader)
    operator.send("RAFT COMPARE")
    world.step_until(lambda: has_frozen_state(follower))
    world.run(50)
    assert [] == operator.received()

    followers_end.close("reset")
    leaders_end.close("reset")
    world.run(3_000)

    assert [Simple("Equal: 2 of 3 nodes")] == operator.received()
    assert Simple("Equal: 3 of 3 nodes") == operator.execute("RAFT COMPARE")


def test_a_node_that_has_missed_a_check_is_compared_when_it_is_back(world, cluster):
    leader, _, odd = cluster
    content_of(odd).keyspace(0).put(b"a", b"changed")
    odd.cut_off()
    assert Simple("Equal: 2 of 3 nodes") == world.client(leader).execute("RAFT COMPARE")
    world.run(3_000)

    odd.unreachable = False

    world.run_until(lambda: content_of(odd).keyspace(0).get(b"a") == b"2")


def test_a_node_that_skips_a_check_with_a_snapshot_is_compared_afterwards(world):
    raft = attrs.evolve(world.quick, trailing_entries=0, trailing_bytes=0)
    leader, odd, behind = world.cluster(raft=raft)
    client = world.client(leader)
    client.execute("SET a right")
    world.run(100)
    content_of(odd).keyspace(0).put(b"a", b"wrong")
    behind.loses_all = True
    world.client(leader).send("RAFT COMPARE")
    for command in ("SET b 1", "SNAPSHOT") * 3:
        client.execute(command)

    behind.loses_all = False

    world.run_until(lambda: content_of(odd).keyspace(0).get(b"a") == b"right")


def test_a_repair_continues_after_its_node_has_lost_its_links(world, cluster):
    odd = followers(cluster)[0]
    content_of(odd).keyspace(0).put(b"a", b"changed")
    world.client(cluster[0]).execute("RAFT COMPARE")
    world.run_until(lambda: not odd.log.admission.is_state_usable)
    world.step_until(lambda: odd.log.applier.is_paused)

    odd.cut_off()
    world.run(3_000)
    odd.unreachable = False
    world.run(10_000)

    assert b"2" == world.client(odd).execute("GET a")


@pytest.mark.extended
@pytest.mark.parametrize("number", [0, 1, 2])
def test_a_node_that_differs_is_named_and_holds_what_the_others_do_again(world, cluster, number):
    odd = cluster[number]
    content_of(odd).keyspace(0).put(b"a", b"changed")

    answer = world.client(cluster[0]).execute("RAFT COMPARE")
    assert ErrorReply(f"ERR {odd.name} differs: keys 0:a") == answer
    world.run_until(lambda: content_of(odd).keyspace(0).get(b"a") == b"2")
    world.run(3_000)

    assert len({content_of(machine).digest() for machine in cluster}) == 1
    assert Simple("Equal: 3 of 3 nodes") == world.client(odd).execute("RAFT COMPARE")
    assert b"2" == world.client(odd).execute("GET a")
    odd.kill()
    odd.start()
    world.run(2_000)
    assert content_of(odd).keyspace(0).get(b"a") == b"2"


def test_two_nodes_that_differ_do_not_copy_from_each_other(world):
    machines = sorted(world.cluster(5), key=lambda one: one.raft.node_id)
    world.client(world.leader()).execute("SET a right")
    world.client(world.leader()).execute(f"RAFT TRANSFER {machines[0].name}")
    world.run(1_000)
    for odd in machines[:2]:  # each hands over to the other: they have the lowest ids
        content_of(odd).keyspace(0).put(b"a", b"wrong")

    world.client(machines[0]).execute("RAFT COMPARE")
    world.run(15_000)

    assert [b"right"] * 5 == [content_of(one).keyspace(0).get(b"a") for one in machines]
    assert Simple("Equal: 5 of 5 nodes") == world.client(world.leader()).execute("RAFT COMPARE")


def test_a_node_that_differs_serves_nobody_meanwhile(world, cluster):
    odd = followers(cluster)[0]
    content_of(odd).keyspace(0).put(b"a", b"changed")
    world.client(cluster[0]).execute("RAFT COMPARE")

    world.run_until(lambda: not odd.log.admission.is_state_usable)

    for command in ("GET a", "INCR a"):
        assert world.client(odd).execute(command).message.startswith("LOADING")


def test_one_against_one_is_told_and_nothing_is_changed(world):
    machines = world.cluster(2)
    world.client(machines[0]).execute("SET a 1")
    world.run(100)
    content_of(machines[1]).keyspace(0).put(b"a", b"2")

    answer = world.client(world.leader()).execute("RAFT COMPARE")
    world.run(5_000)

    assert ErrorReply("ERR nodes differ: keys 0:a") == answer
    for _ in range(4):  # however often they are asked, and whichever leads
        leader = world.leader()
        world.client(leader).execute("RAFT TRANSFER")
        world.run(5_000)
        assert world.leader() is not leader
        assert answer == world.client(world.leader()).execute("RAFT COMPARE")
        world.run(5_000)
    assert [b"1", b"2"] == [content_of(machine).keyspace(0).get(b"a") for machine in machines]


def test_what_belongs_to_no_key_is_compared_too(world, cluster):
    odd = followers(cluster)[0]
    content_of(odd).keyspace(0).prng.state += 1

    answer = world.client(cluster[0]).execute("RAFT COMPARE")

    assert ErrorReply(f"ERR {odd.name} differs: data other than keys") == answer


@pytest.mark.plain
def test_a_node_takes_over_from_another_one_if_the_leader_does_not_answer(world, cluster):
    leader, (odd, _) = world.leader(), followers(cluster)
    leader.door._consistency_check._send_state_chunk = lambda *_: None
    for number in range(30):  # several pieces
        world.client(leader).execute(f"SET key{number} {'x' * 50_000}")
    content_of(odd).keyspace(0).put(b"a", b"changed")

    world.client(leader).execute("RAFT COMPARE")
    world.run_until(lambda: content_of(odd).keyspace(0).get(b"a") == b"2")
    world.run(3_000)

    assert len({content_of(machine).digest() for machine in cluster}) == 1


@pytest.mark.extended
@pytest.mark.plain
def test_a_node_that_gets_no_content_ends_to_be_started_again(world, cluster):
    odd, _ = followers(cluster)
    for machine in cluster:
        machine.door._consistency_check._send_state_chunk = lambda *_: None
    content_of(odd).keyspace(0).put(b"a", b"changed")

    world.client(cluster[0]).execute("RAFT COMPARE")
    world.run_until(lambda: odd.has_ended, within_ms=100_000)

    assert odd.exit_code == 1


def test_damage_to_one_key_does_not_spoil_transactions_on_others(world, cluster):
    odd, leader = followers(cluster)[0], cluster[0]
    client = world.client(odd)
    for command in ("RPUSH damaged 1 2 3", "RPUSH mine 0", "SADD members 1 2 3 4 5 6 7 8"):
        client.execute(command)
    content_of(odd).apply((b"SADD", b"damaged-set", b"wrong"), content_of(odd).stamp_ms)
    content_of(odd).apply((b"RPUSH", b"damaged", b"wrong"), content_of(odd).stamp_ms)

    for number in range(5):
        client.execute(f"RPUSH mine plain{number}")
        client.execute("SPOP damaged-set 2")
        client.execute("SPOP members")
        client.execute("WATCH mine members")
        client.send("MULTI", f"RPUSH mine watched{number}", "EXEC")
        world.run(100)
        assert (2 * number + 3,) == client.received()[-1]

    lengths = [content_of(machine).read((b"LLEN", b"mine"), 0) for machine in cluster]
    assert [11, 11, 11] == lengths
    members = [content_of(machine).read((b"SMEMBERS", b"members"), 0) for machine in cluster]
    assert members[0] == members[1] == members[2]
    assert leader.role is RoleName.LEADER
