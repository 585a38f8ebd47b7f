"""One client's connection: order, bounds, and the end."""

import pytest

from leto.resp import OK, ErrorReply, Simple, encode_request
from leto.server import Limits
from leto.server.log import errors
from leto.server.world import (
    BytesReceived,
    Close,
    InputEnded,
    OutputBacklog,
    ResumeReading,
    Transmit,
)

PONG = Simple("PONG")


def is_paused(machine, client):
    return client.connection in machine.paused


def test_requests_may_be_cut_anywhere(world):
    client = world.client(world.founded())
    data = encode_request((b"SET", b"a", b"x" * 100)) + encode_request((b"GET", b"a"))

    for at in range(len(data)):
        client.send_raw(data[at : at + 1])

    assert [OK, b"x" * 100] == client.received()


def test_inline_commands_and_empty_lines_are_taken_as_redis_does(world):
    client = world.client(world.founded())

    client.send_raw(b"\r\nSET a 'b c'\r\n*0\r\nGET a\n")

    assert [OK, b"b c"] == client.received()


def test_replies_of_one_turn_leave_in_one_piece(world):
    machine = world.founded()
    client = world.client(machine)
    before = len(machine.orders)

    client.send(*["SET a b"] * 16)

    sent = [order for order in machine.orders[before:] if isinstance(order, Transmit)]
    assert [b"+OK\r\n" * 16] == [order.data for order in sent]


def test_a_protocol_error_is_told_and_closes_behind_earlier_replies(world):
    machine = world.founded()
    client = world.client(machine)
    machine.holds_disk = True

    client.send_raw(encode_request((b"SET", b"a", b"b")) + b"*1\r\n!x\r\nPING\r\n")
    client.send_raw(b"PING\r\n")

    assert not client.is_closed
    machine.release_disk()
    assert [OK, ErrorReply("ERR Protocol error: expected '$', got '!'")] == client.received()
    assert client.is_closed


def test_a_command_may_have_more_arguments_than_a_million(world):
    client = world.client(world.founded())

    client.send_raw(b"*1060001\r\n$4\r\nMSET\r\n")
    world.run(10)

    assert [] == client.received()
    assert not client.is_closed


def test_a_browser_is_told_and_closed_before_it_can_do_harm(world):
    machine = world.founded()
    client = world.client(machine)

    client.send_raw(b"GET / HTTP/1.1\r\nHost: localhost:5379\r\n\r\nSET a b\r\n")

    told = client.received()
    assert ErrorReply("ERR Protocol error: received an HTTP request") == told[-1]
    assert client.is_closed
    assert world.client(machine).execute("GET a") is None


@pytest.mark.parametrize(
    "commands,replies",
    [
        (["INCR n"] * 25, [*range(1, 26)]),
        (["INCR n", *["PING"] * 30], [1, *[PONG] * 30]),  # replies that are there already count too
    ],
)
def test_a_deep_pipeline_pauses_reading_until_half_is_answered(world, commands, replies):
    machine = world.founded(limits=Limits(pipeline_commands_max=10))
    client = world.client(machine)
    machine.holds_disk = True

    client.send(*commands)

    assert is_paused(machine, client)
    assert [] == client.received()
    machine.release_disk()
    assert replies == client.received()
    assert not is_paused(machine, client)


def test_a_pipeline_of_large_values_pauses_reading(world):
    machine = world.founded(limits=Limits(pipeline_bytes_max=1_000))
    client = world.client(machine)
    machine.holds_disk = True

    client.send("SET a " + "x" * 900)
    client.send("SET b " + "x" * 900)
    assert not is_paused(machine, client)
    client.send("SET c " + "x" * 900)
    assert is_paused(machine, client)
    machine.release_disk()

    assert [OK] * 3 == client.received()
    assert not is_paused(machine, client)


def test_what_was_too_much_to_be_taken_still_counts_once_the_rest_is_answered(world):
    machine = world.founded(limits=Limits(pipeline_bytes_max=1_000))
    client = world.client(machine)
    machine.holds_disk = True
    client.send("SET a b")
    client.send(*["SET a " + "x" * 400] * 3)
    assert is_paused(machine, client)
    before = len(machine.orders)

    machine.release_disk()

    assert [OK] * 4 == client.received()
    told = [
        order for order in machine.orders[before:] if isinstance(order, Transmit | ResumeReading)
    ]
    assert [Transmit, Transmit, ResumeReading] == [type(order) for order in told]


