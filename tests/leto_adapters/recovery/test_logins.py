"""The real client of Leto's commands at nodes that delay, reject or close its login."""

import json
from contextlib import chdir
from types import SimpleNamespace

import attrs
import pytest

from leto.resp import OK, encode_reply
from leto.server.addresses import parse_address
from leto_adapters.cluster_client import connection
from leto_adapters.cluster_client.connection import (
    Client,
    Credentials,
    NotServing,
    Unreachable,
)
from leto_adapters.commands import recover
from leto_adapters.recovery.nodes import Network, find_running_nodes
from leto_adapters.recovery.observations import NodeState
from tests.leto.server.clients.test_outages import RECOMMENDED
from tests.support.sites import address

pytestmark = pytest.mark.extended

PASSWORD, SECRET = "password", "the secret of this cluster"


class WorldSocket:
    """A blocking socket to a node of the instant world, in whose time it waits."""

    def __init__(self, world, node_address, timeout_s):
        found = world.listening(str(node_address))
        if found is None:
            raise ConnectionRefusedError("refused")
        self.world, self.timeout_s = world, timeout_s
        self.client = world.client(found[0])
        self.chunks = [encode_reply(reply, 2) for reply in self.client.received()]
        self.client.parser = SimpleNamespace(feed=self.chunks.append)

    def settimeout(self, timeout_s):
        self.timeout_s = timeout_s

    def sendall(self, data):
        if not self.client.is_closed:
            self.client.send_raw(data)

    def recv(self, _size):
        for _ in range(int(self.timeout_s * 100)):
            if self.chunks or self.client.is_closed:
                return bytes(self.chunks.pop(0)) if self.chunks else b""
            self.world.run(10)
        raise TimeoutError

    def close(self):
        if not self.client.is_closed:
            self.client.is_closed = True
            self.client.disconnect()


@pytest.fixture
def new_protected_site(new_site, monkeypatch):
    """Make a site with a password, a secret and a backup of each shard."""

    def make(*sizes):
        site = new_site(*sizes)
        site.archive_all()
        for machine in site.machines:
            site.stop(machine)
            machine.settings = attrs.evolve(machine.settings, requirepass=PASSWORD, secret=SECRET)
        for machine in site.machines:
            site.start(machine)
        site.world.run(3_000)
        monkeypatch.setattr(
            connection,
            "_open_socket",
            lambda at, _, timeout_s: WorldSocket(site.world, at, timeout_s),
        )
        monkeypatch.setattr("leto_adapters.recovery.nodes._PARALLEL_REQUESTS_MAX", 1)
        return site

    return make


def close_at_logins(monkeypatch):
    """Let every node close the connection instead of answering AUTH."""
    send = WorldSocket.sendall
    monkeypatch.setattr(
        WorldSocket,
        "sendall",
        lambda self, data: self.close() if b"AUTH" in data else send(self, data),
    )


def log_in(machine, password=PASSWORD, timeout_s=2):
    return Client(parse_address(address(machine)), Credentials(password=password), timeout_s)


def keep_loading(site, machine, *, has_leader):
    """Restart the only node of a shard, and never let it read its snapshot to the end."""
    with log_in(machine) as client:
        client.execute_checked("SETRANGE", "{a}large", 4 << 20, "x")  # it takes several reads
        client.execute_checked("SNAPSHOT")
    machine.kill()
    machine.start_with_held_disk()
    while not machine.is_loading_snapshot():
        machine.do_one_job()
    while has_leader and machine.raft.leader is None:
        site.world.run(500)
        machine.do_one_job()
    assert machine.is_loading_snapshot()


def plan(site, capsys, *, password=PASSWORD, secret=""):
    """Return what `leto recover` would do on a host that has only the archive."""
    network = Network(Credentials(password=password, secrets=(secret,) if secret else ()))
    addresses = ",".join(map(address, site.machines))
    with chdir(site.root):
        recover.main([*site.paths, "-a", addresses, "--json", "--dry-run"], lambda *_: network)
    return json.loads(capsys.readouterr().out)


