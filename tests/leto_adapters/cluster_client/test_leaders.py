"""Finding a member's shard while the shards still disagree about their number."""

from unittest.mock import patch

import pytest

from leto.server.addresses import Address
from leto.server.node_info import NodeInfo
from leto_adapters.cluster_client.connection import Credentials
from leto_adapters.cluster_client.leaders import Leader, LeaderFinder, RetryLater


def test_a_member_of_a_shard_that_only_its_parent_knows_yet_is_waited_for():
    credentials = Credentials()
    leaders = [
        Leader(
            Address("127.0.0.1", 1),
            credentials,
            NodeInfo.parse({"groups": "2", "member0": "name=a1"}),
        ),
        Leader(
            Address("127.0.0.1", 2),
            credentials,
            NodeInfo.parse({"groups": "3", "member0": "name=b1"}),
        ),
    ]

    with (
        patch("leto_adapters.cluster_client.leaders.connect"),
        patch.object(LeaderFinder, "find_all", return_value=leaders),
        pytest.raises(RetryLater),
    ):
        LeaderFinder([], credentials).find_for_member("c1")


def test_a_leader_that_does_not_know_its_host_is_found_where_it_has_answered():
    address = Address("10.0.0.2", 5379)
    info = NodeInfo.parse({"raft_role": "leader", "leader_address": ":5379"})

    with (
        patch("leto_adapters.cluster_client.leaders.connect"),
        patch("leto_adapters.cluster_client.leaders.fetch_info_at", return_value=info),
    ):
        (leader,) = LeaderFinder([address], Credentials()).find_all()

    assert address == leader.address