def test_a_client_that_blocks_after_a_large_pipeline_is_read_again(world):
    """If reading stayed paused, the node would miss a disconnect and lose the popped element."""
    machine = world.founded(limits=Limits(pipeline_bytes_max=1_000))
    client = world.client(machine)
    machine.holds_disk = True
    client.send("SET a b")
    client.send("SET a " + "x" * 900)
    client.send("BLPOP " + "k" * 600 + " 0")
    assert is_paused(machine, client)

    machine.release_disk()

    assert [OK, OK] == client.received()
    assert not is_paused(machine, client)
    client.send(*["SET a " + "x" * 400] * 3)
    assert is_paused(machine, client)  # the requests behind BLPOP still count


def test_a_client_that_does_not_read_replies_is_not_read(world):
    machine = world.founded(limits=Limits(output_soft_bytes=100))
    client = world.client(machine)

    machine.tell(OutputBacklog(client.connection, 101))
    world.settle()
    assert is_paused(machine, client)
    machine.tell(OutputBacklog(client.connection, 60))
    world.settle()
    assert is_paused(machine, client)  # not before half of it has left
    client.send("PING")
    assert [PONG] == client.received()
    machine.tell(OutputBacklog(client.connection, 0))
    world.settle()

    assert not is_paused(machine, client)


def test_a_pipeline_of_large_values_is_read_as_it_leaves(world):
    machine = world.founded(limits=Limits(output_soft_bytes=1_000, output_hard_bytes=3_000))
    client = world.client(machine)
    assert OK == client.execute("SET a " + "x" * 900)
    before = len(machine.orders)

    client.send(*["GET a"] * 20)
    world.settle()

    sent = [order.data for order in machine.orders[before:] if isinstance(order, Transmit)]
    assert [b"x" * 900] * 20 == client.received()
    assert max(map(len, sent)) < 3_000 < sum(map(len, sent))


LONG = [b"%04d" % number * 75 for number in range(6_000)]  # some 1.8 MB


def with_long_list(world, machine):
    client = world.client(machine)
    client.send_raw(encode_request((b"RPUSH", b"list", *LONG)))
    world.run(10)
    assert [len(LONG)] == client.received()
    return client


def owed_long_reply(world, machine):
    """A client that has asked for a long reply, and has yet to read earlier ones."""
    client = with_long_list(world, machine)
    machine.holds_disk = True
    client.send("LPOP list 6000")
    machine.tell(OutputBacklog(client.connection, 2_000_000))
    machine.release_disk()
    world.run(10)
    return client


def test_a_long_reply_leaves_in_parts_and_others_are_answered_in_between(world):
    machine = world.founded()
    client, other = with_long_list(world, machine), world.client(machine)
    before = len(machine.orders)

    client.send("LRANGE list 0 -1", "PING")
    machine.tell(BytesReceived(other.connection, b"PING\r\n" * 3))
    world.run(10)

    sent = [order for order in machine.orders[before:] if isinstance(order, Transmit)]
    parts = [order for order in sent if order.connection == client.connection]
    assert [tuple(LONG), PONG] == client.received()
    assert 3 <= len(parts)
    assert max(len(order.data) for order in parts) < 1_000_000
    assert [PONG] * 3 == other.received()


def test_a_long_reply_goes_on_when_its_client_has_read_what_was_sent(world):
    machine = world.founded()
    client = owed_long_reply(world, machine)
    before = len(machine.orders)

    world.run(10)
    sent = [order for order in machine.orders[before:] if isinstance(order, Transmit)]
    machine.tell(OutputBacklog(client.connection, 0))
    world.run(10)

    assert [] == sent
    assert [tuple(LONG)] == client.received()


def test_a_client_that_wants_no_replies_gets_no_part_of_a_long_one(world):
    client = with_long_list(world, world.founded())

    client.send("CLIENT REPLY SKIP", "LRANGE list 0 -1", "PING", "LRANGE list 0 -1")
    world.run(10)

    assert [PONG, tuple(LONG)] == client.received()


def test_a_long_reply_that_has_begun_is_sent_before_a_node_stops(world):
    machine = world.founded()
    client = owed_long_reply(world, machine)

    machine.ask_to_stop()
    assert not machine.has_ended
    machine.tell(OutputBacklog(client.connection, 0))
    world.run(10)

    assert machine.has_ended
    assert [tuple(LONG)] == client.received()


