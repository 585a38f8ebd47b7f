"""What a node says of itself before it hurts."""

import pytest

from leto.resp import OK
from leto.server.admin.health import CHECK_INTERVAL_US, LAG_MAX, health_warnings, spare_voter_count
from leto.server.host.disk_forecast import PERIOD_US, DiskForecast
from leto.server.world import DiskSpaceMeasured, FilesRead, ProcessUsage
from leto_adapters.http.status_document import not_ready_reason, urgent_warning

_FILLED_AND_EMPTIED = [*[100] * 10, 60, 30, 0, 0, 100]
DAY_MS = 86_400_000
GIB = 1 << 30


def warnings(machine):
    return health_warnings(machine.server.status)


def test_a_healthy_cluster_has_nothing_to_say(world):
    first, *others = world.cluster()
    assert [{}, {}] == [warnings(machine) for machine in others]
    (text,) = warnings(first).values()  # it began the cluster
    assert "id1 runs without -join" in text
    assert "Write -join 127.0.0.1:1379,127.0.0.1:2379,127.0.0.1:3379 into its settings" in text
    assert {} == warnings(world.founded(4))


def test_a_cluster_that_would_not_survive_the_next_loss_names_who_is_missing(world):
    first, second, third = world.cluster()

    third.kill()
    world.run(3_000)

    text = (
        "the loss of one more node stops all writes: start id3; to replace a node that has lost its"
        " disk, first send LEAVE id3"
    )
    assert [text, text] == [warnings(machine)["survives_no_loss"] for machine in (first, second)]
    assert f"warning0:{text}" in str(world.client(first).execute("INFO health"))


def test_without_a_majority_the_remedy_is_one_that_works_then(world):
    first, *others = world.cluster()
    for machine in others:
        machine.kill()
    world.run(3_000)

    text = warnings(first)["no_majority"]
    assert "start id2 and id3" in text
    assert "RAFT RECOVER LOST id2 id3" in text
    assert "LEAVE" not in str(warnings(first))

    assert OK == world.client(first).execute("RAFT RECOVER LOST id2 id3")
    assert "its loss would be final" in warnings(first)["survives_no_loss"]
    assert 0 == spare_voter_count(first.server.status)


@pytest.mark.parametrize(
    "days, words", [(20, "expires in 20 days"), (-1, "has expired, and other nodes refuse it")]
)
def test_a_certificate_that_ends_is_told(days, words, world):
    machine = world.founded()
    ends_ms = machine.server.status.turn.unix_ms + days * DAY_MS + 1_000

    machine.tell(FilesRead(secrets=(), certificate_ends_ms=ends_ms))
    world.settle()

    assert words in warnings(machine)["certificate_ends"]
    assert (days < 0) == urgent_warning(machine.server.status).startswith(
        "the certificate has expired"
    )


def test_a_process_that_takes_nearly_all_memory_is_told(world):
    machine = world.founded()
    use = ProcessUsage(
        process_id=1, resident_bytes=95, user_us=0, system_us=0, memory_max_bytes=100
    )
    machine.server.status.process_usage = lambda: use

    assert "id1 uses 95 % of its memory limit" in warnings(machine)["memory_runs_out"]


def test_data_that_reaches_its_limit_is_told_before_and_then(world):
    machine = world.founded()
    client = world.client(machine)
    assert OK == client.execute("SET a " + "x" * 10_000)
    data_bytes = machine.server.status.machine.memory_bytes

    assert OK == client.execute(f"CONFIG SET maxmemory {data_bytes + 100}")
    assert "has reached 99 % of -maxmemory" in warnings(machine)["memory_runs_out"]
    assert "" == urgent_warning(machine.server.status)

    assert OK == client.execute(f"CONFIG SET maxmemory {data_bytes}")
    assert urgent_warning(machine.server.status).startswith("memory full")
    assert "" == not_ready_reason(
        machine.server.status
    )  # else a load balancer would take all nodes out


def test_a_node_that_is_far_behind_is_not_ready(world):
    machine = world.founded()
    assert "" == not_ready_reason(machine.server.status)
    state = machine.node_at_work.raft_driver.status._state

    state.last_applied -= LAG_MAX + 1

    assert f"{LAG_MAX + 1} entries behind" == not_ready_reason(machine.server.status)


def test_a_disk_that_fills_is_told_with_the_hours_that_are_left(world):
    machine = world.founded()

    for minute in range(20):
        machine.tell(DiskSpaceMeasured(100 * GIB - minute * GIB))
        world.run(PERIOD_US // 1000)

    assert "the disk of id1 will be full in 1 hours" in warnings(machine)["disk_fills"]
    assert any("will be full in 1 hours" in log.event for log in machine.logs)


@pytest.mark.parametrize(
    "free", [[100] * 30, [*range(70, 100)], [100, 50] * 15, [100], _FILLED_AND_EMPTIED]
)
def test_a_disk_that_does_not_fill_is_not_told(free):
    filling = DiskForecast()

    for minute, free_bytes in enumerate(free):
        filling.add_measurement(minute * PERIOD_US, free_bytes)

    assert filling.time_until_full_us(100) is None


def test_what_lasts_is_logged_once_and_so_is_its_end(world):
    first, _, third = world.cluster()
    third.kill()

    def look(times):
        for _ in range(times):
            first.tell(DiskSpaceMeasured(1 << 40))
            world.run(CHECK_INTERVAL_US // 1000)

    look(4)
    third.start()
    look(3)

    said = [log.event for log in first.logs if "the loss of one more" in log.event]
    assert 1 == len(said)
    assert 1 == len(first.messages("over: survives no loss"))
