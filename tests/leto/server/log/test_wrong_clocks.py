"""The cluster's time after a pause or an outage, when readings are old or clocks are wrong."""

import pytest

from leto.resp import OK
from leto.server import WriteMode
from leto.server.world import BytesReceived

DAY_MS = 86_400_000
OUTAGE_MS = 600_000


def warnings(world, start):
    return [
        dict(log.fields)
        for each in world.machines
        for log in each.logs
        if log.event.startswith(start)
    ]


def error_ms(world, machine):
    return machine.log.log_clock.unix_time_ms() - world.unix_ms


def pause(machine):
    """Stop a process as SIGSTOP does. Return the function that lets it read what has arrived."""
    waiting = []
    machine.is_frozen, machine.tell = True, waiting.append

    def resume():
        machine.is_frozen = False
        del machine.tell
        machine.handle(*[event for event in waiting if isinstance(event, BytesReceived)])
        for event in waiting:
            if not isinstance(event, BytesReceived):
                machine.tell(event)

    return resume


def stop_for(world, machines, outage_ms):
    assert OK == world.client(machines[0]).execute("SET old 1 EX 50000")
    for machine in machines:
        machine.kill()
    world.run(outage_ms)


@pytest.mark.parametrize("is_replaced", [True, False])
def test_pings_that_have_waited_through_a_pause_do_not_move_the_time(world, is_replaced):
    leader, follower, _ = world.cluster(writes=WriteMode.FORWARD)
    for name in () if is_replaced else ("id2", "id3"):
        assert OK == world.client(leader).execute(f"RAFT PRIORITY {name} 0")
    resume = pause(leader)
    world.run(25_000)

    resume()
    assert OK == world.client(follower).execute("SET lock me NX EX 12")
    world.run(4_000)

    assert [] == warnings(world, "cluster time")
    assert 8 == world.client(follower).execute("TTL lock")


def test_the_time_follows_a_majority_whose_clocks_were_really_set_back(world):
    leader, *followers = world.cluster()

    for follower in followers:
        follower.clock_ahead_ms = -60_000
    world.run(1_200)

    assert -60_000 == pytest.approx(error_ms(world, leader), abs=10)


def test_a_new_leader_that_has_only_an_old_ping_corrects_its_time_before_it_writes(world):
    first, second, third = world.cluster(writes=WriteMode.FORWARD)
    assert OK == world.client(first).execute("SET a 1")
    resume = pause(third)
    assert OK == world.client(first).execute("RAFT TRANSFER id2")
    world.run(10)
    first.kill()
    second.kill()
    world.run(4_000)

    resume()
    world.run(10)
    first.start()
    assert third is world.leader()
    assert OK == world.client(first).execute("SET lock me EX 10")
    world.run(3_000)

    assert 7 == world.client(first).execute("TTL lock")


@pytest.mark.parametrize("wrong_index", [0, 1])
@pytest.mark.parametrize("ahead_ms", [-DAY_MS, DAY_MS // 2, 365 * DAY_MS])
def test_a_lock_holds_if_a_bare_majority_restarts_with_one_wrong_clock(
    world, wrong_index, ahead_ms
):
    *early, late = machines = world.cluster(writes=WriteMode.FORWARD)
    stop_for(world, machines, OUTAGE_MS)
    early[wrong_index].clock_ahead_ms = ahead_ms
    for machine in early:
        machine.start()
    client = world.client(world.leader(early))
    assert OK == client.execute("SET lock alice NX EX 300")

    late.start()
    world.run(4_000)

    assert 296 == client.execute("TTL lock")
    assert (ahead_ms < 0) == bool(warnings(world, "cluster time follows a minority"))


@pytest.mark.parametrize("ahead_ms", [-DAY_MS, -60_000, DAY_MS // 2])
def test_one_wrong_clock_changes_nothing_if_all_voters_restart(world, ahead_ms):
    machines = world.cluster()
    stop_for(world, machines, OUTAGE_MS)
    machines[0].clock_ahead_ms = ahead_ms

    for machine in machines:
        machine.start()

    assert 0 == pytest.approx(error_ms(world, world.leader()), abs=10)
    assert [] == warnings(world, "cluster time")


@pytest.mark.parametrize("errors_ms", [(-DAY_MS, 365 * DAY_MS), (365 * DAY_MS, -DAY_MS)])
def test_a_clock_that_is_behind_does_not_let_one_that_is_a_year_ahead_expire_keys(world, errors_ms):
    *early, _ = machines = world.cluster()
    stop_for(world, machines, OUTAGE_MS)

    for machine, ahead_ms in zip(early, errors_ms, strict=True):
        machine.clock_ahead_ms = ahead_ms
        machine.start()
    world.run(4_000)

    assert b"1" == world.client(world.leader(early)).execute("GET old")
    assert 1 == len(warnings(world, "cluster time continues from the last write"))


@pytest.mark.parametrize(
    "ahead_ms,expected", [(0, []), (60_000, ["+60.0 s"]), (-60_000, ["-60.0 s"])]
)
def test_a_recovery_warns_of_the_survivors_wrong_clock(world, ahead_ms, expected):
    *lost, survivor = world.cluster()
    survivor.clock_ahead_ms = ahead_ms
    stop_for(world, lost, 2_000)

    assert OK == world.client(survivor).execute("RAFT RECOVER LOST id1 id2")

    assert expected == [fields["by"] for fields in warnings(world, "RECOVERY: this node's clock")]
