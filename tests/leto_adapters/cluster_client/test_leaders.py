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
