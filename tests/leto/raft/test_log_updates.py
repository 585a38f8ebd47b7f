"""The only ways in which a node's log changes."""

import pytest

from leto.raft.entries import HardState, SnapshotMark
from leto.raft.log_updates import replace_log, truncate_log
from leto.raft.traces.cluster import ConfigurationAppended, ConfigurationRolledBack
from leto.raft.traces.elections import BecameFollower
from leto.raft.traces.log import EntriesAppended, LogTruncated
from leto.raft.types import EntryId, NodeId
from tests.support.hosts import append


def state_of(make, voters, *log):
    """Of the first node, which has committed the first entry of its log."""
    state = make.host(voters=voters, log=log).node._state
    state.commit_index = 1
    return state


def test_a_committed_entry_is_never_dropped(make):
    state = state_of(make, (1, 2), *make.entries(1, 1))
    mark = SnapshotMark(last_included=EntryId(1, 1), configuration=make.configuration(1))

    with pytest.raises(AssertionError, match="1 is committed"):
        truncate_log(state, 1)
    with pytest.raises(AssertionError, match="a snapshot covers what it replaces"):
        replace_log(state, mark)


def test_a_configuration_that_comes_and_goes_is_traced(make):
    host = make.host(traced=True)

    host.receive(2, append(make.entry(1, 1, make.configuration(1, 2))))
    host.receive(3, append(*make.entries(2), term=2))

    assert [
        EntriesAppended(EntryId(1, 1), EntryId(1, 1)),
        ConfigurationAppended(1, (NodeId(1), NodeId(2)), ()),
        LogTruncated(1),
        ConfigurationRolledBack(1, 0),
        EntriesAppended(EntryId(2, 1), EntryId(2, 1)),
    ] == [record for record in host.records if not isinstance(record, BecameFollower)]


def test_what_a_truncation_leaves_still_says_that_it_was_admitted(make):
    """The next configuration showed that the one before it was committed."""
    joined = make.entry(1, 1, make.configuration(1, 2))
    removed = make.entry(2, 1, make.configuration(2))
    state = state_of(make, (2,), joined, removed)

    truncate_log(state, 2)

    assert state.was_admitted
    write = state.write_queue.issue(1, 0)
    assert (2, HardState(1, None, was_admitted=True)) == (write.truncate_from, write.hard_state)
