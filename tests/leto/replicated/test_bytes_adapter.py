"""A `Machine` behind the interface for state machines of bytes."""

import pytest

from leto.machine import SnapshotUnreadable
from leto.replicated.bytes_adapter import BytesAdapter
from leto.replicated.machine import Machine


class Shop(Machine):
    sold: int = 3


@pytest.mark.parametrize("end", [2, -1], ids=["in a length prefix", "in a record"])
def test_a_truncated_snapshot_is_unreadable(end):
    snapshot = BytesAdapter(Shop()).snapshot()

    with pytest.raises(SnapshotUnreadable):
        BytesAdapter(Shop()).restore(snapshot[:end])
