"""Changing who belongs to the cluster (chapter 4)."""

import attrs
import pytest

from leto.raft.actions import Committed, Refusal, Refused
from leto.raft.configuration import (
    AddMember,
    ChangeAddress,
    ChangeLease,
    ChangePriority,
    ChangeRole,
    Member,
    MemberRole,
    RemoveMember,
)
from leto.raft.events import TransferRequested
from leto.raft.leases import LEASE_MAX_US
from leto.raft.types import EntryId, NodeId
from leto.wire import decode_stored, encode_stored
from tests.support.hosts import matched, member
from tests.support.situations import led

VOTER, LEARNER, JOINING = MemberRole.VOTER, MemberRole.LEARNER, MemberRole.JOINING


def role_of(host, number):
    member = host.status.configuration.member(NodeId(number))
    return None if member is None else member.role


@pytest.fixture
def cluster(make):
    """Three voters and an empty fourth node. The first leads, and all have committed its no-op."""
    cluster = make.cluster(blank=[4])
    cluster.elect(1)
    cluster.beat(1)
    return cluster


# --- when a change may be proposed ---------------------------------------------------


def test_no_change_while_leadership_is_handed_over(cluster, make):
    leader = cluster[1]
    leader.propose(b"x")
    leader.execute(lambda request_id: TransferRequested(request_id, NodeId(2)))

    request = leader.change(AddMember(make.member(4)))

    assert Refused(Refusal.TRANSFER_PENDING, NodeId(1)) == leader.answers[request]


@pytest.mark.parametrize(
    "change, refusal",
    [
        (AddMember(Member(node_id=NodeId(2), name="x", address="x:1")), Refusal.ALREADY_MEMBER),
        (AddMember(Member(node_id=NodeId(9), name="id2", address="x:1")), Refusal.ALREADY_MEMBER),
        (
            AddMember(Member(node_id=NodeId(9), name="x", address="host2:15379")),
            Refusal.ALREADY_MEMBER,
        ),
        (ChangeAddress(NodeId(1), "host2:15379"), Refusal.ALREADY_MEMBER),
        (ChangeAddress(NodeId(9), "host9:15379"), Refusal.NOT_A_MEMBER),
        (ChangeRole(NodeId(9), VOTER), Refusal.NOT_A_MEMBER),
        (ChangePriority(NodeId(9), 1), Refusal.NOT_A_MEMBER),
        (RemoveMember(NodeId(9)), Refusal.NOT_A_MEMBER),
        (ChangeLease(-1), Refusal.LEASE_TOO_LONG),
        (ChangeLease(LEASE_MAX_US + 1), Refusal.LEASE_TOO_LONG),
    ],
)
def test_a_change_that_does_not_fit_is_refused(cluster, change, refusal):
    leader = cluster[1]

    request = leader.change(change)

    assert {request: Refused(refusal, NodeId(1))} == leader.answers
    assert [] == leader.writes


def test_changes_fit_in_their_order(cluster, make):
    leader = cluster[1]
    moved = attrs.evolve(make.member(4), address=make.member(2).address)

    wrong = leader.change(AddMember(moved), RemoveMember(NodeId(2)))
    assert Refused(Refusal.ALREADY_MEMBER, NodeId(1)) == leader.answers[wrong]
    right = leader.change(RemoveMember(NodeId(2)), AddMember(moved))
    cluster.settle()

    assert Committed(EntryId(1, 3)) == leader.answers[right]
    assert moved == leader.status.configuration.member(NodeId(4))


def test_somebody_who_may_lead_stays(cluster):
    leader = cluster[1]
    leader.change(*(ChangePriority(NodeId(other), 0) for other in (2, 3)))
    cluster.settle()

    for change in (
        ChangePriority(NodeId(1), 0),
        RemoveMember(NodeId(1)),
        ChangeRole(NodeId(1), LEARNER),
    ):
        request = leader.change(change)

        assert Refused(Refusal.NOBODY_TO_LEAD, NodeId(1)) == leader.answers[request]


# --- joint configurations ------------------------------------------------------------


def test_nobody_is_promoted_while_a_joint_configuration_waits_to_be_left(cluster, make):
    leader = cluster[1]
    leader.change(
        RemoveMember(NodeId(3)), AddMember(make.member(4)), AddMember(make.member(5, JOINING))
    )
    leader.execute(lambda request_id: TransferRequested(request_id, NodeId(2)))
    leader.written()
    for sender in (3, 4, 5):
        leader.receive(sender, matched(2))

    until_given_up(leader, 3, 4, 5)

    assert not leader.status.configuration.is_joint
    assert JOINING is role_of(leader, 5)


