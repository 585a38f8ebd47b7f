"""From replicated to applied (§3.5, §3.6.2)."""

import pytest

from leto.raft.errors import EventOutOfOrder
from leto.raft.events import Applied


def test_applied_is_what_was_ordered(make):
    leader = make.leader()
    with pytest.raises(EventOutOfOrder, match=r"Applied\(1\) .* pending Apply: none"):
        leader.handle(Applied(1))
    with pytest.raises(EventOutOfOrder, match=r"Applied\(0\) .* pending Apply: none"):
        leader.handle(Applied(0))

    leader.propose(b"x", b"y")
    leader.written()
    with pytest.raises(EventOutOfOrder, match=r"Applied\(2\) .* pending Apply: 3"):
        leader.handle(Applied(2))

    assert 1 == leader.status.last_applied
    leader.apply()
    assert 3 == leader.status.last_applied
