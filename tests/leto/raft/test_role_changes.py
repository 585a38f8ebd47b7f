"""The roles of a node, and the one door between them (figure 3.3)."""

import pytest

from leto.raft.role_changes import become_follower, become_pre_candidate, vote_for
from leto.raft.roles import Follower
from leto.raft.types import BEFORE_LOG, EntryId, NodeId


@pytest.fixture
def state(make):
    """Of the first of three voters, in term 3, which has not voted."""
    return make.host(term=3).node._state


def test_terms_never_go_back(state):
    with pytest.raises(AssertionError, match="term went back: 2 < 3"):
        become_follower(state, 2, None)


def test_a_node_votes_once_in_a_term(state):
    vote_for(state, NodeId(2), BEFORE_LOG)

    with pytest.raises(AssertionError, match="one vote a term"):
        vote_for(state, NodeId(3), BEFORE_LOG)


def test_a_removed_node_never_campaigns(state):
    state.node_id = NodeId(9)

    with pytest.raises(AssertionError, match="a removed node never campaigns"):
        become_pre_candidate(state, 7)


@pytest.mark.parametrize(
    "heard_at, since",
    [(None, 3), (2, 3), (4, 5)],
    ids=["it had none", "it had lost it before", "it has heard of one since"],
)
def test_who_was_put_off_has_been_without_a_leader_for_as_long(state, heard_at, since):
    state.role = Follower(leader=None, deadline=5, leader_seen_at=heard_at, postponed_since=3)
    state.now = 5

    role = become_pre_candidate(state, 7)

    assert since == role.since


def test_a_vote_goes_to_no_log_that_is_behind(make):
    state = make.host(log=make.entries(1, 2)).node._state

    with pytest.raises(AssertionError, match="its log ends with 9@1, ours with 2@2"):
        vote_for(state, NodeId(2), EntryId(1, 9))
