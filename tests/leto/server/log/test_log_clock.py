"""The leader's time, and the entries by which it passes everywhere."""

import pytest

from leto.raft.entries import Command
from leto.resp import OK
from leto.server import WriteMode
from leto.server.log.entries import HEADER
from leto.server.log.log_clock import StampClock

SECOND_US = 1_000_000
CORRECTED = "cluster time differed from the nodes' clocks and was corrected"
CLOCK_IS_OFF = "a node's clock is off: does it run NTP?"


def time_entries(machine):
    return sum(
        isinstance(entry.payload, Command) and len(entry.payload.data) == HEADER.size
        for entry in machine.applied
    )


def test_an_idle_node_writes_nothing(world):
    machine = world.founded()
    last = machine.raft.last_log

    world.run(5_000)

    assert last == machine.raft.last_log


def test_a_key_that_falls_due_costs_one_entry(world):
    machine = world.founded()
    assert OK == world.client(machine).execute("SET a 1 PX 100")

    world.run(99)
    assert 0 == time_entries(machine)
    world.run(2)

    assert 1 == time_entries(machine)
    assert 0 == machine.node.status.machine.key_count
    world.run(2_000)
    assert 1 == time_entries(machine)


def test_time_entries_are_at_most_twenty_a_second(world):
    machine = world.founded()
    world.client(machine).send(*[f"SET k{n} v PX {100 + n}" for n in range(1_000)])

    world.run(1_200)

    assert 15 <= time_entries(machine) <= 24
    assert 0 == machine.node.status.machine.key_count


def test_no_time_entry_follows_one_that_is_not_applied_yet(world):
    machine = world.founded()
    world.client(machine).send(*[f"SET k{n} v PX {100 + 10 * n}" for n in range(10)])
    world.settle()
    last = machine.raft.last_log
    machine.holds_disk = True

    world.run(150)

    assert last.index + 1 == machine.raft.last_log.index


def test_a_read_of_a_key_that_is_due_waits_until_time_has_passed_far_enough(world):
    machine = world.founded()
    client, other = world.client(machine), world.client(machine)
    assert OK == client.execute("SET a 1 PX 100")
    world.run(50)
    machine.holds_disk = True
    other.send("SET b 1")  # time passes with it, but not as far
    world.run(60)

    client.send("GET a")
    machine.release_disk()

    assert [OK] == other.received()
    assert [None] == client.received()


def test_a_leader_whose_wall_clock_is_behind_goes_on_from_the_last_stamp(world):
    machines = world.cluster()
    world.unix_ms += 3_600_000
    machines[0].kill()
    leader = world.leader(machines[1:])
    assert OK == world.client(leader).execute("SET a 1 PX 100")
    world.unix_ms -= 3_600_000
    machines[0].start()
    world.run(50)
    leader.kill()

    next_leader = world.leader()
    world.run(300)

    assert world.client(next_leader).execute("GET a") is None


def test_time_to_live_goes_down_on_every_node_of_an_idle_cluster(world):
    machines = world.cluster()
    assert OK == world.client(machines[0]).execute("SET a 1 PX 10000")
    world.run(3_000)

    left = [world.client(machine).execute("PTTL a") for machine in machines]

    assert all(isinstance(ms, int) and 6_900 <= ms <= 7_050 for ms in left)


def test_a_reader_after_a_restart_is_told_how_long_a_key_has_still_to_live(world):
    machines = world.cluster()
    assert OK == world.client(machines[0]).execute("SET a 1 PX 10000")
    machines[1].kill()
    world.run(6_000)

    machines[1].start()
    world.run(1_000)

    left_ms = world.client(machines[1]).execute("PTTL a")
    assert isinstance(left_ms, int)
    assert 2_000 < left_ms < 3_100
    assert OK == world.client(machines[0]).execute("SET b 1")
    world.run(1_000)
    left_ms = world.client(machines[1]).execute("PTTL a")
    assert isinstance(left_ms, int)
    assert 1_000 < left_ms < 2_100


def test_a_wall_clock_that_was_set_back_makes_no_time_run_back(world):
    machines = world.cluster()
    assert OK == world.client(machines[0]).execute("SET a 1 PX 100000")
    machines[1].kill()
    machines[1].start()

    world.unix_ms -= 1_000_000

    left_ms = world.client(machines[1]).execute("PTTL a")
    assert isinstance(left_ms, int)
    assert 0 < left_ms <= 100_000


HOUR_MS = 3_600_000


def set_at(world, client, key, in_ms):
    """Have a key expire at a certain time, as whoever has the right time would ask for it."""
    assert OK == client.execute(f"SET {key} 1 PXAT {world.unix_ms + in_ms}")