def until_given_up(leader, *followers):
    """Let the transfer's time pass, while the leader keeps its quorum."""
    give_up_at = leader.now + leader.config.election_timeout_max_us
    while leader.now < give_up_at:
        leader.tick()
        for follower in followers:
            leader.receive(follower, matched(1))


def test_a_joint_configuration_is_left_though_a_transfer_put_it_off(cluster, make):
    leader = cluster[1]
    request = leader.change(RemoveMember(NodeId(3)), AddMember(make.member(4)))
    leader.execute(lambda request_id: TransferRequested(request_id, NodeId(2)))
    leader.written()
    for sender in (3, 4):
        leader.receive(sender, matched(2))
    assert leader.status.committed_configuration.is_joint

    until_given_up(leader, 3, 4)

    assert make.configuration(1, 2, 4) == leader.status.configuration
    leader.written()
    leader.receive(4, matched(3))
    leader.work_all()
    assert Committed(EntryId(1, 3)) == leader.answers[request]


def test_what_the_new_voters_have_is_committed_as_soon_as_the_old_ones_have_left(cluster):
    leader = cluster[1]
    leader.change(RemoveMember(NodeId(2)), RemoveMember(NodeId(3)))
    leader.propose(b"x")
    while leader.writes:
        leader.written()

    leader.receive(2, matched(2))

    assert not leader.status.configuration.is_joint
    assert 3 == leader.status.commit_index


def test_a_joining_member_that_lags_behind_is_not_promoted(cluster, make):
    leader = cluster[1]
    leader.change(AddMember(make.member(4, JOINING)))
    cluster.settle()
    cluster[4].disk_is_stuck = True
    for _ in range(3):
        leader.propose(b"x")
        cluster.beat(1)

    assert JOINING is role_of(leader, 4)
    cluster[4].disk_is_stuck = False
    cluster.settle()
    cluster.beat(1)
    cluster.beat(1)
    assert VOTER is role_of(leader, 4)


# --- removal -------------------------------------------------------------------------


def test_a_removed_member_that_is_dead_is_forgotten_in_time(cluster):
    leader = cluster[1]
    cluster.cut_off = {3}
    since = leader.now
    leader.change(RemoveMember(NodeId(3)))
    cluster.settle()

    while 3 in [follower.node_id for follower in leader.status.followers]:
        cluster.beat(1)

    assert leader.config.election_timeout_max_us < leader.now - since <= 2_200_000


def test_a_member_is_not_forgotten_while_its_removal_may_be_rolled_back(cluster):
    leader = cluster[1]

    leader.change(RemoveMember(NodeId(3)))

    assert [2, 3] == [follower.node_id for follower in leader.status.followers]


def test_a_member_that_is_added_again_is_not_forgotten(cluster, make):
    leader = cluster[1]
    cluster.cut_off = {3}
    leader.change(RemoveMember(NodeId(3)))
    cluster.settle()
    leader.change(AddMember(make.member(3, LEARNER)))
    cluster.settle()

    for _ in range(25):
        cluster.beat(1)

    assert [2, 3] == [follower.node_id for follower in leader.status.followers]


@pytest.mark.parametrize(
    "fields",
    [
        {"node_id": 1 << 64},
        {"node_id": -1},
        {"priority": -1},
        {"priority": 1 << 32},
        {"name": "é" * (1 << 15)},
        {"address": "\ud800"},
    ],
)
def test_a_member_that_could_not_be_stored_is_refused(fields):
    leader = led()[1]

    request = leader.change(AddMember(attrs.evolve(member(4, MemberRole.LEARNER), **fields)))

    assert Refused(Refusal.INVALID_MEMBER, NodeId(1)) == leader.answers[request]


def test_the_largest_member_that_is_accepted_can_be_stored():
    leader = led()[1]
    largest = attrs.evolve(member((1 << 64) - 1), priority=(1 << 32) - 1, name="n" * 65_535)

    refused = leader.change(ChangePriority(NodeId(2), -1))
    leader.change(AddMember(largest))

    assert Refused(Refusal.INVALID_MEMBER, NodeId(1)) == leader.answers[refused]
    (entry,) = leader.writes[0].entries
    assert entry == decode_stored(encode_stored(entry))
