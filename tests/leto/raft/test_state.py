"""All that a node knows."""

import attrs
import pytest

from leto.raft.configuration import Configuration
from leto.raft.role_changes import become_follower
from leto.raft.state import FAST_FAILOVER_TIMEOUT_MAX_US, FAST_FAILOVER_TIMEOUT_MIN_US
from leto.raft.types import NodeId


@pytest.fixture
def state(make):
    return make.host().node._state


def test_no_two_ids_are_the_same_in_any_life(make):
    lives = [make.host()]
    lives += [lives[0].restarted(), lives[0].restarted().restarted()]

    ids = [life.node._state.new_id() for life in lives for _ in range(100)]

    assert len(ids) == len(set(ids))


def test_patience_is_longer_for_each_step_below_the_best_priority(make):
    def patience(*priorities):
        members = [attrs.evolve(make.member(n), priority=p) for n, p in enumerate(priorities, 1)]
        host = make.host(configuration=Configuration(tuple(members)))
        return host.node._state.election_timeout()

    best = patience(2, 1, 1)

    assert [best, best + 500_000, best + 1_000_000] == [
        patience(2, 2, 1),
        patience(1, 2, 2),
        patience(1, 2, 3),
    ]


def test_a_campaign_for_a_dead_leaders_place_is_repeated_soon(state):
    state.fast_failover_since = state.now

    hurried = [state.campaign_timeout() for _ in range(100)]

    assert all(
        FAST_FAILOVER_TIMEOUT_MIN_US <= timeout < FAST_FAILOVER_TIMEOUT_MAX_US
        for timeout in hurried
    )
    assert len(set(hurried)) > 50
    state.now += 200_000
    assert state.campaign_timeout() >= 200_000 + FAST_FAILOVER_TIMEOUT_MIN_US
    state.now += state.config.election_timeout_max_us
    assert state.campaign_timeout() >= state.config.election_timeout_min_us


def test_whoever_follows_again_is_in_no_hurry(state):
    state.fast_failover_since = state.now
    become_follower(state, 1, None)
    still = state.is_in_fast_failover

    become_follower(state, 1, NodeId(2))

    assert (True, False) == (still, state.is_in_fast_failover)
