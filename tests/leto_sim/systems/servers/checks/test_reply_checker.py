"""For each promise to clients, the shortest history that breaks it."""

from contextlib import nullcontext

import pytest

from leto.raft.entries import Command, Entry
from leto.raft.types import EntryId
from leto_sim.lincheck.strings import KeyCommand, Verb
from leto_sim.systems.servers.checks.history import History
from leto_sim.systems.servers.checks.reply_checker import ReplyChecker, RequestOutcome
from leto_sim.world.result import PropertyViolated

WRITE, READ, STALE = "write", "read", "stale read"
PLACES = {b"<a.1>": 0, b"<a.2>": 1}


def entry(index, data=b"", stamp_ms=0, term=1):
    data = b"\x01" + stamp_ms.to_bytes(8, "big") + data
    return Entry(EntryId(term=term, index=index), Command(data))


@pytest.fixture
def promises():
    """A client has asked for one write."""
    promises = ReplyChecker()
    promises.on_request(b"<a.1>")
    return promises


def test_acknowledged_write_that_is_in_no_log_is_lost(promises):
    promises.on_outcome(b"<a.1>", RequestOutcome.ACKNOWLEDGED)

    with pytest.raises(PropertyViolated, match="acknowledged writes survive"):
        promises.check_acknowledged_applied()


def test_acknowledged_write_survives(promises):
    promises.on_outcome(b"<a.1>", RequestOutcome.ACKNOWLEDGED)
    promises.on_applied([entry(1, b"SET k <a.1>", stamp_ms=7)])
    promises.on_applied([entry(1, b"SET k <a.1>")])  # by another node

    promises.check_acknowledged_applied()

    assert 7 == promises.latest_timestamp_ms


@pytest.mark.parametrize("is_told_first", [True, False])
def test_refused_write_is_never_applied(promises, is_told_first):
    steps = [
        lambda: promises.on_outcome(b"<a.1>", RequestOutcome.REJECTED),
        lambda: promises.on_applied([entry(1, b"<a.1>")]),
    ]
    first, second = steps if is_told_first else reversed(steps)
    first()

    with pytest.raises(PropertyViolated, match="rejected writes are never applied"):
        second()


@pytest.mark.parametrize("seconds,is_late", [([14, 90], False), ([16, 90], True)])
def test_a_write_is_late_by_the_slowest_clock(seconds, is_late):
    promises, clocks = ReplyChecker(), [0, 0]
    promises.clocks = lambda: list(clocks)
    promises.on_request(b"<a.1>")
    promises.on_outcome(b"<a.1>", RequestOutcome.UNKNOWN)
    clocks[:] = [second * 1_000_000 for second in seconds]
    promises.on_written([entry(1, b"<a.1>")])

    with pytest.raises(PropertyViolated, match="16 s") if is_late else nullcontext():
        promises.on_applied([entry(1, b"<a.1>")])


@pytest.mark.parametrize("process_ends", [False, True])
@pytest.mark.parametrize("seconds,is_late", [(14, False), (16, True)])
def test_a_write_of_a_program_is_late_after_the_program_gave_up(process_ends, seconds, is_late):
    promises, clocks = ReplyChecker(), [0]
    promises.clocks = lambda: list(clocks)
    end_process = promises.on_program_request(b"<a.1>")
    clocks[0] += 30_000_000
    if process_ends:
        end_process()
    else:
        promises.on_outcome(b"<a.1>", RequestOutcome.UNKNOWN)
    clocks[0] += seconds * 1_000_000
    end_process()  # a deadline that has started does not start again
    promises.on_written([entry(1, b"<a.1>")])

    with pytest.raises(PropertyViolated, match="16 s") if is_late else nullcontext():
        promises.on_applied([entry(1, b"<a.1>")])


@pytest.mark.parametrize("data", [b"<b.1>", b"<a.1> <a.1>"])
def test_only_what_was_asked_for_is_applied_and_once(promises, data):
    with pytest.raises(
        PropertyViolated, match="only writes sent by clients are applied, each at most once"
    ):
        promises.on_applied([entry(1, data)])


