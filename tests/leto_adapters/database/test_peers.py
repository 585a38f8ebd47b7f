"""The comparison of an address with `peers`, under various name servers."""

import socket
import threading

import pytest

from leto.server.settings import InvalidSettings
from leto_adapters.database.node.peers import Peers
from leto_adapters.database.node.settings import NodeSettings

IPS = {"web": ["10.0.0.1", "fd00::1"], "alias": ["10.0.0.1"], "own": ["127.0.1.1"]}


@pytest.fixture
def dns_answers(monkeypatch):
    """Replace the name servers, and return the event for which they wait."""
    event = threading.Event()

    def getaddrinfo(host, port, **_):
        event.wait()
        if host not in IPS:
            raise socket.gaierror(socket.EAI_NONAME, "unknown")
        return [((ip, port),) for ip in IPS[host]]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    yield event
    event.set()


@pytest.mark.parametrize(
    "address, is_listed",
    [
        ("10.0.0.1:1", True),
        ("[fd00::1]:1", True),
        ("alias:1", True),
        ("gone:1", True),
        ("10.0.0.1:2", False),
        ("10.0.0.2:1", False),
        ("unknown:1", False),
        ("nonsense", False),
    ],
)
def test_an_address_is_listed_under_any_of_its_spellings(dns_answers, address, is_listed):
    dns_answers.set()

    assert is_listed == Peers(["gone:1", "web:1"]).include_blocking(address)


@pytest.mark.extended
async def test_a_slow_name_server_blocks_no_call_and_its_answer_counts_later(dns_answers):
    peers = Peers(["gone:1", "web:1"])

    assert not await peers.include("10.0.0.1:1")
    dns_answers.set()

    assert any([await peers.include("10.0.0.1:1") for _ in range(50)])


@pytest.mark.parametrize("peer", ["web:1", "10.0.0.1:1"])
def test_a_new_node_whose_name_hides_it_from_its_peers_is_rejected(dns_answers, tmp_path, peer):
    dns_answers.set()
    settings = NodeSettings.of(tmp_path, address="own:1", peers=["own:1", peer], secret="s3cret")

    with pytest.raises(InvalidSettings, match=r"own resolves to 127\.0\.1\.1.* advertise=own:1$"):
        settings.validate()


@pytest.mark.parametrize(
    "options",
    [
        {"address": "own:1", "peers": "own:1,own:2,gone:1"},
        {"address": "0.0.0.0:1", "advertise": "own:1", "peers": "own:1,web:1"},
        {"address": "gone:1", "peers": "gone:1,web:1"},
    ],
    ids=["one machine", "the remedy", "a name that may resolve later"],
)
def test_other_uses_of_names_are_accepted(dns_answers, tmp_path, options):
    dns_answers.set()

    NodeSettings.of(tmp_path, secret="s3cret", **options).validate()
