"""Members that are found elsewhere than the configuration has them."""

import attrs
import pytest

from leto.resp import OK


def restart(*machines, at):
    """All go down, and come back with other peer ports."""
    for machine in machines:
        machine.kill()
    for machine, port in zip(machines, at, strict=True):
        machine.settings = attrs.evolve(machine.settings, peer_bind=f":{port}")
        machine.start()


def places(machine):
    return {name: int(m.address.rpartition(":")[2]) for name, m in machine.members.items()}


def assert_all_serve(world, machines, ports):
    wanted = {machine.name: port for machine, port in zip(machines, ports, strict=True)}
    world.run_until(lambda: all(places(machine) == wanted for machine in machines))
    world.run(3_000)
    for machine in machines:
        others = [m.raft.node_id for m in machines if m is not machine]
        assert all(machine.consensus.links.is_up(other) for other in others)
    assert OK == world.client(world.leader()).execute("SET a b")


def test_a_leader_records_where_a_member_has_come_back(world):
    machines = world.cluster()

    restart(machines[2], at=[36379])
    world.run(2_000)

    assert 36379 == places(machines[1])["id3"]


def test_a_cluster_of_which_each_node_moves_serves_on(world):
    machines = world.cluster()

    for machine, port in zip(machines, (16379, 26379, 36379), strict=True):
        restart(machine, at=[port])
        world.run(3_000)

    assert_all_serve(world, machines, (16379, 26379, 36379))


def test_a_cluster_of_one_that_has_moved_says_where_it_is(world):
    founder, other = world.cluster(2)
    assert OK == world.client(founder).execute("LEAVE id2")
    other.kill()

    restart(founder, at=[16379])

    assert_all_serve(world, [founder], [16379])


@pytest.mark.parametrize("ports", [(15379, 35379, 25379), (25379, 35379, 15379)])
def test_members_that_have_changed_places_find_each_other(world, ports):
    machines = world.cluster()

    restart(*machines, at=ports)

    assert_all_serve(world, machines, ports)


@pytest.mark.parametrize("hub", [0, 1, 2])
def test_members_that_have_all_moved_find_each_other_by_what_join_names(world, hub):
    machines = world.cluster()
    for machine in machines:  # as the clients' addresses are, which stay
        hint = machines[hub].settings.listen_address.port
        machine.settings = attrs.evolve(machine.settings, join=f"127.0.0.1:{hint}")

    restart(*machines, at=(16379, 26379, 36379))

    assert_all_serve(world, machines, (16379, 26379, 36379))


@pytest.fixture
def pods(world):
    """Nodes that were told no host, on machines that are found by name."""
    everybody = "id1:1379,id2:2379,id3:3379"
    machines = [world.machine(number, secret="s", requirepass="p") for number in (1, 2, 3)]
    for number, machine in enumerate(machines, 1):
        machine.host = f"10.0.0.{number}"
        machine.settings = attrs.evolve(machine.settings, join=everybody)
        machine.start()
    world.run_until(lambda: all(len(machine.members) == 3 for machine in machines))
    return machines


def assert_found(world, pods):
    def are_recorded():
        hosts = {machine.name: machine.host for machine in pods}
        return all(
            hosts == {m.name: m.address.rpartition(":")[0] for m in machine.members.values()}
            for machine in pods
        )

    world.run_until(are_recorded)
    leader = world.leader()
    client = world.client(leader)
    assert OK == client.execute("AUTH p")
    assert OK == client.execute("SET a b")
    assert str(leader.consensus.identity.client_address).startswith(leader.host)
    world.run(15_000)
    assert not [
        m for pod in pods for m in pod.messages("member not reachable at its advertised address")
    ]


def test_members_whose_machines_get_other_addresses_one_by_one_are_found(world, pods):
    for number, machine in enumerate(pods, 1):
        machine.kill()
        machine.host = f"10.0.1.{number}"
        machine.settings = attrs.evolve(machine.settings, join=None)
        machine.start()
        world.run(5_000)

    assert_found(world, pods)