def test_what_is_given_up_with_a_quorum_is_owed_to_no_client(promises):
    promises.on_applied([entry(1, b"<a.1>")])
    cut = promises.on_forced_recovery(last_kept_index=0)
    promises.on_outcome(b"<a.1>", RequestOutcome.ACKNOWLEDGED)

    promises.check_acknowledged_applied()

    assert {b"<a.1>"} == cut.discarded == cut.applied
    assert not promises.may_be_applied(b"<a.1>---")


def test_a_pending_write_that_a_recovery_discards_may_be_forwarded_again_once(promises):
    promises.on_applied([entry(1, b"<a.1>")])
    recovery = promises.on_forced_recovery(last_kept_index=0)

    promises.on_applied([entry(1, b"<a.1>")])

    assert (set(), True) == (recovery.discarded, promises.may_be_applied(b"<a.1>"))
    with pytest.raises(PropertyViolated, match="applied twice"):
        promises.on_applied([entry(2, b"<a.1>")])


def test_an_acknowledged_write_that_a_recovery_discards_must_not_come_back(promises):
    promises.on_applied([entry(1, b"<a.1>")])
    promises.on_outcome(b"<a.1>", RequestOutcome.ACKNOWLEDGED)
    promises.on_forced_recovery(last_kept_index=0)

    with pytest.raises(PropertyViolated, match="is applied again"):
        promises.on_applied([entry(1, b"<a.1>")])


@pytest.mark.parametrize("last_kept_index", [0, 1])
def test_a_rejection_is_void_only_if_a_recovery_discards_an_earlier_entry(
    promises, last_kept_index
):
    promises.on_applied([entry(1, term=2)])
    promises.on_outcome(b"<a.1>", RequestOutcome.REJECTED)
    promises.on_forced_recovery(last_kept_index)

    with (
        pytest.raises(PropertyViolated, match="was rejected") if last_kept_index else nullcontext()
    ):
        promises.on_applied([entry(last_kept_index + 1, b"<a.1>")])


def test_a_forced_configuration_begins_another_history(promises):
    history = History(promises)
    for token in (b"<a.2>", b"<a.3>"):
        promises.on_request(token)
    kept, void = (
        history.begin_operation(b"k", KeyCommand(Verb.SET, t)) for t in (b"<a.1>", b"<a.2>")
    )
    history.end_operation(kept, RequestOutcome.ACKNOWLEDGED, b"OK")
    promises.on_applied([entry(1, b"<a.1>"), entry(2, b"<a.2>")])
    seen = history.begin_operation(b"k", KeyCommand(Verb.GET))
    history.end_operation(seen, RequestOutcome.ACKNOWLEDGED, b"<a.2>")
    history.on_forced_recovery(last_kept_index=1)
    history.end_operation(void, RequestOutcome.UNKNOWN)
    never = history.begin_operation(b"k", KeyCommand(Verb.SET, b"<a.3>"))
    history.end_operation(never, RequestOutcome.UNKNOWN)

    before, after = history.histories_to_check()

    assert [kept, seen, void] == [one.invoked for one in before]
    assert [kept] == [one.invoked for one in after]


def test_a_write_with_an_unknown_outcome_is_narrowed_to_end_when_it_was_applied(promises):
    history = History(promises)
    promises.on_request(b"<a.2>")
    applied, lost = (
        history.begin_operation(b"k", KeyCommand(Verb.SET, token)) for token in (b"<a.1>", b"<a.2>")
    )
    promises.on_applied([entry(1, b"<a.1>")])
    read = history.begin_operation(b"k", KeyCommand(Verb.GET))
    history.end_operation(read, RequestOutcome.ACKNOWLEDGED, b"<a.1>")
    history.close()

    narrowed = {one.invoked: one for one in history.narrow_to_log(history.operations)}

    assert applied <= narrowed[applied].returned < read
    assert narrowed[lost].returned is None
    assert narrowed[read] in history.operations