@pytest.mark.parametrize("has_leader", [False, True], ids=["no leader", "leader"])
@pytest.mark.parametrize("secret", ["", SECRET, "wrong"], ids=["no secret", "secret", "wrong one"])
@pytest.mark.parametrize(
    "sizes, is_closed",
    [((1,), False), ((1,), True), ((1, 1), False)],
    ids=["alone", "login closed", "beside a shard"],
)
def test_recover_waits_for_a_shard_that_loads(
    new_protected_site, capsys, monkeypatch, sizes, is_closed, secret, has_leader
):
    site = new_protected_site(*sizes)
    keep_loading(site, site.machines[-1], has_leader=has_leader)
    if is_closed:
        close_at_logins(monkeypatch)

    result = plan(site, capsys, secret=secret)

    (step,) = result["steps"]
    assert step["text"].endswith("has loaded its data")
    assert [] == result["losses"]


def test_recover_waits_for_a_loading_node_although_it_has_no_password(new_protected_site, capsys):
    site = new_protected_site(1)
    keep_loading(site, site.machines[0], has_leader=True)

    (step,) = plan(site, capsys, password="")["steps"]

    assert step["text"].endswith("has loaded its data")


@pytest.mark.parametrize(
    "fault, reason",
    [("wrong", "WRONGPASS"), ("closed", "the connection was closed"), ("full", "max number")],
)
def test_recover_plans_nothing_if_a_node_lets_nobody_in(
    new_protected_site, capsys, monkeypatch, fault, reason
):
    site = new_protected_site(1)
    if fault == "closed":
        close_at_logins(monkeypatch)
    if fault == "full":
        assert OK == log_in(site.machines[0]).execute("CONFIG", "SET", "maxclients", 1)

    result = plan(site, capsys, password="wrong" if fault == "wrong" else PASSWORD, secret="wrong")

    assert [] == result["steps"]
    assert reason in result["needs"][0]


@pytest.mark.parametrize("password", ["wrong", ""])
def test_a_node_that_is_slow_to_reject_a_login_is_running(new_protected_site, password):
    site = new_protected_site(3)
    leader = site.world.leader()
    follower = next(machine for machine in site.machines if machine is not leader)
    for machine in site.machines:
        machine.is_frozen = machine is not follower  # so its read barrier times out

    running, _ = find_running_nodes(
        Network(Credentials(password=password)), [address(follower)], ()
    )

    assert [NodeState.DENIED] == [node.state for node in running]


@pytest.mark.parametrize("has_leader", [False, True])
@pytest.mark.parametrize("is_closed", [False, True])
def test_the_other_commands_say_that_a_node_is_starting(
    new_protected_site, monkeypatch, has_leader, is_closed
):
    site = new_protected_site(1)
    keep_loading(site, site.machines[0], has_leader=has_leader)
    if is_closed:
        close_at_logins(monkeypatch)

    with pytest.raises(NotServing, match=r"is still starting$"):
        log_in(site.machines[0])


def test_a_login_that_is_closed_once_is_repeated(new_protected_site, monkeypatch):
    site = new_protected_site(1)
    send = WorldSocket.sendall

    def close_once(socket, _data):
        monkeypatch.setattr(WorldSocket, "sendall", send)
        socket.close()

    monkeypatch.setattr(WorldSocket, "sendall", close_once)

    with log_in(site.machines[0]) as client:
        assert 3 == client.execute("DBSIZE")


def test_a_frozen_node_does_not_answer(new_protected_site):
    site = new_protected_site(1)
    site.machines[0].is_frozen = True

    with pytest.raises(Unreachable, match="does not answer: it took too long") as raised:
        log_in(site.machines[0])

    assert not isinstance(raised.value, NotServing)


@pytest.mark.parametrize("has_leader", [False, True], ids=["no leader", "leader"])
@pytest.mark.parametrize("sizes", [(1,), (1, 1)], ids=["alone", "beside a shard"])
def test_a_node_that_looks_down_to_applications_is_starting_for_letos_commands(
    new_protected_site, capsys, sizes, has_leader
):
    site = new_protected_site(*sizes)
    machine = site.machines[-1]
    machine.settings = attrs.evolve(machine.settings, limits=RECOMMENDED)
    keep_loading(site, machine, has_leader=has_leader)

    with pytest.raises(NotServing, match=r"is still starting$"):
        log_in(machine)
    for secret in ("", SECRET):
        (step,) = plan(site, capsys, secret=secret)["steps"]
        assert step["text"].endswith("has loaded its data")