def test_of_large_requests_that_end_together_one_is_taken_in_each_turn(world):
    machine = world.founded()
    clients = [world.client(machine) for _ in range(3)]
    request = encode_request((b"SET", b"a", b"x" * 2_000_000))
    for client in clients:
        client.send_raw(request[:-1])
    ends = [BytesReceived(client.connection, request[-1:]) for client in clients]

    orders = machine.server.handle_all(ends, world.now_us, world.unix_ms)
    connected = machine.node.status.clients.connected
    taken = [connected[client.connection].replies.command_count for client in clients]
    for order in orders:
        machine._perform(order)
    world.run(10)

    assert [1, 0, 0] == taken
    assert [[OK]] * 3 == [client.received() for client in clients]


def owing_reads(world, machine):
    """A client that has not read two large values, and has asked for more."""
    client = world.client(machine)
    assert OK == client.execute("SET a " + "x" * 900)
    client.send(*["GET a"] * 2)
    assert [b"x" * 900] * 2 == client.received()
    machine.tell(OutputBacklog(client.connection, 1_800))
    return client


def test_reads_wait_while_earlier_replies_are_unread(world):
    machine = world.founded(limits=Limits(output_soft_bytes=2_000))
    client = owing_reads(world, machine)
    client.send(*["GET a"] * 5)
    world.settle()
    one = client.received()

    machine.tell(OutputBacklog(client.connection, 2_700))
    machine.tell(OutputBacklog(client.connection, 0))
    world.settle()

    assert [b"x" * 900] == one
    assert [b"x" * 900] * 4 == client.received()


def test_a_read_that_waits_is_done_before_a_later_write(world):
    machine = world.founded(limits=Limits(output_soft_bytes=2_000))
    client = owing_reads(world, machine)
    client.send("GET a", "GET a", "GET a")
    world.settle()

    client.send("SET a y", "GET a")
    machine.tell(OutputBacklog(client.connection, 0))
    world.settle()

    assert [*[b"x" * 900] * 3, OK, b"y"] == client.received()


def test_reads_before_a_write_that_has_come_are_all_done_before_it(world):
    machine = world.founded(limits=Limits(output_soft_bytes=1_000))
    client = world.client(machine)
    assert OK == client.execute("SET a " + "x" * 900)

    client.send(*["GET a"] * 20, "SET a y", "GET a")
    world.settle()

    assert [*[b"x" * 900] * 20, OK, b"y"] == client.received()


def test_a_read_that_waits_for_its_own_client_has_no_deadline(world):
    machine = world.founded(limits=Limits(output_soft_bytes=2_000))
    client = owing_reads(world, machine)
    client.send("GET a", "GET a", "GET a")
    machine.tell(OutputBacklog(client.connection, 2_700))

    world.run(5_000)

    assert [b"x" * 900] == client.received()


def test_a_client_that_hangs_up_while_reads_wait_is_forgotten(world):
    machine = world.founded(limits=Limits(output_soft_bytes=1_000))
    client = owing_reads(world, machine)
    client.send(*["GET a"] * 5)

    client.disconnect()
    world.run(5_000)

    assert 0 == len(machine.node.status.clients)


def test_a_client_with_too_much_unread_output_is_closed_and_logged(world):
    machine = world.founded(limits=Limits(output_hard_bytes=1_000))
    client = world.client(machine)
    client.send("SET a " + "x" * 600)
    connection = client.connection
    machine.tell(OutputBacklog(connection, 500))

    client.send("GET a")

    assert client.is_closed
    assert Close(connection, abort=True) in machine.orders
    (line,) = machine.messages("client dropped")
    assert "its output buffer exceeds the limit" == line["reason"]


def test_a_client_that_hangs_up_loses_its_replies_but_not_its_write(world):
    machine = world.founded()
    client = world.client(machine)
    machine.holds_disk = True
    client.send("SET a b", "GET a", "ECHO x")

    client.disconnect()
    machine.release_disk()

    assert [] == client.received()
    assert b"b" == world.client(machine).execute("GET a")


def test_a_client_that_hangs_up_before_its_reads_go_on_is_forgotten(world):
    machine = world.founded(limits=Limits(output_soft_bytes=1_000))
    client = world.client(machine)
    assert OK == client.execute("SET a " + "x" * 900)
    get = encode_request((b"GET", b"a"))

    machine.tell(BytesReceived(client.connection, get * 20))
    client.disconnect()

    assert 0 == len(machine.node.status.clients)


def test_of_many_that_leave_the_protocol_the_operator_is_told_of_one_a_second(world):
    machine = world.founded()
    for _ in range(3):
        world.client(machine).send_raw(b"POST / HTTP/1.1\r\n")
    told = machine.messages("protocol error from a client")

    world.run(1_000)
    world.client(machine).send_raw(b"*x\r\n")

    assert ["Protocol error: received an HTTP request"] == [line["reason"] for line in told]
    assert 2 == len(machine.messages("protocol error from a client"))


