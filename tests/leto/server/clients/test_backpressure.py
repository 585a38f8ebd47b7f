"""All connections share one budget for their pending requests."""

import pytest

from leto.resp import OK, Simple
from leto.server import Limits, OverloadPolicy
from leto.server.log import errors

BUDGET = Limits(pending_bytes_max=30_000)  # about a hundred commands
PIPELINE = ["INCR n"] * 200


def queued_count(machine):
    batches = machine.log.batches
    return sum(each.command_count for each in (batches.open_batch, *batches._in_flight.values()))


def test_many_pipelines_wait_in_their_sockets_and_are_all_served(world):
    machine = world.founded(limits=BUDGET)
    clients = [world.client(machine) for _ in range(20)]
    machine.holds_disk = True

    for client in clients:
        client.send(*PIPELINE)

    assert queued_count(machine) < 500
    assert {client.connection for client in clients[1:]} <= machine.paused
    assert Simple("PONG") == world.client(machine).execute("PING")
    machine.release_disk()
    world.run(100)
    counts = [client.received() for client in clients]
    assert list(range(1, 4_001)) == sorted(count for each in counts for count in each)
    assert (set(), 0) == (machine.paused, machine.node.status.clients.budget.size_bytes)


def test_a_latecomer_gets_its_share_while_another_client_fills_the_budget(world):
    machine = world.founded(limits=BUDGET)
    greedy, latecomer = world.client(machine), world.client(machine)
    machine.holds_disk = True
    greedy.send(*PIPELINE[:2])
    greedy.send(*PIPELINE * 5)
    latecomer.send(*PIPELINE)

    machine.release_disk()
    world.run(100)

    assert latecomer.received()[-1] < 700


@pytest.mark.parametrize("first", ["BLPOP nothing 0", "CLIENT PAUSE 60000 ALL"])
def test_requests_that_cannot_finish_count_as_client_memory_instead(world, first):
    machine = world.founded(limits=BUDGET)
    clients = machine.node.status.clients

    world.client(machine).send(first, *PIPELINE)

    assert 0 == clients.budget.size_bytes
    assert clients.memory.buffered_bytes > 20_000


def test_writes_that_were_received_still_run_after_their_client_has_closed(world):
    machine = world.founded(limits=BUDGET)
    client = world.client(machine)
    machine.holds_disk = True
    client.send(*PIPELINE[:2])
    client.send(*PIPELINE[2:])

    client.disconnect()
    machine.release_disk()

    assert b"200" == world.client(machine).execute("GET n")
    assert 0 == machine.node.status.clients.budget.size_bytes


@pytest.mark.parametrize("policy", OverloadPolicy)
def test_time_in_which_reading_was_paused_counts_towards_the_fifteen_seconds(world, policy):
    machine = world.founded(limits=Limits(pipeline_commands_max=10, overload_policy=policy))
    client, sent_at = world.client(machine), world.now_us
    machine.holds_disk = True
    client.send(*PIPELINE)
    last_applied_at, replies = sent_at, []

    while len(replies) < len(PIPELINE):
        world.run(1_000)
        if machine.jobs:
            machine.do_one_job()
        new_replies = client.received()
        replies += new_replies
        if any(isinstance(reply, int) for reply in new_replies):
            last_applied_at = world.now_us

    machine.release_disk()
    applied_count = len(replies) - replies.count(errors.NOT_PROPOSED)
    assert b"%d" % applied_count == client.execute("GET n")
    assert (policy is OverloadPolicy.REJECT) == (last_applied_at - sent_at <= 15_000_000)
    world.run(20_000)
    assert OK == client.execute("SET n 0")
