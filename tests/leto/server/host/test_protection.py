"""Another machine needs a certificate, or else a password as a client and the secret as a node."""

import attrs
import pytest

from leto.resp import OK
from leto.server import Settings
from leto.server.host.host import EXIT_WRONG_SETTINGS
from leto.server.host.protection import Protection
from leto.server.settings import InvalidSettings, WriteMode
from leto.server.wording import KEYWORD_WORDING
from leto.server.world import Port
from tests.leto.server.admin.test_open_ports import SECRETS, TLS, open_ports, use_tls
from tests.leto.server.clients.test_auth import Client, from_elsewhere


def logged(machine, event):
    return [log for log in machine.logs if log.event == event]


def denial(world, machine):
    return from_elsewhere(world, machine).execute("GET k").message


def test_the_default_settings_admit_only_this_machine():
    protection = Protection(Settings(name="a"))

    assert protection.admits_anonymous_client_at("127.0.0.1:40000")
    assert protection.admits_node_at("[::1]:40000")
    assert not protection.admits_anonymous_client_at("10.0.0.9:40000")
    assert not protection.admits_node_at("10.0.0.9:40000")


@pytest.mark.parametrize("tls", TLS)
def test_a_client_with_a_certificate_needs_no_password(world, tls):
    machine = world.founded(protected_mode=True)
    use_tls(machine, tls)

    reply = from_elsewhere(world, machine).execute("GET k")

    assert (reply is None) == (tls == "client certificates")
    assert {} == open_ports(machine)


@pytest.mark.parametrize("tls", ["no TLS", "TLS"])
@pytest.mark.parametrize("secret", SECRETS)
def test_a_password_does_not_admit_the_nodes_of_other_machines(world, secret, tls):
    machine = world.founded(protected_mode=True, requirepass="word", **SECRETS[secret])
    use_tls(machine, tls)

    machine.accept(Port.PEER, Client(world).end, "10.0.0.1:15379", "10.0.0.9:40000")
    world.settle()

    assert bool(logged(machine, "peer refused")) == ((secret, tls) == ("no secret", "no TLS"))


def test_only_the_first_denial_is_logged(world):
    machine = world.founded(protected_mode=True)
    from_elsewhere(world, machine)
    assert [] == logged(machine, "client denied")

    texts = [denial(world, machine), denial(world, machine)]

    (log,) = logged(machine, "client denied")
    assert "10.0.0.9:40000" == dict(log.fields)["address"]
    assert [f"DENIED {dict(log.fields)['reason']}"] * 2 == texts


def test_little_is_held_for_a_denied_client(world):
    stranger = from_elsewhere(world, world.founded(protected_mode=True))

    stranger.send_raw(b"*2\r\n$3\r\nGET\r\n$20000\r\n")

    assert "unauthenticated bulk length" in stranger.received()[0].message


@pytest.mark.parametrize("has_users", [False, True])
@pytest.mark.parametrize("host", ["", "10.0.0.1"])
def test_a_denial_names_only_the_remedies_that_work(world, host, has_users):
    machine = world.founded(protected_mode=True, listen=f"{host}:1379")
    if has_users:  # from now on, the node ignores -requirepass
        assert OK == world.client(machine).execute("ACL SETUSER shop on >word")

    text = denial(world, machine)

    assert ("with -requirepass" in text) == (not has_users)
    assert ("to localhost:1379" in text) == (not host)
    assert "requirepass PASSWORD" in text
    assert "-secret SECRET" in text


@pytest.mark.parametrize(
    "settings",
    [
        {"join": "127.0.0.1,10.0.0.2"},
        {"join": "127.example.org"},
        {"peer_bind": "10.0.0.1"},
        {"advertise": "leto1"},
        {"advertise": "leto1", "requirepass": "word"},
        {"advertise": "leto1", "secret": "", "also_secrets": ("next",)},
    ],
)
@pytest.mark.parametrize("remedy", [{"secret": "s"}, {"protected_mode": False}])
def test_an_address_on_the_network_needs_a_secret(settings, remedy):
    refused = Settings(name="a", **settings)

    with pytest.raises(
        InvalidSettings, match=r"-secret SECRET.*-requirepass.*-secret-optional yes"
    ):
        Protection(refused).check_addresses()
    Protection(attrs.evolve(refused, **remedy)).check_addresses()
    Protection(refused, TLS["TLS"]).check_addresses()


def test_an_embedded_node_names_its_own_options():
    protection = Protection(Settings(name="a", wording=KEYWORD_WORDING))

    text = protection.describe_client_refusal(can_use_requirepass=True)

    assert "the same secret=." in text
    assert "also pass secret_optional=True" in text
    assert " -" not in text


def test_a_node_exits_if_only_its_stored_members_are_on_the_network(world):
    machine = world.founded(1, advertise="10.0.0.1")
    world.machine(2, join=1, advertise="10.0.0.2").start()
    world.run_until(lambda: len(machine.members) == 2)
    machine.kill()
    machine.settings = attrs.evolve(machine.settings, advertise=None, protected_mode=True)

    machine.start()

    assert EXIT_WRONG_SETTINGS == machine.stop.exit_code
    assert machine.stop.message.startswith(
        "10.0.0.2:25379 is on the network, but id1 has no secret"
    )


@pytest.mark.plain
def test_a_new_node_that_is_denied_asks_for_the_secret_and_keeps_trying(world, monkeypatch):
    first = world.founded(1, protected_mode=True, secret="s")
    protection = first.server.status.protection
    monkeypatch.setattr(protection, "admits_anonymous_client_at", lambda _address: False)
    joiner = world.machine(2, join=1)

    joiner.start()
    world.run(1_000)

    assert joiner.stop is None
    (log,) = logged(joiner, "cannot join yet, trying again")
    assert dict(log.fields)["reason"].endswith("start every node with the same -secret")


def test_an_empty_secret_is_never_accepted():
    assert ("s", "t") == Settings(name="a", secret="s", also_secrets=("", "t")).secrets


@pytest.mark.parametrize(
    "settings, writes",
    [
        ({}, WriteMode.REFUSE),
        ({"requirepass": "word"}, WriteMode.REFUSE),
        ({"secret": "s"}, WriteMode.FORWARD),
        ({"secret_optional": True}, WriteMode.FORWARD),
        ({"protected_mode": False}, WriteMode.FORWARD),
        ({"secret": "s", "writes": WriteMode.REFUSE}, WriteMode.REFUSE),
    ],
)
def test_followers_forward_writes_if_the_cluster_can_span_machines(settings, writes):
    assert writes == Settings(name="a", **settings).writes
