"""A run's digest tells runs apart, and every event has words."""

from typing import get_args

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from leto.raft.events import Event, MessageReceived
from leto.raft.messages import AppendEntries, AppendEntriesResponse, Conflict, Message
from leto.raft.types import EntryId, NodeId
from leto_sim.reports.trace import (
    TRACE_LINES,
    Halted,
    Journal,
    _build_canonicalizer,
    canonical,
    describe_event,
    describe_message,
)
from leto_sim.world.time import Scheduler
from tests.support.observed import entry

APPEND = AppendEntries(
    term=3, round=7, prev=EntryId(2, 5), entries=(entry(3, 6, b"a"),), leader_commit=4, lease_us=8
)


def journal_of(*events, where=b"id1"):
    journal = Journal(Scheduler(), tuple)
    for event in events:
        journal.record_event(where, event)
    return journal


def test_another_event_order_or_place_is_another_digest():
    journals = [journal_of(b"a", b"b"), journal_of(b"b", b"a"), journal_of(b"a")]
    journals += [journal_of(b"a", where=b"id2"), journal_of(b"a", b"b")]

    assert 4 == len({journal.digest for journal in journals})


def test_a_digest_is_the_same_everywhere():
    """Recorded once: neither the process nor the Python may change it."""
    journal = Journal(Scheduler(), tuple)
    for number in range(300):
        journal.record_event("id1", ("append", 2**63 + number, -1, (number, b"x")))

    assert "16c7fad68b1914ce8d60d9a1d8e6d4bd" == journal.digest == journal.digest


def test_a_traced_run_keeps_its_last_lines_and_halts_where_its_user_wants():
    journal = Journal(Scheduler(), tuple, traced=True)
    journal.halt_at = TRACE_LINES + 5

    def go_on():
        for number in range(TRACE_LINES + 9):
            journal.log_event(f"event {number}")

    with pytest.raises(Halted):
        go_on()

    assert TRACE_LINES == len(journal.last_events)
    assert f"* event {TRACE_LINES + 4}" == journal.last_events[-1].text


def test_an_entry_is_found_where_it_was_first_in_a_log():
    journal = Journal(Scheduler(), tuple, traced=True)
    for number, written in enumerate([entry(1, 6, b"a"), entry(3, 6, b"a"), entry(1, 6, b"a")]):
        journal.on_entries_written([written], number + 1)
        journal.log_event(f"event {number + 1}")

    found = [journal.lines_about(told, ()) for told in ("6@1 is gone", "as of entry 6", "6@2")]

    assert [[1], [2], []] == [[line.event for line in lines] for lines in found]


def test_messages_that_are_taken_apart_by_hand_have_all_their_fields():
    conflict = Conflict(EntryId(2, 5), EntryId(1, 1))
    refusal = AppendEntriesResponse(term=3, round=1, match_index=0, conflict=conflict)

    by_hand = [canonical(APPEND), canonical(refusal)]

    assert [
        _build_canonicalizer(AppendEntries)(APPEND),
        _build_canonicalizer(type(refusal))(refusal),
    ] == by_hand


@given(st.data())
@settings(max_examples=5)
@pytest.mark.parametrize("kind", get_args(Event))
def test_every_event_has_a_form_and_words(kind, data):
    event = data.draw(st.from_type(kind))

    assert kind.__name__ == canonical(event)[0]
    assert describe_event(event, str)


@pytest.mark.extended
@given(st.data())
@settings(max_examples=5)
@pytest.mark.parametrize("kind", get_args(Message))
def test_every_message_has_words(kind, data):
    message = data.draw(st.from_type(kind))

    assert f"< id2 {describe_message(message)}" == describe_event(
        MessageReceived(NodeId(2), message), "id{}".format
    )


def test_an_append_tells_where_it_stands():
    assert "AppendEntries t3 5@2 [6@3] commit 4" == describe_message(APPEND)
