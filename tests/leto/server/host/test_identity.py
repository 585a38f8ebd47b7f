"""Who a node is, and how others reach it."""

import pytest

from leto.raft.types import NodeId
from leto.server import Settings
from leto.server.host.identity import NodeIdentity


def identity(settings):
    return NodeIdentity(settings, NodeId(7), incarnation=3)


@pytest.mark.parametrize(
    "settings,seen,peer,client",
    [
        (Settings(name="a"), None, ":15379", ":5379"),
        (Settings(name="a"), "10.0.0.1:40000", "10.0.0.1:15379", "10.0.0.1:5379"),
        (Settings(name="a"), "0.0.0.0:40000", ":15379", ":5379"),
        (Settings(name="a"), "nonsense", ":15379", ":5379"),
        (
            Settings(name="a", peer_bind="10.0.0.2:1", listen="10.0.0.3:2"),
            "10.0.0.1:40000",
            "10.0.0.2:1",
            "10.0.0.3:2",
        ),
        (Settings(name="a", advertise="db"), "10.0.0.1:40000", "db:15379", "db:5379"),
        (Settings(name="a", advertise="db:99"), None, "db:99", "db:5379"),
    ],
)
def test_advertised_addresses(settings, seen, peer, client):
    node = identity(settings)

    if seen is not None:
        node.learn_host(seen)

    assert peer == str(node.peer_address)
    assert client == str(node.client_address) == str(node.announced_address)


def test_where_others_find_us_counts_more_than_what_was_seen_first():
    node = identity(Settings(name="a"))
    node.learn_host("10.0.0.1:1")

    node.learn_host(":15379", is_certain=True)  # of a founder that no other node has dialled yet
    node.learn_host("nonsense", is_certain=True)
    before = str(node.peer_address)
    node.learn_host("10.0.0.2:15379", is_certain=True)

    assert ["10.0.0.1:15379", "10.0.0.2:15379"] == [before, str(node.peer_address)]


@pytest.mark.parametrize("is_certain, host", [(False, "10.0.0.1"), (True, "127.0.0.1")])
def test_a_loopback_host_is_kept_only_if_the_cluster_uses_it(is_certain, host):
    node = identity(Settings(name="a"))
    node.learn_host("127.0.0.1:1", is_certain=is_certain)

    for seen in ("10.0.0.1:1", "127.0.0.1:1", "10.0.0.2:1"):
        node.learn_host(seen)

    assert host == node.peer_address.host
