"""A node that asks for the role and the priority of its settings."""

import attrs

from leto.raft.actions import RoleName
from leto.raft.configuration import MemberRole
from leto.resp import OK
from leto.server.settings import WriteMode


def own_member(machine):
    return machine.raft.committed_configuration.named(machine.name)


def join(world, number, **settings):
    machine = world.machine(number, join=1, **settings)
    machine.start()
    world.run_until(lambda: machine.node.program.is_ready)
    return machine


def test_a_node_is_ready_once_it_has_its_role_and_priority(world):
    founder = world.founded(priority=3)

    learner = join(world, 2, role=MemberRole.LEARNER, priority=0)

    assert 3 == own_member(founder).priority
    assert (MemberRole.LEARNER, 0) == (own_member(learner).role, own_member(learner).priority)


def test_an_operators_change_lasts_until_the_next_start(world):
    founder = world.founded()
    join(world, 2)
    machine = join(world, 3, role=MemberRole.VOTER)

    assert OK == world.client(founder).execute("RAFT ROLE id3 LEARNER")
    world.run(2_000)
    assert not own_member(machine).is_voter
    machine.kill()
    machine.start()

    world.run_until(lambda: "id3" in founder.members)


def test_a_founder_becomes_a_learner_once_there_is_another_voter(world):
    founder = world.founded(role=MemberRole.LEARNER)
    world.run_until(lambda: founder.node.program.is_ready)
    world.run(3_000)
    assert 1 == len(founder.messages("role or priority not set yet"))

    voter = join(world, 2)

    world.run_until(lambda: voter.role is RoleName.LEADER)
    assert ["id2"] == list(voter.members)


def test_the_leadership_goes_to_a_preferred_node_without_failing_a_write(world):
    config = attrs.evolve(world.quick, hand_back_after_us=1_000_000)
    founder = world.founded(raft=config, writes=WriteMode.FORWARD)
    preferred = join(world, 2, raft=config, writes=WriteMode.FORWARD, priority=2)
    client = world.client(founder)

    for count in range(1, 150):
        assert count == client.execute("INCR counter")
        world.run(10)

    assert preferred.role is RoleName.LEADER
    assert not any(
        "transferring leadership:" in log.event for log in founder.logs
    )  # which blames the disk
    (hand_back,) = founder.messages("transferring leadership to a member with a higher priority")
    assert "id2" == hand_back["to"]
