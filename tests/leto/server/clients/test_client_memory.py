"""The limits on the memory that a node uses for its clients."""

import pytest

from leto.resp import OK, PONG, ErrorReply, Push, Simple, encode_request
from leto.server import Limits
from leto.server.clients.client_memory import STATE_MEMORY_EXCEEDED
from leto.server.log import errors
from leto.server.world import OutputBacklog

LIMIT_BYTES = 100_000
QUEUED = Simple("QUEUED")


@pytest.fixture(params=["maxmemory-clients", "budget"])
def machine(request, world):
    if request.param == "maxmemory-clients":
        return world.founded(limits=Limits(client_memory_max_bytes=LIMIT_BYTES))
    return with_budget(world, LIMIT_BYTES + 25_000)  # two connections


def with_budget(world, budget_bytes):
    machine = world.founded()
    memory_of(machine).set_budget(budget_bytes)
    return machine


def memory_of(machine):
    return machine.server.status.clients.memory


def replies_to(client, *lines):
    client.send(*lines)
    client.world.run(100)
    return client.received()


def names(count):
    return " ".join([f"name{number:04}" for number in range(count)])


def test_a_transaction_that_needs_too_much_memory_is_aborted(world, machine):
    client = world.client(machine)

    replies = replies_to(client, "MULTI", *[f"SET a {'x' * 5_000}"] * 20)

    assert 1 == replies.count(STATE_MEMORY_EXCEEDED)
    assert 0 == memory_of(machine).state_bytes
    assert client.execute("EXEC").message.startswith("EXECABORT")
    assert 0 == client.execute("EXISTS a")


@pytest.mark.parametrize(
    "line",
    [
        f"SUBSCRIBE {names(500)}",
        f"PSUBSCRIBE {names(500)}",
        f"SSUBSCRIBE {names(500)}",
        f"WATCH {names(500)}",
        f"CLIENT TRACKING ON BCAST PREFIX {'x' * 90_000}",
        f"CLIENT SETNAME {'x' * 90_000}",
        f"CLIENT SETINFO lib-name {'x' * 90_000}",
        f"HELLO 3 SETNAME {'x' * 90_000}",
    ],
    ids=lambda line: line[:16],
)
def test_state_beyond_the_limit_is_rejected_and_changes_nothing(world, machine, line):
    client = world.client(machine)

    assert [STATE_MEMORY_EXCEEDED] == replies_to(client, line)

    assert 0 == memory_of(machine).state_bytes
    assert PONG == client.execute("PING")


def test_small_transactions_succeed_while_another_client_holds_all_memory(world, machine):
    greedy, other = world.client(machine), world.client(machine)
    replies = replies_to(greedy, *[f"SUBSCRIBE {number}" for number in range(300)])
    assert STATE_MEMORY_EXCEEDED == replies[-1]

    assert [OK, OK, QUEUED, (OK,)] == replies_to(other, "WATCH a", "MULTI", "SET a 1", "EXEC")


@pytest.mark.parametrize(
    "lines, undo",
    [
        (["WATCH a b", "MULTI", "SET a 1"], "EXEC"),
        (["WATCH a b", "MULTI", "SET a 1"], "DISCARD"),
        (["WATCH a", "WATCH a b"], "UNWATCH"),
        (["SUBSCRIBE a a b", "SUBSCRIBE b"], "UNSUBSCRIBE"),
        (["PSUBSCRIBE a? *b*"], "PUNSUBSCRIBE"),
        (["CLIENT TRACKING ON", "GET a", "GET a"], "DEL a"),
        (["CLIENT TRACKING ON", "GET a"], "FLUSHALL"),
        (["CLIENT TRACKING ON BCAST PREFIX a"], "CLIENT TRACKING OFF"),
        (["CLIENT SETNAME a", "CLIENT TRACKING ON", "GET a", "PSUBSCRIBE a", "MULTI"], "RESET"),
    ],
)
def test_state_is_no_longer_counted_when_it_ends_or_its_client_leaves(world, lines, undo):
    machine = world.founded()
    for last_line in (undo, "QUIT"):
        client = world.client(machine)
        replies_to(client, "HELLO 3", "SET a 0", *lines)
        assert memory_of(machine).state_bytes > 0

        replies_to(client, last_line)

        assert 0 == memory_of(machine).state_bytes
        if not client.is_closed:
            replies_to(client, "QUIT")
    assert 0 == memory_of(machine).total_bytes


def test_the_oldest_tracked_keys_are_invalidated_to_stay_within_the_limit(world, machine):
    client = world.client(machine)
    replies_to(client, "HELLO 3", "CLIENT TRACKING ON")

    replies = replies_to(client, *[f"GET {name}" for name in names(300).split()])

    pushes = [reply for reply in replies if reply is not None]
    assert Push((b"invalidate", (b"name0000",))) == pushes[0]
    assert 300 == len(replies) - len(pushes)
    assert 0 < memory_of(machine).state_bytes < 0.6 * LIMIT_BYTES


def test_an_idle_client_keeps_nothing_of_its_last_large_request(world):
    machine = world.founded()
    client = world.client(machine)

    assert 200_000 == len(client.execute(f"ECHO {'x' * 200_000}"))

    (connection,) = machine.server.status.clients.connected.values()
    parser = connection._parser
    assert sum(map(len, [parser._buffer, parser.last_raw_requests, *connection.last_command])) < 100


def test_a_lone_large_request_may_not_exceed_the_budget(world):
    client = world.client(with_budget(world, LIMIT_BYTES))

    client.send_raw(encode_request((b"SET", b"a", b"x" * 2 * LIMIT_BYTES))[:-10])

    assert [errors.CLIENT_MEMORY_EXCEEDED] == client.received()


def test_the_client_with_most_unread_output_is_closed_when_the_budget_is_exceeded(world):
    machine = with_budget(world, 1_000_000)
    slow, slower = world.client(machine), world.client(machine)

    for client, unsent_bytes in (slower, 700_000), (slow, 400_000), (slower, 700_001):
        assert not client.is_closed
        machine.tell(OutputBacklog(client.connection, unsent_bytes))
        world.settle()

    assert [False, True] == [slow.is_closed, slower.is_closed]
    assert 400_000 == memory_of(machine).buffered_bytes


def test_connections_beyond_the_budget_are_rejected_unless_the_operator_lifts_it(world):
    machine = with_budget(world, 1)
    *accepted, rejected = [world.client(machine) for _ in range(129)]

    assert [ErrorReply("ERR max number of clients reached")] == rejected.received()
    assert OK == accepted[-1].execute("CONFIG SET maxmemory-clients 0")
    assert PONG == world.client(machine).execute("PING")