def test_a_member_that_can_find_nobody_is_found_by_what_join_names_elsewhere(world, pods):
    for number in (1, 2):
        pods[number].kill()
        pods[number].host = f"10.0.1.{number}"
    pods[0].kill()
    pods[1].settings = attrs.evolve(pods[1].settings, join=None)

    for machine in (pods[2], pods[0]):
        machine.start()
    world.leader((pods[0], pods[2]))
    world.run(1_000)
    pods[0].kill()
    pods[0].host = "10.0.1.3"  # before the one that comes back could find it
    pods[1].start()
    world.run(1_000)
    pods[0].start()

    assert_found(world, pods)


def test_a_leader_that_has_dialled_nobody_records_its_new_host(world, pods):
    behind, other, moved = sorted(pods, key=lambda machine: machine.raft.node_id)
    behind.kill()
    client = world.client(world.leader((other, moved)))
    assert [OK, OK] == [client.execute("AUTH p"), client.execute("SET a b")]
    other.kill()
    moved.kill()
    moved.host = "10.0.1.1"
    limits = attrs.evolve(moved.settings.limits, redial_max_us=60_000_000)
    moved.settings = attrs.evolve(moved.settings, join=None, limits=limits)

    moved.start()  # it has the longer log, and waits for the smaller id to dial first
    behind.start()
    world.run(15_000)

    assert behind.members[moved.name].address.startswith("10.0.1.1:")


def test_a_leader_records_its_new_host_after_its_predecessor_has_failed_to(world, pods):
    former, moved, other = sorted(pods, key=lambda machine: machine.raft.node_id)
    commands = f"RAFT PRIORITY {other.name} 0", f"RAFT TRANSFER {former.name}"
    world.client(world.leader()).send("AUTH p", *commands)
    world.run(1_000)
    moved_id = moved.raft.node_id
    moved.kill()
    moved.host = "10.0.1.1"
    moved.settings = attrs.evolve(moved.settings, join=None)
    moved.start()
    world.step_until(lambda: "10.0.1.1" in former.raft.configuration.member(moved_id).address)
    world.queue.clear()  # so only the former leader has the entry with the new address
    former.kill()
    assert moved is world.leader()

    former.start()  # it dials the new address, and only then loses that entry
    world.run(15_000)

    assert former.members[moved.name].address.startswith("10.0.1.1:")


@pytest.mark.extended
@pytest.mark.parametrize("hosts", [(11, 12, 13), (2, 3, 1)])
def test_members_whose_machines_all_get_other_addresses_find_each_other(world, pods, hosts):
    for machine, number in zip(pods, hosts, strict=True):
        machine.kill()
        machine.host = f"10.0.0.{number}"

    for machine in pods:
        machine.start()

    assert_found(world, pods)


def test_an_address_at_which_the_member_is_not_found_is_not_recorded(world):
    founder, other = world.cluster(2)
    other.kill()
    other.settings = attrs.evolve(other.settings, advertise="127.0.0.1:999")

    other.start()
    world.run(3_000)

    assert {"id1": 15379, "id2": 25379} == places(founder)
    (warning,) = founder.messages("member not reachable at its advertised address")
    assert ("id2", "connection refused") == (warning["peer"], warning["reason"])


def test_an_address_that_a_member_no_longer_reports_is_not_tried_again(world):
    founder, other = world.cluster(2)
    other.kill()
    other.settings = attrs.evolve(other.settings, advertise="127.0.0.1:999")
    other.start()
    world.run(3_000)

    # The member's address changes while its link stays up, as when it learns its new host.
    identity = other.consensus.identity
    identity.settings = attrs.evolve(identity.settings, advertise=None)
    world.run(31_000)

    assert 2 == len(founder.messages("member not reachable at its advertised address"))


def test_nodes_without_a_secret_stop_probing_a_join_address_that_asks_for_a_password(world):
    client = world.client(world.cluster()[0])
    assert OK == client.execute("CONFIG SET requirepass p")
    assert OK == client.execute("AUTH p")
    for machine in world.machines[1:]:
        machine.kill()
        machine.start()
    world.run(15_000)
    errors_before = client.execute("INFO errorstats")

    world.run(25_000)

    assert b"NOAUTH" in errors_before
    assert errors_before == client.execute("INFO errorstats")
