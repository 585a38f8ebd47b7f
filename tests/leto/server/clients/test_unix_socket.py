"""Clients on the Unix socket, as the server sees them."""

from leto.resp import OK, Simple
from leto.server.world import ConnectionAccepted, Port
from tests.leto.server.conftest import Client

PATH = "/run/leto.sock"


def connect(world, machine):
    client, address = Client(world), f"{PATH}:0"
    connection = machine.new_end(client.end).connection
    machine.tell(ConnectionAccepted(connection, Port.CLIENT, address, address, is_unix_socket=True))
    world.settle()
    return client


def test_commands_describe_the_socket_as_redis_does(world):
    machine = world.founded(unix_socket=PATH, unix_socket_mode=0o770)
    client, monitor = connect(world, machine), world.client(machine)
    monitor.execute("MONITOR")

    parameters = client.execute("CONFIG GET unixsocket*")
    listed = client.execute(f"CLIENT LIST LADDR {PATH}:0").decode()
    client.execute("PING")

    assert (b"unixsocket", PATH.encode(), b"unixsocketperm", b"770") == parameters
    assert f" addr={PATH}:0 laddr={PATH}:0 " in listed
    assert " flags=U " in listed
    assert monitor.received()[-1].text.endswith(f'[0 unix:{PATH}] "PING"')


def test_protected_mode_admits_the_client_but_a_password_applies(world):
    machine = world.founded(protected_mode=True)
    client = connect(world, machine)

    assert Simple("PONG") == client.execute("PING")
    assert OK == client.execute("CONFIG SET requirepass secret")
    assert connect(world, machine).execute("PING").message.startswith("NOAUTH")


def test_the_path_is_never_taken_for_the_host_of_the_node(world):
    client = connect(world, world.founded())

    assert PATH not in repr([client.execute("CLUSTER SLOTS"), client.execute("CLUSTER NODES")])
