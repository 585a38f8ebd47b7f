"""The replacement of a node that has damaged or lost data."""

import copy

import attrs
import pytest

from leto.raft.configuration import MemberRole
from leto.resp import OK, ErrorReply
from leto.server.log.errors import LOADING_AWAITS_REPAIR
from leto.server.world import DiskJob
from leto.wal import SegmentReader, segment_name
from leto.wal.frames import encode_frame
from leto.wal.records import FORMAT, NOWHERE
from tests.support.damage import (
    find_faults,
    flip_bit_in,
    info_fields,
    kept_files,
    restart_with_flipped_bit,
    wait_until_repaired,
)


def condition_names(machine):
    return [condition.name for condition in find_faults(machine.node.status)]


def assert_is_voter_with_all_data(machine, machines):
    world = machine.world
    leader = world.leader(machines)
    assert leader.members[machine.name].node_id == machine.raft.node_id
    assert world.client(machine).execute("MGET first last") == (b"one-value", b"another-value")
    assert kept_files(machine) == []


@pytest.mark.parametrize("marker", [b"one-value", b"another-value"])
@pytest.mark.parametrize("victim_index", [0, 2])
def test_a_node_with_a_damaged_log_rejoins_under_a_new_id(machines, marker, victim_index):
    victim = machines[victim_index]
    old_id = victim.raft.node_id

    restart_with_flipped_bit(victim, marker)
    wait_until_repaired(victim)

    assert victim.raft.node_id != old_id
    assert_is_voter_with_all_data(victim, machines)


def test_the_repair_stays_visible_after_a_restart(world, machines):
    victim = machines[2]
    restart_with_flipped_bit(victim, b"one-value")
    wait_until_repaired(victim)

    victim.kill()
    victim.start()
    world.run(500)

    fields = info_fields(victim, "persistence")
    assert (fields["repair_state"], fields["repairs"]) == ("none", "1")
    assert "the checksum of a frame does not match" in fields["last_repair_reason"]
    assert "repaired" in condition_names(victim)


def test_a_record_that_a_crash_has_cut_short_is_deleted(world, machines):
    victim = machines[2]
    victim.kill()
    victim.files["repair.partial"] = bytearray(b'{"count": 1, ')

    victim.start()
    world.run(500)

    assert "repair.partial" not in victim.files
    assert_is_voter_with_all_data(victim, machines)


def test_a_node_with_a_damaged_snapshot_rejoins(world, machines):
    victim = machines[2]
    assert world.client(victim).execute("SNAPSHOT") == OK

    restart_with_flipped_bit(victim, b"one-value", "snapshot-")
    wait_until_repaired(victim)

    assert_is_voter_with_all_data(victim, machines)


def test_a_node_that_starts_from_an_old_copy_of_its_disk_rejoins(world, machines):
    leader, _, victim = machines
    old_id, old_files = victim.raft.node_id, copy.deepcopy(victim.files)
    assert world.client(leader).execute("SET newer value") == OK
    victim.kill()

    victim.files = old_files
    victim.start()
    wait_until_repaired(victim)

    assert victim.raft.node_id != old_id
    assert world.client(victim).execute("GET newer") == b"value"
    assert "has lost log entries" in info_fields(victim, "persistence")["last_repair_reason"]


def test_a_follower_that_has_lost_entries_is_reported_until_it_is_repaired(world, machines):
    leader, _, victim = machines
    old_files = copy.deepcopy(victim.files)
    assert world.client(leader).execute("SET newer value") == OK
    victim.kill()
    victim.files = old_files

    victim.start()

    world.step_until(lambda: "member_lost_data" in condition_names(leader))
    wait_until_repaired(victim)
    assert "member_lost_data" not in condition_names(leader)


def test_a_torn_tail_is_no_reason_for_a_replacement(world, machines):
    victim = machines[2]
    old_id, end = victim.raft.node_id, victim.node_at_work.storage.log.end
    victim.kill()

    victim.files[segment_name(end.segment)][end.offset : end.offset + 9] = b"\x1eLeW torn"
    victim.start()
    world.run(1_000)

    assert victim.raft.node_id == old_id
    assert victim.node.status.repair_state.count == 0