def test_a_command_that_offers_tls_first_is_refused_without_a_warning(world):
    machine = world.founded()

    world.client(machine).send_raw(b"\x16\x03\x01\x00\xf0")

    assert 0 == len(machine.node.status.clients)
    assert [] == machine.messages("protocol error from a client")


def test_a_client_that_sends_nothing_more_gets_every_reply(world):
    machine = world.founded()
    client = world.client(machine)
    machine.holds_disk = True

    machine.tell(BytesReceived(client.connection, b"INCR n\r\n" * 3 + b"BLPOP q 0\r\n"))
    machine.tell(InputEnded(client.connection))
    world.settle()
    assert not client.is_closed
    machine.release_disk()

    assert [1, 2, 3] == client.received()
    assert client.is_closed
    assert 1 == world.client(machine).execute("RPUSH q a")
    assert (b"a",) == world.client(machine).execute("LRANGE q 0 -1")


def test_surplus_clients_are_told_and_the_operator_once(world):
    machine = world.founded()
    first = world.client(machine)
    assert OK == first.execute("CONFIG SET maxclients 2")
    clients = [world.client(machine) for _ in range(4)]

    assert [False, True, True, True] == [client.is_closed for client in clients]
    assert [ErrorReply("ERR max number of clients reached")] == clients[-1].received()
    assert OK == first.execute("SET a b")
    assert b"rejected_connections:3\r\n" in first.execute("INFO stats")
    assert 1 == len(machine.messages("clients are refused"))
    clients[0].disconnect()
    assert b"b" == world.client(machine).execute("GET a")


def test_idle_clients_are_closed_if_the_operator_wants_that(world):
    machine = world.founded()
    idle, waiting, busy = (world.client(machine) for _ in range(3))
    waiting.send("BLPOP q 0")
    assert OK == busy.execute("CONFIG SET timeout 3")

    for _ in range(5):
        world.run(1_000)
        assert PONG == busy.execute("PING")

    assert [True, False, False] == [client.is_closed for client in (idle, waiting, busy)]


def test_of_many_large_requests_the_newest_are_refused_and_the_others_done(world):
    machine = world.founded(limits=Limits(client_memory_max_bytes=1_000_000))
    clients = [world.client(machine) for _ in range(4)]
    request = encode_request((b"SET", b"a", b"x" * 400_000))

    for piece in range(0, len(request), 100_000):
        for client in clients:
            if not client.is_closed:
                client.send_raw(request[piece : piece + 100_000])

    assert [[OK], [OK], *[[errors.CLIENT_MEMORY_EXCEEDED]] * 2] == [
        one.received() for one in clients
    ]
    assert [False, False, True, True] == [client.is_closed for client in clients]
    told = clients[0].execute("INFO")
    assert b"mem_clients_normal:0\r\n" in told
    assert b"evicted_clients:2\r\n" in told


def test_large_reads_are_refused_while_others_replies_are_unread(world):
    machine = world.founded(limits=Limits(client_memory_max_bytes=1_000_000))
    slow, other = world.client(machine), world.client(machine)
    assert OK == slow.execute("SET a " + "x" * 600_000)
    machine.tell(OutputBacklog(slow.connection, 600_000))
    world.settle()

    assert errors.CLIENT_MEMORY_EXCEEDED == other.execute("GET a")
    assert 600_000 == other.execute("STRLEN a")
    machine.tell(OutputBacklog(slow.connection, 0))
    assert 600_000 == len(other.execute("GET a"))


def test_a_draining_connection_waits_for_a_long_exec(world):
    machine = world.founded()
    client = world.client(machine)
    client.send("MULTI", *[f"SET key{number} value" for number in range(3_000)])
    world.run(10)
    client.received()
    machine.handle(BytesReceived(client.connection, encode_request((b"EXEC",))))
    (connection,) = machine.node.status.clients.connected.values()

    connection.drain_and_close()
    world.run_until(lambda: client.is_closed)

    assert [(OK,) * 3_000] == client.received()


def test_a_protocol_error_does_not_overtake_the_reply_to_info(world):
    client = world.client(world.founded())

    client.send_raw(b"INFO cluster\r\n*x\r\n")
    world.run(100)

    info, error = client.received()
    assert error.message.startswith("ERR Protocol error")
    assert info.startswith(b"# Cluster")