def test_unix_time_means_the_worlds_whatever_clock_led_first(world):
    machines = [world.machine(number, join=1 if number > 1 else None) for number in (1, 2, 3)]
    machines[0].clock_ahead_ms = 2 * HOUR_MS
    for machine in machines:
        machine.start()
        world.run(1_000)
    world.run_until(lambda: len(machines[0].members) == 3)
    world.run(100)
    client = world.client(machines[0])

    set_at(world, client, "a", HOUR_MS)
    set_at(world, client, "b", 3_000)

    assert (b"1", b"1") == client.execute("MGET a b")
    world.run(3_100)
    assert (b"1", None) == client.execute("MGET a b")
    assert abs(client.execute("PEXPIRETIME a") - world.unix_ms - HOUR_MS + 3_100) < 600
    assert abs(int(client.execute("TIME")[0]) - world.unix_ms // 1000) <= 1
    assert ["-7200.0 s"] == [m["corrected_by"] for m in machines[0].messages(CORRECTED)]
    assert {"id1"} == {message["node"] for message in machines[0].messages(CLOCK_IS_OFF)}
    for machine in machines:  # the log itself says what time it is
        machine.kill()
    for machine in machines[1:]:
        machine.start()
    client = world.client(world.leader(machines[1:]))
    assert b"1" == client.execute("GET a")


@pytest.mark.parametrize("ahead_ms", [2 * HOUR_MS, -2 * HOUR_MS])
def test_a_clock_that_jumps_on_one_node_of_three_harms_nobody(world, ahead_ms):
    machines = world.cluster()
    client = world.client(machines[0])
    session = client.execute("SESSION REGISTER")
    client.send("SET a 1 PX 8000", "SET b 1 PX 60000")

    machines[0].clock_ahead_ms = ahead_ms
    world.run(3_000)
    assert (b"1", b"1") == world.client(machines[0]).execute("MGET a b")
    machines[0].kill()  # the next leader goes on from its time
    machines[0].start()
    client = world.client(world.leader(machines[1:]))
    assert b"1" == client.execute("GET a")
    world.run(5_000)

    assert (None, b"1") == client.execute("MGET a b")
    assert 1 == client.execute(f"SESSION PERFORM {session} 1 1 INCR n")
    assert not [m for machine in machines for m in machine.messages(CORRECTED)]


def test_a_node_alone_follows_its_clock_as_redis_does(world):
    machine = world.founded()
    client = world.client(machine)
    set_at(world, client, "a", HOUR_MS)
    assert OK == client.execute("SET b 1 EX 100000")

    machine.clock_ahead_ms = 2 * HOUR_MS  # its virtual machine was paused
    world.run(1_100)
    assert (None, b"1") == client.execute("MGET a b")
    machine.clock_ahead_ms = 0
    world.run(100)

    set_at(world, client, "c", 1_000)
    assert (None, b"1", b"1") == client.execute("MGET a b c")  # what is gone stays away
    world.run(1_001)
    assert client.execute("GET c") is None
    machine.kill()
    machine.start()
    set_at(world, world.client(world.leader()), "c", 1_000)


def test_a_clock_that_is_a_little_off_is_caught_up_with_slowly(world):
    machine = world.founded()
    last = machine.raft.last_log
    machine.clock_ahead_ms = 400

    world.run(10_000)

    assert OK == world.client(machine).execute("SET a 1")
    assert last.index + 1 == machine.raft.last_log.index


@pytest.mark.parametrize("wrong_ms", [0, 30_000, -30_000])
def test_a_lock_lasts_though_leaders_change_and_the_logs_time_is_a_little_behind(wrong_ms, world):
    _, follower, third = world.cluster(writes=WriteMode.FORWARD)
    third.clock_ahead_ms = wrong_ms
    world.unix_ms += 400  # which a leader makes up for slowly
    client = world.client(follower)
    assert OK == client.execute("SET lock me PX 1000")

    for name in ("id2", "id1", "id2"):
        assert OK == client.execute(f"RAFT TRANSFER {name}")
        world.run(300)
    world.run(90)
    assert b"me" == client.execute("GET lock")
    world.run(20)

    assert client.execute("GET lock") is None


def test_stamps_never_go_back():
    clock = StampClock(1_000_000_000, now=0)
    stamps = []
    for now in range(0, 2 * SECOND_US, 777):
        clock.slew(0, now)
        stamps.append(clock.stamp_ms(now))

    assert sorted(stamps) == stamps
    assert 1_001_998 == stamps[-1]


def test_a_leader_that_has_just_started_knows_the_logs_correction_before_it_takes_a_write(world):
    machines = world.cluster()
    world.unix_ms += 3_600_000  # every clock is set
    world.run(4_000)
    for machine in machines:
        machine.kill()
    for machine in machines:
        machine.start()

    client = world.client(world.leader())
    assert OK == client.execute("SET a 1 PX 100")
    world.run(300)

    assert client.execute("GET a") is None


def test_a_session_outlives_a_restart_right_after_a_snapshot(world):
    world.now_us += 10 * 3_600_000_000  # since the computer was started
    machine = world.founded()
    client = world.client(machine)
    session = client.execute("SESSION REGISTER")
    client.execute("SNAPSHOT")
    machine.kill()

    machine.start()
    world.run_until(lambda: machine.raft.is_ready)

    assert 1 == world.client(machine).execute(f"SESSION PERFORM {session} 1 1 INCR a")


def test_ttl_in_a_pipeline_and_time_follow_a_clock_that_was_put_back(world):
    machine = world.machine()
    machine.clock_ahead_ms = HOUR_MS
    machine.start()
    client = world.client(world.leader())
    client.execute("SET a 1")
    client.execute("TIME")
    machine.clock_ahead_ms = 0
    world.run(1_000)

    client.send("SET lease x EX 600", "TTL lease", "INCR a", "TIME")
    world.run(10)

    _, ttl, _, (seconds, _) = client.received()
    assert 600 == ttl
    assert abs(int(seconds) - world.unix_ms // 1000) <= 1