@pytest.mark.extended
def test_a_crash_after_any_disk_operation_does_not_stop_the_replacement(world, machines):
    victim = machines[2]
    for step_count in range(1, 100):
        victim.kill()
        flip_bit_in(victim, b"one-value", "wal-")
        victim.start_with_held_disk()
        steps_left = step_count
        while steps_left and victim.node.status.member is None:
            world.run_until(lambda: victim.jobs)
            job = victim.jobs[0]
            changes = [step for step in job.steps if type(step).__name__ != "ReadAt"]
            if len(changes) >= steps_left:
                victim.jobs[0] = DiskJob(job.job, tuple(changes[:steps_left]))
                victim.server = None  # it crashes before it learns the result
                victim.do_one_job()
                break
            steps_left -= len(changes)
            victim.do_one_job()
        has_crashed_in_repair = victim.server is None
        victim.kill()
        victim.holds_disk = False
        victim.start()
        wait_until_repaired(victim)

        assert_is_voter_with_all_data(victim, machines)
        assert victim.node.status.repair_state.count == step_count
        world.run(1_100)
        if not has_crashed_in_repair:
            return
    raise AssertionError("the replacement never ends")


def test_a_log_with_the_new_id_is_never_emptied(world, machines):
    victim = machines[2]
    restart_with_flipped_bit(victim, b"one-value")
    wait_until_repaired(victim)
    last_log = victim.raft.last_log
    for machine in machines:
        machine.kill()

    victim.files["replacing"] = victim.files.pop("last-repair")
    victim.start()

    assert victim.raft.last_log == last_log
    assert "replacing" not in victim.files


def test_the_damaged_files_are_kept_until_the_node_is_a_voter(world, machines):
    leader, _, victim = machines
    victim.kill()
    name = flip_bit_in(victim, b"one-value", "wal-")
    damaged_content = bytes(victim.files[name])

    victim.start()
    world.step_until(lambda: victim.node.status.member is not None)
    victim.loses_all = True
    world.run(2_000)

    assert victim.files[f"damaged-{name}"] == damaged_content
    assert victim.name not in leader.members
    assert "repairing" in condition_names(victim)


def test_a_node_that_is_damaged_again_before_its_promotion_exits(world, machines):
    victim = machines[2]
    restart_with_flipped_bit(victim, b"one-value")
    world.step_until(lambda: victim.node.status.raft and victim.raft.durable_index > 0)
    victim.ask_to_stop()
    world.run_until(lambda: victim.has_ended)
    assert kept_files(victim)

    restart_with_flipped_bit(victim, b"one-value")

    assert victim.exit_code == 4
    assert "damaged again" in victim.stop.message


def test_the_replacement_survives_a_change_of_leader(world, new_cluster):
    machines = new_cluster(5)
    leader, victim = machines[0], machines[4]
    old_id = victim.raft.node_id
    victim.kill()
    flip_bit_in(victim, b"one-value", "wal-")
    victim.holds_disk = True
    victim.start()
    victim.holds_disk = False
    victim._do(victim.jobs.pop())
    world.step_until(lambda: machines[1].raft.configuration.member(old_id) is None)

    leader.kill()
    wait_until_repaired(victim)

    assert_is_voter_with_all_data(victim, machines[1:])


def test_two_of_five_nodes_are_replaced(new_cluster):
    machines = new_cluster(5)
    for victim in machines[3:]:
        victim.kill()
        flip_bit_in(victim, b"one-value", "wal-")

    for victim in machines[3:]:
        victim.start()
    for victim in machines[3:]:
        wait_until_repaired(victim)

    for victim in machines[3:]:
        assert_is_voter_with_all_data(victim, machines)


def test_a_damaged_node_waits_while_another_is_down(world, machines):
    leader, down, victim = machines
    configuration = leader.raft.configuration
    down.kill()

    restart_with_flipped_bit(victim, b"one-value")
    world.run(6_000)

    assert leader.raft.configuration == configuration
    assert kept_files(victim) == []
    assert condition_names(victim)[0] == "repair_waits"
    down.start()
    wait_until_repaired(victim)
    assert_is_voter_with_all_data(victim, machines)


def test_a_node_that_waits_for_its_replacement_says_so_before_authentication(world, new_cluster):
    _, down, victim = new_cluster()
    down.kill()
    victim.settings = attrs.evolve(victim.settings, requirepass="password")

    restart_with_flipped_bit(victim, b"one-value")
    world.run(1_000)

    assert world.client(victim).execute("AUTH password") == LOADING_AWAITS_REPAIR


