"""Chapter 4, changes of membership: what tests/traces does not tell."""

from itertools import combinations

import pytest

from leto.raft.actions import Committed, RoleName
from leto.raft.configuration import AddMember, ChangeRole, MemberRole, RemoveMember
from leto.raft.messages import RequestVote, RequestVoteResponse
from leto.raft.types import EntryId, NodeId
from tests.support.hosts import Make, member
from tests.support.situations import (
    campaigns,
    joint,
    pass_patience,
    question,
    vote,
    voters,
    with_newcomers,
)


@pytest.mark.parametrize("size", [1, 2, 3, 4, 5, 6])
def test_any_majority_overlaps_with_any_of_one_member_more(size):
    """§4.1, figure 4.3: Majorities before and after a change of one member share somebody."""
    everybody = range(1, size + 2)
    smaller, larger = Make.configuration(*everybody[:-1]), Make.configuration(*everybody)

    groups = [set(group) for length in everybody for group in combinations(everybody, length)]
    of_smaller = [group for group in groups if smaller.has_quorum(group.__contains__)]
    of_larger = [group for group in groups if larger.has_quorum(group.__contains__)]

    assert all(one & other & set(smaller.voters) for one in of_smaller for other in of_larger)


def test_a_round_is_what_the_log_held_when_it_began():
    """§4.2.1, figure 4.5: A round of catching up is what the log held when it began."""
    cluster = with_newcomers()
    cluster[1].change(AddMember(member(4, MemberRole.JOINING)))
    cluster.settle()
    cluster.beat(1)
    cluster[4].disk_is_stuck = True
    cluster[1].propose(b"came later")
    cluster.settle()

    cluster.beat(1)

    assert EntryId(1, 3) not in [e.id for e in cluster[4].disk.log]
    assert (1, 2, 3, 4) == voters(cluster[1])


def test_who_is_being_removed_deposes_nobody():
    """§4.2.3, figure 4.7: Who is being removed deposes nobody, though no other disk says so yet."""
    cluster = Make.cluster(1, 2, 3, 4)
    cluster.elect(4)
    cluster.beat(4)
    cluster[4].change(RemoveMember(NodeId(1)))
    cluster[4].outbox.clear()

    for number in (2, 3, 4):
        cluster[number].receive(1, RequestVote(term=2, last=EntryId(1, 1)))
    cluster.settle()

    assert [1, 1, 1] == [cluster[number].term for number in (2, 3, 4)]
    assert cluster[4].plays(RoleName.LEADER)


def test_a_vote_request_is_heard_once_the_leader_has_been_silent():
    """§4.2.3: RequestVote is heard when the least election timeout has passed since the leader's
    last word, and not before.
    """
    follower = with_newcomers()[2]
    patience_us = follower.config.election_timeout_min_us

    follower.receive(3, question(2, EntryId(1, 1)), after=patience_us - 1)
    too_early = follower.term
    follower.receive(3, question(2, EntryId(1, 1)), after=1)
    follower.written()

    assert (1, 2) == (too_early, follower.term)
    assert [True] == [m.vote_granted for m in follower.sent(RequestVoteResponse)]


@pytest.mark.parametrize("reached", [set[int](), {2}, {4}, {2, 3}, {2, 3, 4}], ids=str)
def test_a_leader_is_elected_whoever_has_the_new_configuration(reached):
    """§4.2.4: A leader is elected at every step of a change, whoever has the new configuration."""
    cluster = with_newcomers(blank=(4,))
    cluster[1].change(AddMember(member(4, MemberRole.LEARNER)))
    cluster.settle()
    cluster.cut_off = {2, 3, 4} - reached
    cluster[1].change(ChangeRole(NodeId(4), MemberRole.VOTER))
    cluster.settle()
    cluster.cut_off = {1}

    pass_patience(cluster)
    others = [cluster[number] for number in (2, 3, 4)]
    for host in others:
        if not any(other.plays(RoleName.LEADER) for other in others):
            host.tick()
            cluster.settle()

    (leader,) = [other for other in others if other.plays(RoleName.LEADER)]
    request = leader.propose(b"x")
    cluster.settle()
    assert isinstance(leader.answers[request], Committed)


def test_any_server_of_either_configuration_may_lead_meanwhile():
    """§4.3: While joint, anybody of either configuration may lead, and whoever does completes
    the change.
    """
    cluster = with_newcomers()
    cluster[1].change(AddMember(member(4)), RemoveMember(NodeId(3)))
    for _ in range(2):
        cluster.deliver()
        for number in (2, 3, 4):
            cluster[number].work_all()
    cluster.cut_off = {1}
    assert cluster[3].status.configuration.is_joint

    pass_patience(cluster)
    cluster[3].tick()
    while not cluster[3].plays(RoleName.LEADER):
        assert any([*(host.work() for host in cluster.hosts.values()), cluster.deliver()])
    cluster.settle()

    assert (1, 2, 4) == voters(cluster[2])
    assert RoleName.FOLLOWER is cluster[3].role  # it was to leave, and has


def test_while_joint_an_election_needs_both_majorities():
    """§4.3: While joint, votes and commitment need a majority of each."""
    host = campaigns(Make.host(configuration=joint(old=(1, 2, 3), new=(1, 4, 5))), 2, 4)

    for number in (4, 5):
        host.receive(number, vote(1))
    with_the_new = host.role
    host.receive(3, vote(1))

    assert (RoleName.CANDIDATE, RoleName.LEADER) == (with_the_new, host.role)
