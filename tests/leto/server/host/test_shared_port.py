import pytest

from leto.resp import PONG
from leto.server.host.shared_port import NEW_CONNECTIONS_MAX, SILENT_CONNECTIONS_MAX
from leto.server.world import OutputBacklog, Port
from leto.wire import FRAME_MAGIC
from tests.leto.server.program.test_program import founded

HANDSHAKE_MS = 2_000
GRACE_MS = 500


@pytest.fixture
def machine(world):
    """An embedded node."""
    return founded(world).machine


def client_count(machine):
    return len(machine.server.status.clients)


@pytest.mark.parametrize("pieces", [[b"PING\r\n"], [b"*", b"1\r\n$4\r\nPING\r\n"]])
def test_the_first_bytes_tell_a_client_from_a_node(world, machine, pieces):
    client = world.client(machine, Port.PEER)

    for piece in pieces:
        client.send_raw(piece)
    world.run(2 * HANDSHAKE_MS)

    assert [PONG] == client.received()
    assert not client.is_closed


def test_a_command_may_begin_with_the_first_byte_of_a_frame(world, machine):
    client = world.client(machine, Port.PEER)

    client.send_raw(FRAME_MAGIC[:1] + b"EAVE b\r\n")

    assert 1 == client_count(machine)


def test_the_backlog_and_the_end_of_a_connection_reach_its_client(world, machine):
    client = world.client(machine, Port.PEER)
    assert PONG == client.execute("PING")

    machine.tell(OutputBacklog(client.connection, machine.settings.limits.output_soft_bytes + 1))
    world.settle()
    assert client.connection in machine.paused
    client.disconnect()

    assert 0 == client_count(machine)


@pytest.mark.parametrize("pieces", [[FRAME_MAGIC], [FRAME_MAGIC[:1], FRAME_MAGIC[1:]]])
def test_the_first_bytes_tell_a_node_from_a_client(world, machine, pieces):
    peer = world.client(machine, Port.PEER)
    answers = []
    peer.parser = type("Recorder", (), {"feed": staticmethod(answers.append)})

    for piece in pieces:
        peer.send_raw(piece)

    assert answers[0].startswith(FRAME_MAGIC)
    assert 0 == client_count(machine)


@pytest.mark.parametrize("sent", [b"", b"*"])
def test_an_embedded_node_closes_a_silent_connection(world, machine, sent):
    client = world.client(machine, Port.PEER)
    if sent:
        client.send_raw(sent)

    world.run(HANDSHAKE_MS - 100)
    assert not client.is_closed
    world.run(200)

    assert client.is_closed


def test_silent_connections_are_few_and_keep_nobody_out(world, machine):
    silent = [world.client(machine, Port.PEER) for _ in range(NEW_CONNECTIONS_MAX + 10)]

    assert NEW_CONNECTIONS_MAX == sum(not client.is_closed for client in silent)
    assert PONG == world.client(machine, Port.PEER).execute("PING")
    world.run(GRACE_MS + 100)
    assert SILENT_CONNECTIONS_MAX == sum(not client.is_closed for client in silent)


def test_clients_that_connect_at_once_are_all_served(world, machine):
    # A node accepts all waiting connections before it reads from any of them.
    clients = [world.client(machine, Port.PEER) for _ in range(3 * SILENT_CONNECTIONS_MAX)]

    assert not any(client.is_closed for client in clients)
    assert [PONG] * len(clients) == [client.execute("PING") for client in clients]


def test_connections_that_have_ended_leave_their_places(world, machine):
    waiting = world.client(machine, Port.PEER)

    for _ in range(NEW_CONNECTIONS_MAX):
        world.client(machine, Port.PEER).disconnect()

    assert PONG == waiting.execute("PING")


def test_clients_that_have_spoken_leave_their_places(world, machine):
    waiting = world.client(machine, Port.PEER)

    for _ in range(NEW_CONNECTIONS_MAX + 1):
        client = world.client(machine, Port.PEER)
        assert PONG == client.execute("PING")
        client.disconnect()
    world.run(GRACE_MS + 100)

    assert PONG == waiting.execute("PING")


def test_a_server_with_one_port_counts_a_silent_connection_as_a_client(world):
    machine = world.founded(listen=":1379", peer_bind=":1379")
    client = world.client(machine, Port.PEER)

    world.run(2 * HANDSHAKE_MS)

    assert 1 == client_count(machine)
    assert PONG == client.execute("PING")