def test_nothing_is_bootstrapped_if_all_nodes_are_damaged(world, machines):
    for machine in machines:
        machine.kill()
        flip_bit_in(machine, b"one-value", "wal-")
    files_before = [copy.deepcopy(machine.files) for machine in machines]

    for machine in machines:
        machine.start()
    world.run(20_000)

    for machine, files in zip(machines, files_before, strict=True):
        assert machine.node.status.member is None
        assert machine.files == {**files, "replacing": machine.files["replacing"]}


def test_a_damaged_copy_does_not_replace_the_running_original(world, machines):
    leader, _, original = machines
    clone = world.machine(4, repairs=True)
    clone.settings = attrs.evolve(clone.settings, name=original.name, join=original.settings.join)
    clone.files = copy.deepcopy(original.files)

    restart_with_flipped_bit(clone, b"one-value")
    world.run(3_000)

    assert leader.members[original.name].node_id == original.raft.node_id
    assert "must be using a copy" in clone.node.status.repair_state.wait_reason


def test_a_removed_node_does_not_come_back(world, machines):
    leader, _, victim = machines
    victim.kill()
    assert world.client(leader).execute(f"LEAVE {victim.name}") == OK

    restart_with_flipped_bit(victim, b"one-value")
    world.run_until(lambda: victim.has_ended)

    assert victim.exit_code == 5
    assert leader.raft.configuration.named(victim.name) is None


def test_a_learner_keeps_its_role_and_priority(world, machines):
    leader, _, victim = machines
    operator = world.client(leader)
    assert operator.execute(f"RAFT ROLE {victim.name} LEARNER") == OK
    assert operator.execute(f"RAFT PRIORITY {victim.name} 7") == OK

    restart_with_flipped_bit(victim, b"one-value")
    wait_until_repaired(victim)

    member = leader.raft.configuration.member(victim.raft.node_id)
    assert (member.role, member.priority) == (MemberRole.LEARNER, 7)


@pytest.mark.parametrize("settings", [{"repairs": False}, {"join": None}])
def test_a_node_that_may_not_repair_itself_exits_and_changes_nothing(machines, settings):
    victim = machines[2]
    victim.settings = attrs.evolve(victim.settings, **settings)
    names = sorted(victim.files)

    restart_with_flipped_bit(victim, b"one-value")

    assert victim.exit_code == 4
    assert sorted(victim.files) == names


def test_a_node_whose_id_cannot_be_read_exits(machines):
    victim = machines[2]

    restart_with_flipped_bit(victim, victim.name.encode())

    assert victim.exit_code == 4
    assert "its node id cannot be read" in victim.stop.message


def test_data_of_a_newer_release_is_never_replaced(machines):
    victim = machines[2]
    victim.kill()
    head = SegmentReader(1).feed(bytes(victim.files[segment_name(1)]))[0].record
    newer_head = attrs.evolve(head, format=FORMAT + 1)

    victim.files[segment_name(2)] = bytearray(encode_frame(2, 1 << 40, NOWHERE, newer_head))
    victim.start()

    assert victim.exit_code == 4
    assert "replacing" not in victim.files


def test_a_joining_member_is_replaced_although_another_one_is_not_catching_up(world):
    leader, *others = world.cluster()
    for machine in others:
        assert OK == world.client(leader).execute(f"RAFT ROLE {machine.name} LEARNER")
        machine.kill()
        world.client(leader).send(f"RAFT ROLE {machine.name} VOTER")
        world.run(5_000)
    lost = [member for member in leader.raft.configuration.members if member.name != leader.name]
    assert [MemberRole.JOINING] * 2 == [member.role for member in lost]

    assert OK == world.client(leader).execute(f"RAFT REPLACE {lost[0].node_id:x} 1")


@pytest.mark.parametrize("ids", ["1 1", "0 1", "1 x", "1 10000000000000000"])
def test_replace_needs_two_different_ids(world, ids):
    reply = world.client(world.founded()).execute(f"RAFT REPLACE {ids}")

    assert reply == ErrorReply("ERR give two different node ids, as INFO raft shows them")
