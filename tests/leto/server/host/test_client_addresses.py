"""Clients are sent to addresses that peers have given, or that follow from the configuration."""

import pytest

from leto.raft.configuration import Configuration, Member
from leto.raft.types import NodeId
from leto.server.host.client_addresses import ClientAddresses
from leto.wire import ClusterId, Hello

PEER = NodeId(2)


def hello(client_address):
    return Hello(
        cluster_id=ClusterId(1),
        node_id=PEER,
        name="id2",
        incarnation=1,
        peer_address="there:15379",
        client_address=client_address,
        blank=False,
    )


def test_a_peer_that_has_said_nothing_is_not_found():
    assert None is ClientAddresses().public_address(PEER)


def test_a_peer_that_forgets_its_host_is_found_where_it_was():
    addresses = ClientAddresses()
    addresses.on_hello(hello("there:5379"))

    addresses.on_hello(hello(":5379"))

    assert "there:5379" == addresses.public_address(PEER)


@pytest.mark.parametrize(
    "address, says, found",
    [
        ("elsewhere:15379", ":5379", "elsewhere:5379"),
        (":15379", ":5379", None),
        ("nonsense", ":5379", None),
        ("elsewhere:15379", "nonsense", None),
    ],
)
def test_a_peer_without_a_host_is_found_on_that_of_the_configuration(address, says, found):
    """A newcomer that has restarted says its name before its log tells it where it is."""
    addresses = ClientAddresses()
    addresses.on_hello(hello(says))
    assert None is addresses.public_address(PEER)

    addresses.set_configuration(
        Configuration(members=(Member(node_id=PEER, name="id2", address=address),))
    )

    assert found == addresses.public_address(PEER)
