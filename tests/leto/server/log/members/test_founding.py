"""The founder of a cluster, which accepts no write until a second node votes."""

import attrs
import pytest

from leto.levels import OLDEST_SERVED_LEVEL
from leto.raft.configuration import MemberRole
from leto.resp import OK
from leto.server.log.members.founding import FOUNDER_FILE
from leto.server.settings import WriteMode
from tests.support.damage import find_faults

EVERYBODY = "127.0.0.1:1379,127.0.0.1:2379,127.0.0.1:3379"


def restart(machine, **settings):
    machine.kill()
    machine.settings = attrs.evolve(machine.settings, **settings)
    machine.start()
    machine.world.run(1_000)


def voter_count(machine):
    return len(machine.raft.committed_configuration.voters)


def conditions(machine):
    return {found.name: found for found in find_faults(machine.node.status)}


@pytest.fixture
def machines(world):
    """A founder, and two nodes that have died just after electing it."""
    machines = [world.machine(number) for number in (1, 2, 3)]
    for machine in machines:
        machine.settings = attrs.evolve(machine.settings, join=EVERYBODY)
        machine.start()
    world.step_until(lambda: any(FOUNDER_FILE in machine.files for machine in machines))
    machines.sort(key=lambda machine: FOUNDER_FILE not in machine.files)
    for machine in machines[1:]:
        machine.kill()
    world.run(1_000)
    return machines


@pytest.fixture
def founder(machines):
    return machines[0]


@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_founder_serves_reads_but_no_writes(world, founder, is_restarted):
    if is_restarted:
        restart(founder)
    client = world.client(founder)

    reply = client.execute("SET a 1")

    assert reply.message.startswith("CLUSTERDOWN no second node has the data")
    assert client.execute("GET a") is None


def test_a_founder_that_waits_to_log_its_password_names_the_wait(world, founder):
    # With forwarding, the node queues its password before it leads.
    restart(founder, requirepass="word", writes=WriteMode.FORWARD)
    client = world.client(founder)
    client.execute("AUTH word")

    assert client.execute("SET a 1").message.startswith("CLUSTERDOWN no second node has the data")


def test_a_long_wait_does_not_pile_up_requests_for_the_password(world, machines, founder):
    restart(founder, requirepass="word", secret="a secret")
    world.run(30_000)

    restart(machines[1], requirepass="word", secret="a secret")
    world.run_until(lambda: not founder.node.status.access_control.are_users_unchanged)
    world.run(100)

    assert founder.node.status.applier.commands_applied < 5


def test_a_write_is_acknowledged_as_soon_as_a_second_node_votes(world, machines, founder):
    client = world.client(founder)
    client.send("SET a 1")
    world.run(500)
    assert [] == client.received()

    machines[1].start()
    world.step_until(lambda: founder.node.status.machine.key_count)
    assert 2 == voter_count(founder)
    world.run(100)

    assert [OK] == client.received()
    assert FOUNDER_FILE not in founder.files


def test_the_wait_is_a_problem_that_leaves_the_node_ready(world, machines, founder):
    (condition,) = conditions(founder).values()
    assert ("no_second_voter", "problem") == (condition.name, condition.severity.value)
    assert "start the other nodes in its -join" in condition.text

    machines[1].start()
    world.run_until(lambda: voter_count(founder) == 2)
    world.run(100)

    assert "no_second_voter" not in conditions(founder)


def test_the_condition_names_a_node_that_is_still_joining(world, machines, founder):
    machines[1].start()
    world.step_until(lambda: len(founder.raft.configuration.members) == 2)

    assert f"sending the data to {machines[1].name}" in conditions(founder)["no_second_voter"].text


def test_the_error_advises_to_wait_for_a_node_that_is_still_joining(world, machines, founder):
    machines[1].start()
    world.step_until(lambda: len(founder.raft.configuration.members) == 2)
    machines[1].kill()

    reply = world.client(founder).execute("SET a 1")

    assert f"it is sending the data to {machines[1].name}. Wait for that" in reply.message


def test_a_learner_is_no_second_voter(world, machines, founder):
    machines[1].settings = attrs.evolve(machines[1].settings, role=MemberRole.LEARNER)
    machines[1].start()
    world.run_until(lambda: len(founder.raft.committed_configuration.members) == 2)

    assert world.client(founder).execute("SET a 1").message.startswith("CLUSTERDOWN no second")


@pytest.mark.parametrize("priority", [None, 0])
def test_a_founder_does_not_wait_if_all_other_nodes_are_learners(
    world, machines, founder, priority
):
    for machine in machines[1:]:
        restart(machine, role=MemberRole.LEARNER, priority=priority)
    world.run_until(lambda: len(founder.raft.committed_configuration.members) == 3)

    assert OK == world.client(founder).execute("SET a 1")
    assert 1 == voter_count(founder)


def test_a_restart_with_only_its_own_address_ends_the_wait_for_good(world, founder):
    restart(founder, join=f"127.0.0.1{founder.settings.listen}")
    assert OK == world.client(founder).execute("SET a 1")

    restart(founder, join=EVERYBODY)

    assert OK == world.client(founder).execute("SET a 2")


def test_a_cluster_that_has_shrunk_to_its_founder_does_not_wait(world, machines, founder):
    machines[1].start()
    world.run_until(lambda: voter_count(founder) == 2)
    world.run(500)
    assert OK == world.client(founder).execute(f"LEAVE {machines[1].name}")

    restart(founder)

    assert OK == world.client(founder).execute("SET a 1")


def test_a_founder_raises_the_command_level_before_it_corrects_the_time(world, founder):
    founder.clock_ahead_ms = 3_600_000
    world.step_until(lambda: founder.node.status.machine.correction_ms > 0)

    # Snapshots of the first command level have no place for a correction.
    assert founder.node.status.machine.command_level >= OLDEST_SERVED_LEVEL
