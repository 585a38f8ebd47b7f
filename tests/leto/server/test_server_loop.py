"""A node at work: what only the whole of it shows."""

from leto.raft.actions import RoleName
from leto.raft.entries import Entry
from leto.resp import OK
from leto.server import Limits
from leto.server.log import errors
from leto.server.world import DiskSpaceMeasured


def test_every_applied_entry_is_shown_to_the_observer_once_and_in_order(world):
    machines = world.cluster()
    client = world.client(machines[0])
    for n in range(5):
        assert OK == client.execute(f"SET a {n}")
    world.run(200)

    for machine in machines:
        assert all(isinstance(entry, Entry) for entry in machine.applied)
        indexes = [entry.id.index for entry in machine.applied]
        assert list(range(1, machine.raft.last_applied + 1)) == indexes


def test_roles_are_told_to_the_operator(world):
    machines = world.cluster()
    machines[0].kill()
    leader = world.leader(machines[1:])
    world.run(500)

    assert leader.messages("leading")
    (other,) = [m for m in machines[1:] if m is not leader]
    assert leader.name == other.messages("following")[-1]["leader"]


def test_a_leader_with_a_full_disk_logs_its_successor(world):
    machines = world.cluster()
    first = machines[0]

    first.tell(DiskSpaceMeasured(0))
    world.run_until(lambda: first.role is not RoleName.LEADER)

    (said,) = first.messages("transferring leadership: this node's disk is still full")
    assert world.leader(machines[1:]).name == said["to"]


def test_a_leader_that_is_still_loading_logs_its_successor(world):
    leader, loader, ready = world.cluster(limits=Limits(snapshot_piece_bytes=100))
    assert OK == world.client(leader).execute("SET large " + "x" * 100_000)
    ready.cut_off()
    assert OK == world.client(leader).execute("SET a b")
    world.run(100)
    assert OK == world.client(loader).execute("SNAPSHOT")
    leader.kill()
    loader.kill()
    ready.unreachable = False
    loader.start_with_held_disk()
    while not loader.is_loading_snapshot():
        loader.do_one_job()

    for _ in range(500):  # half as many as its snapshot has pieces
        loader.finish_disk_job()
        world.run(4)

    (said,) = loader.messages("transferring leadership: this node is still loading its data")
    assert ready.name == said["to"]
    assert loader.is_loading_snapshot()
    assert b"b" == world.client(ready).execute("GET a")


def test_a_leader_whose_disk_hangs_logs_why_it_steps_down(world):
    first, *others = world.cluster()
    first.holds_disk = True

    world.client(first).send("INCR a")
    world.run_until(lambda: any(each.role is RoleName.LEADER for each in others))

    assert [{}] == first.messages("stepping down: this node's disk hangs")


def test_a_transfer_that_was_asked_for_is_not_blamed_on_the_disk(world):
    machines = world.cluster()
    first = machines[0]

    assert OK == world.client(first).execute("RAFT TRANSFER")

    assert [] == first.messages("transferring leadership: this node's disk is still full")


def test_recovery_is_loud(world):
    machines = world.cluster()
    machines[0].kill()
    machines[1].kill()
    world.run(5_000)

    world.client(machines[2]).send("RAFT RECOVER LOST id1 id2")
    world.run(1_000)

    (warning,) = machines[2].messages("RECOVERY: members were declared permanently lost")
    assert "id1,id2" == warning["lost"]
    assert {"id3"} == machines[2].members.keys()
    assert [{"members": "id3"}] == machines[2].messages("RECOVERY: the configuration was forced")
    assert [{"lost": "id1,id2"}] == machines[2].messages(
        "RECOVERY: the cluster continues with the surviving members"
    )


def test_a_recovery_that_is_refused_is_told_of(world):
    machines = world.cluster()

    world.client(machines[2]).execute("RAFT RECOVER LOST id1 id2")

    (told,) = machines[2].messages("RECOVERY: refused")
    assert "a majority of the voters still seems to be running" == told["reason"]


def test_while_the_disk_hangs_nothing_piles_up(world):
    machine = world.founded(limits=Limits(batch_commands_max=1))
    client = world.client(machine)
    client.execute("GET a")  # with which the log reaches its level
    machine.holds_disk = True
    for _ in range(2):
        client.send("INCR a")
    world.run(2_000)
    last_index = machine.raft.last_log.index

    for _ in range(2):
        client.send("INCR a")  # one waits, and is a full batch

    assert machine.raft.role is RoleName.LEADER
    assert last_index == machine.raft.last_log.index
    machine.release_disk()
    assert [1, 2, 3, errors.TOO_MUCH_UNCOMMITTED] == client.received()
