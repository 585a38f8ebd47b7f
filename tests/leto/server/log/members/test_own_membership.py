"""How a node gets into its cluster, and how it ends once it was removed."""

import attrs
import pytest

from leto.raft.status import Status
from leto.resp import OK
from leto.wire import Goodbye, GoodbyeCode


def test_a_leader_that_removed_itself_lets_the_others_learn_it_first(world):
    machines = world.cluster()
    assert OK == world.client(machines[0]).execute("LEAVE id1")
    left_at = world.now_us

    world.run_until(lambda: machines[0].has_ended)

    assert world.now_us - left_at >= 200_000
    assert world.leader(machines[1:]).members.keys() == {"id2", "id3"}
    assert "start id1 with -join" in str(machines[0].stop)


def test_a_removed_follower_is_told(world):
    machines = world.cluster()
    machines[2].kill()
    assert OK == world.client(machines[0]).execute("LEAVE id3")

    machines[2].start()
    world.run(2_000)

    assert "id1 says: " in machines[2].stop.message


def test_a_removed_node_that_is_admitted_again_before_its_end_stays(world):
    machines = world.cluster()
    client, removed = world.client(machines[0]), machines[2]
    assert OK == client.execute("LEAVE id3")
    world.run_until(lambda: removed.raft.committed_configuration.named("id3") is None)

    assert OK == client.execute("JOIN 127.0.0.1:35379 id3")

    world.run(2_000)
    assert not removed.has_ended


def test_a_removed_node_stays_while_its_new_admission_is_uncommitted(world):
    machines = world.cluster()
    client, removed = world.client(machines[0]), machines[2]
    assert OK == client.execute("LEAVE id3")
    world.run_until(lambda: removed.raft.committed_configuration.named("id3") is None)
    machines[1].holds_disk = True

    client.send("JOIN 127.0.0.1:35379 id3")
    world.run(2_000)
    machines[1].release_disk()
    world.run(2_000)

    assert not removed.has_ended
    assert removed.raft.committed_configuration.named("id3") is not None


def lose_an_admission(world, *, join):
    """id4, which holds the entry that admitted it; the other holders have lost it."""
    machines = world.cluster()
    for follower in machines[1:]:
        follower.holds_disk = True
    joiner = world.machine(4, join=1)
    joiner.start()
    world.run_until(lambda: bool(joiner.raft.configuration.members))
    assert joiner.raft.commit_index < joiner.raft.configuration_index
    for machine in machines:
        machine.holds_disk = False
        machine.kill()  # and with it what was not written yet
    joiner.kill()
    joiner.settings = attrs.evolve(
        joiner.settings, join=None if join is None else f"127.0.0.1:{join}379"
    )
    for follower in machines[1:]:
        follower.start()
    assert world.leader(machines[1:]).raft.configuration.named("id4") is None
    joiner.start()
    return joiner


def test_a_node_whose_admission_was_lost_asks_again(world):
    joiner = lose_an_admission(world, join=2)

    world.run_until(lambda: "id4" in world.leader().members)

    assert joiner.stop is None
    assert joiner.messages("joined")


def test_a_node_whose_admission_was_lost_ends_without_a_join_target(world):
    joiner = lose_an_admission(world, join=None)

    world.run_until(lambda: joiner.has_ended)

    assert "start id4 with -join" in str(joiner.stop)


def assert_ends(world, removed):
    """id3, which was started with the same -join, ends and does not join again."""
    world.run_until(lambda: removed.has_ended)
    assert "start id3 with -join" in str(removed.stop)
    assert {"id1", "id2"} == world.leader(world.machines[:2]).members.keys()


def test_a_member_that_was_removed_while_it_was_down_does_not_ask_again(world):
    machines = world.cluster()
    removed = machines[2]
    removed.kill()
    assert OK == world.client(machines[0]).execute("LEAVE id3")

    removed.start()
    assert removed.raft.commit_index < removed.raft.configuration_index  # as after every start

    assert_ends(world, removed)


@pytest.mark.parametrize("snapshot_after_entries", [1, 6, 7, 100])
def test_a_removed_member_that_is_started_again_ends_again(world, snapshot_after_entries):
    """Whatever of the log that admitted it a snapshot has replaced."""
    raft = attrs.evolve(
        world.quick,
        trailing_entries=0,
        trailing_bytes=0,
        snapshot_after_entries=snapshot_after_entries,
    )
    machines = world.cluster(raft=raft)
    removed = machines[2]
    assert OK == world.client(machines[0]).execute("LEAVE id3")
    world.run_until(lambda: removed.has_ended)

    removed.start()

    assert_ends(world, removed)


def remove_by_a_snapshot(world):
    """id3, whose removal was behind a snapshot when it was heard of again; it has ended."""
    raft = attrs.evolve(world.quick, trailing_entries=0, trailing_bytes=0, snapshot_after_entries=3)
    machines = world.cluster(raft=raft)
    removed = machines[2]
    removed.is_frozen = True
    client = world.client(machines[0])
    assert OK == client.execute("LEAVE id3")
    for n in range(6):
        assert OK == client.execute(f"SET a {n}")
    removed.is_frozen = False
    world.run_until(lambda: removed.raft.configuration.named("id3") is None)
    world.run_until(lambda: removed.has_ended)
    return removed


def test_a_node_that_learns_of_its_removal_by_a_snapshot_does_not_ask_again(world):
    removed = remove_by_a_snapshot(world)

    removed.start()
    assert removed.raft.was_admitted

    assert_ends(world, removed)


def test_a_node_that_knows_of_its_removal_does_not_ask_again(world, monkeypatch):
    machine = world.founded()
    machine.kill()
    machine.settings = attrs.evolve(machine.settings, join="127.0.0.1:2379")
    machine.start()
    world.run_until(lambda: machine.raft.is_ready)
    node = machine.node_at_work
    node.own_membership.on_configuration_committed(
        attrs.evolve(machine.raft.committed_configuration, members=())
    )
    monkeypatch.setattr(Status, "was_admitted", False)  # a snapshot has made its log forget that

    node.own_membership.on_removal_notice(
        node.identity.build_hello(blank=False), Goodbye(GoodbyeCode.REMOVED, "not a member")
    )

    assert machine.node.deadline is None
    assert node.own_membership._joiner is None


def test_a_node_whose_admission_was_rolled_back_asks_again(world):
    blank = world.machine(2, join=9)
    blank.start()
    own_membership = blank.node_at_work.own_membership
    own_membership._joiner = None  # it was in the log, until that was rolled back

    own_membership.on_configuration_change(blank.raft.configuration)

    assert own_membership._joiner is not None


def test_a_follower_that_is_behind_takes_no_unknown_id_for_another_cluster(world):
    leader, follower, _ = world.cluster()
    membership = follower.node_at_work.own_membership
    assert membership.is_of_other_cluster(12345)

    follower.holds_disk = True  # so the next entry, which may be a split, is not applied
    world.client(leader).execute("SET a b")
    world.run(100)

    assert not membership.is_of_other_cluster(12345)
