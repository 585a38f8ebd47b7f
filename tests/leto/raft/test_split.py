"""Learners become a cluster of their own."""

import pytest

from leto.raft.actions import Refusal, Refused
from leto.raft.configuration import ChangeRole, MemberRole
from leto.raft.entries import Command
from leto.raft.errors import EventOutOfOrder
from leto.raft.events import SplitApplied
from leto.raft.messages import ReadIndex, ReadIndexResponse
from leto.raft.types import EntryId, NodeId
from tests.support.hosts import append

NEW_CLUSTER = 77


@pytest.fixture
def configuration(make):
    return make.configuration(1, 2, 3, dividing=[4, 5])


@pytest.fixture
def learner(make, configuration):
    """A splitting member that is applying three entries, of which the second is the split entry."""
    host = make.host(4, configuration=configuration)
    host.receive(1, append(*make.entries(1, 1, 2), term=2, commit=3))
    host.written()
    return host


def divided(index):
    return SplitApplied(index=index, cluster_id=NEW_CLUSTER, first_command=b"begin")


def test_one_write_cuts_the_log_begins_the_new_one_and_names_the_cluster(learner, make):
    learner.handle(divided(2))

    (write,) = learner.writes
    assert (3, NEW_CLUSTER) == (write.truncate_from, write.cluster_id)
    assert [(EntryId(1, 3), make.configuration(4, 5)), (EntryId(1, 4), Command(b"begin"))] == [
        (entry.id, entry.payload) for entry in write.entries
    ]
    assert (2, 2, None) == (
        learner.status.commit_index,
        learner.status.last_applied,
        learner.status.leader,
    )


def test_a_read_that_the_old_leader_has_allowed_for_a_later_index_is_refused(learner):
    read = learner.read()
    (asked,) = learner.sent(ReadIndex)
    learner.receive(1, ReadIndexResponse(term=2, read_id=asked.read_id, index=3))

    learner.handle(divided(2))

    assert isinstance(learner.answers[read], Refused)


def test_only_a_dividing_member_divides_and_only_at_an_entry_that_it_applies(
    learner, make, configuration
):
    voter = make.host(2, configuration=configuration)
    voter.receive(1, append(*make.entries(1), commit=1))
    voter.written()

    for host, index in ((learner, 4), (voter, 1)):
        with pytest.raises(EventOutOfOrder):
            host.handle(divided(index))


def test_a_dividing_member_gets_no_vote_and_no_snapshot_replaces_its_entry(make):
    leader = make.host(1, configuration=make.configuration(1, dividing=[4]))
    leader.tick()
    leader.work_all()

    requests = [
        leader.change(ChangeRole(NodeId(4), role))
        for role in (MemberRole.VOTER, MemberRole.JOINING)
    ]
    requests.append(leader.request_snapshot())

    assert [Refusal.SPLIT_PENDING] * 3 == [leader.answers[one].refusal for one in requests]
