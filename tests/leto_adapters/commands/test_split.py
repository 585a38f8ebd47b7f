"""The slot at which `leto split` asks a fake leader to split its shard."""

from types import SimpleNamespace
from unittest import mock

import pytest

from leto.server.node_info import NodeInfo
from leto_adapters.cluster_client.leaders import RetryLater
from leto_adapters.commands.split import _Split

pytestmark = pytest.mark.extended


@pytest.mark.parametrize("given_slot, used_slot", [(None, 5_000), (100, 100)])
def test_each_attempt_uses_the_given_slot_or_the_one_that_first_halved_the_data(
    given_slot, used_slot
):
    middle_slots, requests = iter([5_000, 6_000]), []

    def execute(*request):
        if request == ("RAFT", "WEIGH"):
            return b"slot", next(middle_slots), b"lower", 10, b"upper", 10
        return requests.append(request)

    leader = SimpleNamespace(
        first_slot=0,
        slots="0-16383",
        info=NodeInfo.parse({"slots": "0-16383"}),
        members={"a": SimpleNamespace(role="voter"), "b": SimpleNamespace(role="learner")},
        execute=execute,
    )
    leaders = mock.Mock(find_for_member=lambda _: leader)
    split = _Split(leaders, ["b"], given_slot, ignores_uses=False)
    split.has_checked_uses = split.is_size_confirmed = True

    for _ in range(2):
        with pytest.raises(RetryLater):
            split.run_next_step()

    assert 2 * [("RAFT", "SPLIT", used_slot, "b")] == requests
