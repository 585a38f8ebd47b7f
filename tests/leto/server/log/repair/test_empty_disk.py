"""A node that returns with an empty disk takes the place of its former self."""

import attrs
import pytest

from leto.raft.configuration import MemberRole
from leto.resp import OK
from leto.server.admin.health import find_conditions


def restart_empty(machine, **settings):
    machine.kill()
    machine.files.clear()
    machine.settings = attrs.evolve(machine.settings, **settings)
    machine.start()


def is_voter(machine, leader):
    member = leader.members.get(machine.name)
    return member is not None and member.node_id == machine.raft.node_id


@pytest.mark.parametrize("victim_index", [0, 2])
def test_it_becomes_a_voter_with_a_new_id_and_all_data(world, machines, victim_index):
    victim = machines[victim_index]
    old_id = victim.raft.node_id

    restart_empty(victim)
    world.run_until(lambda: is_voter(victim, machines[1]))

    assert old_id != victim.raft.node_id
    assert b"another-value" == world.client(victim).execute("GET last")


def test_it_has_no_vote_until_it_has_caught_up(world, machines):
    leader, _, victim = machines
    old_id = victim.raft.node_id
    victim.kill()
    victim.files.clear()
    victim.start_with_held_disk()

    while leader.raft.configuration.named("id3").node_id == old_id:
        while victim.jobs and leader.raft.configuration.named("id3").node_id == old_id:
            victim.do_one_job()
        world.run(10)
    world.run(500)

    assert MemberRole.JOINING is leader.raft.configuration.named("id3").role


def test_it_waits_for_a_healthy_majority(world, machines):
    leader, down, victim = machines
    old_id = victim.raft.node_id
    down.kill()

    restart_empty(victim)
    world.run(5_000)
    assert old_id == leader.raft.configuration.named("id3").node_id
    down.start()

    world.run_until(lambda: is_voter(victim, leader))


@pytest.mark.parametrize("settings", [{"repairs": False}, {"peer_bind": ":45379"}])
def test_it_exits_without_automatic_repair_or_at_another_address(world, machines, settings):
    leader, _, victim = machines
    old_id = victim.raft.node_id

    restart_empty(victim, **settings)
    world.run_until(lambda: victim.has_ended)

    assert "send LEAVE id3 first" in victim.stop.message
    assert old_id == leader.members["id3"].node_id


@pytest.mark.parametrize("secret, is_warned", [("", True), ("secret", False)])
def test_a_password_without_a_secret_is_reported_beforehand(world, new_cluster, secret, is_warned):
    leader, *_ = new_cluster(secret=secret)

    assert OK == world.client(leader).execute("CONFIG SET requirepass word")

    names = [condition.name for condition in find_conditions(leader.node.status)]
    assert is_warned == ("repair_needs_secret" in names)
