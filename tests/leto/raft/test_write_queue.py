"""The one ordered lane of writes (§3.8)."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from leto.raft.actions import Send
from leto.raft.entries import HardState
from leto.raft.errors import EventOutOfOrder
from leto.raft.messages import ReadIndex
from leto.raft.types import NodeId
from leto.raft.write_queue import DELAYED_MESSAGES_MAX, WriteQueue


def message(number):
    return Send(NodeId(2), ReadIndex(term=1, read_id=number))


def test_no_message_waits_for_what_stands_beside_term_and_vote():
    lane = WriteQueue(durable_index=0)

    lane.record_admission(HardState(1, None, was_admitted=True))
    write = lane.issue(last_index=0, now=0)

    assert (HardState(1, None, was_admitted=True), 0) == (write.hard_state, lane.hard_state_seq)


@pytest.mark.parametrize("seq", [-1, 0, 1, 4])
def test_what_is_not_outstanding_cannot_become_durable(seq):
    lane = WriteQueue(durable_index=0)
    for term in (1, 2, 3):
        lane.record_hard_state(HardState(term, None))
        lane.issue(last_index=0, now=0)
    lane.complete(1, now=0)

    with pytest.raises(EventOutOfOrder, match=rf"Written\({seq}\) .* up to 3 .* up to 1 "):
        lane.complete(seq, now=0)

    assert 1 == lane.written_seq


def test_a_held_message_leaves_with_its_write_in_the_order_of_holding():
    lane = WriteQueue(durable_index=0)
    for term in (1, 2, 3):
        lane.record_hard_state(HardState(term, None))
        lane.issue(last_index=0, now=0)
    lane.delay_message(message(1), after_seq=2)
    lane.delay_message(message(2), after_seq=1)
    lane.delay_message(message(3), after_seq=3)

    assert [] == lane.complete(1, now=0)
    assert [message(1), message(2)] == lane.complete(2, now=0)
    assert [message(3)] == lane.complete(3, now=0)


def test_the_oldest_write_tells_whether_the_disk_hangs():
    lane = WriteQueue(durable_index=0)
    seen = [lane.has_hung(1000, 50)]

    for term, now in ((1, 100), (2, 200)):
        lane.record_hard_state(HardState(term, None))
        lane.issue(last_index=0, now=now)
    seen += [lane.has_hung(now, 50) for now in (150, 151)]
    lane.complete(1, now=0)
    seen += [lane.has_hung(now, 50) for now in (250, 251)]

    assert [False, False, True, False, True] == seen


def test_what_is_held_is_bounded():
    lane = WriteQueue(durable_index=0)
    lane.record_hard_state(HardState(1, None))
    lane.issue(last_index=0, now=0)

    for term in range(DELAYED_MESSAGES_MAX + 1):
        lane.delay_message(message(term), after_seq=1)

    assert [message(term) for term in range(DELAYED_MESSAGES_MAX)] == lane.complete(1, now=0)


steps = st.lists(
    st.one_of(
        st.tuples(st.just("append"), st.integers(1, 3)),
        st.tuples(st.just("truncate"), st.integers(0, 5)),
        st.tuples(st.just("complete"), st.integers(1, 4)),
    ),
    max_size=30,
)


@given(steps)
def test_durable_is_what_a_disk_that_performs_the_writes_shares_with_the_log(steps):
    """The lane's arithmetic against lists: entries are told apart by the step that made them."""
    lane = WriteQueue(durable_index=0)
    log = []
    disk = []
    queue = []

    for step, (what, number) in enumerate(steps):
        if what == "complete":
            if queue:
                done, queue = queue[:number], queue[number:]
                lane.complete(done[-1][0], now=0)
                disk = done[-1][1]
        else:
            if what == "truncate":
                log = log[: max(0, len(log) - number)]
                lane.record_truncation(len(log) + 1)
            log = [*log, *[step] * number]
            lane.record_entries(())
            write = lane.issue(last_index=len(log), now=step)
            queue.append((write.seq, log))

        shared = next((i for i, (a, b) in enumerate(zip(log, disk, strict=False)) if a != b), None)
        expected = min(len(log), len(disk)) if shared is None else shared
        assert lane.durable_index <= expected
        if not queue:
            assert len(log) == lane.durable_index
