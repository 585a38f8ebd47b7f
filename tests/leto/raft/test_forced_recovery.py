"""Going on after a quorum was lost for good, on an operator's word."""

import attrs
import pytest

from leto.raft.actions import Committed, Refusal, Refused, RoleName, Unknown
from leto.raft.configuration import ChangePriority, ChangeRole, Configuration, MemberRole
from leto.raft.events import ConfigurationForced, PeerGone
from leto.raft.messages import RequestVote, RequestVoteResponse
from leto.raft.types import BEFORE_LOG, EntryId, NodeId
from tests.support.hosts import Host, append


def force(host, *survivors, learners=()):
    return host.execute(
        lambda request_id: ConfigurationForced(
            request_id, tuple(map(NodeId, survivors)), learners=learners
        )
    )


@pytest.fixture
def cluster(make):
    """Five voters of which three are gone for good, the leader among them."""
    cluster = make.cluster(1, 2, 3, 4, 5)
    cluster.elect(1).propose(b"x")
    cluster.settle()
    cluster.beat(1)
    cluster.cut_off = {1, 2, 3}
    return cluster


def despair(host):
    """Let the host ask in vain for an election timeout, or wait for so long if it may not ask."""
    host.tick()
    since = host.now
    while host.now - since < host.config.election_timeout_max_us:
        host.tick()
    assert not host.plays(RoleName.CANDIDATE)
    host.outbox.clear()
    return host


@pytest.fixture
def survivor(cluster):
    """The last of them, which has asked in vain."""
    return despair(cluster[5])


def vote(host, voter, *, granted=True):
    host.receive(voter, RequestVoteResponse(term=host.term, vote_granted=granted))


def learn(host, *log):
    """Let the host have what the leader appended last, and despair."""
    host.receive(1, append(*log, prev=EntryId(1, 2), round_=9, commit=2))
    host.work_all()
    return despair(host)


# --- what is refused -----------------------------------------------------------------


@pytest.mark.parametrize(
    "survivors, refusal", [((5, 9), Refusal.NOT_A_MEMBER), ((4,), Refusal.CANNOT_LEAD)]
)
def test_survivors_are_members_and_the_node_that_is_asked_is_one(survivor, survivors, refusal):
    request = force(survivor, *survivors)

    assert {request: Refused(refusal)} == survivor.answers


def test_an_order_that_comes_while_another_is_carried_out_is_told_so(survivor):
    first = force(survivor, 4, 5)

    again = force(survivor, 4, 5)

    assert {again: Refused(Refusal.CHANGE_PENDING)} == survivor.answers
    assert first < again


def test_a_survivor_whose_own_removal_is_not_committed_is_one(make, cluster):
    """What is not committed may be rolled back (§4.1), and it may be all there is."""
    survivor = learn(cluster[5], make.entry(3, 1, make.configuration(1, 2, 3, 4)))

    request = force(survivor, 5)
    survivor.work_all()

    assert request in survivor.answers
    assert (5,) == survivor.status.configuration.voters


def test_a_removal_that_is_committed_for_certain_is_final(make, cluster):
    """Another change follows it, and no leader proposes that before (§4.1)."""
    removal = make.entry(3, 1, make.configuration(1, 2, 3, 4))
    survivor = learn(cluster[4], removal, make.entry(4, 1, make.configuration(1, 2, 4)))

    request = force(survivor, 4, 5)

    assert {request: Refused(Refusal.NOT_A_MEMBER)} == survivor.answers
    assert {1, 2, 3, 4} == survivor.status.possible_members.keys()


def test_who_takes_another_s_place_does_not_survive_beside_it(make, cluster):
    *members, heir = make.configuration(1, 2, 3, 4, 6).members
    replacement = Configuration((*members, attrs.evolve(heir, name=make.member(5).name)))
    survivor = learn(cluster[4], make.entry(3, 1, replacement))

    request = force(survivor, 4, 5, 6)

    assert {request: Refused(Refusal.ALREADY_MEMBER)} == survivor.answers


# --- what ends it --------------------------------------------------------------------


@pytest.mark.parametrize(
    "happens, refused",
    [
        (lambda host: vote(host, 4, granted=False), Refused(Refusal.SURVIVOR_SILENT)),
        (lambda host: host.receive(1, append(term=2)), Refused(Refusal.QUORUM_ALIVE, NodeId(1))),
        (Host.fail, Refused(Refusal.FAILED)),
    ],
    ids=["a survivor refuses", "a leader speaks", "its disk fails"],
)
def test_an_attempt_that_cannot_succeed_ends_at_once(survivor, happens, refused):
    request = force(survivor, 4, 5)
    survivor.work_all()

    happens(survivor)

    assert {request: refused} == survivor.answers


def test_a_survivor_that_has_promised_a_leader_keeps_its_word(cluster, survivor):
    voter = cluster[4]
    voter.receive(1, append(round_=9, lease_us=60_000_000))

    request = force(survivor, 4, 5)
    cluster.settle()
    survivor.tick()

    assert {request: Refused(Refusal.SURVIVOR_SILENT)} == survivor.answers
    assert 1 == voter.term


def test_who_has_promised_a_leader_does_not_stand_itself(survivor):
    survivor.node._state.promised_until = survivor.now + 1

    request = force(survivor, 5)

    assert {request: Refused(Refusal.QUORUM_ALIVE)} == survivor.answers


def test_who_has_a_quorums_votes_leads_and_forces_nothing(cluster, survivor, make):
    cluster.cut_off = {1, 2}

    request = force(survivor, 3, 4, 5)
    cluster.settle()

    assert survivor.plays(RoleName.LEADER)
    assert {request: Refused(Refusal.QUORUM_ALIVE, NodeId(5))} == survivor.answers
    assert make.configuration(1, 2, 3, 4, 5) == survivor.status.configuration


def test_a_forced_configuration_that_another_leader_replaces_is_unknown(survivor, make):
    request = force(survivor, 4, 5)
    survivor.work_all()
    vote(survivor, 4)
    assert survivor.plays(RoleName.LEADER)

    survivor.receive(1, append(make.entry(3, 9), prev=EntryId(1, 2), term=9, commit=3))
    survivor.work_all()

    assert {request: Unknown(NodeId(1))} == survivor.answers
    assert make.configuration(1, 2, 3, 4, 5) == survivor.status.configuration


# --- members without a vote ----------------------------------------------------------


@pytest.mark.parametrize("away", [set(), {2, 3, 4}], ids=["committed", "not committed"])
def test_who_has_lost_its_vote_has_it_again(cluster, make, away):
    cluster.cut_off = away
    cluster[1].change(*(ChangeRole(NodeId(n), MemberRole.LEARNER) for n in (4, 5)))
    cluster.settle()
    cluster.beat(1)
    cluster.cut_off = {1, 2, 3}
    survivor = despair(cluster[5])

    force(survivor, 4, 5)
    survivor.work_all()
    vote(survivor, 4)

    assert attrs.evolve(make.configuration(4, 5), is_forced=True) == survivor.status.configuration


def test_a_survivor_that_is_to_be_a_learner_must_consent_and_gets_no_vote(survivor):
    force(survivor, 4, 5, learners=(4,))
    survivor.work_all()
    assert not survivor.status.configuration.is_forced

    vote(survivor, 4)

    roles = [member.role for member in survivor.status.configuration.members]
    assert [MemberRole.LEARNER, MemberRole.VOTER] == roles


def test_the_node_that_leads_a_recovery_cannot_be_a_learner(survivor):
    request = force(survivor, 4, 5, learners=(5,))

    assert {request: Refused(Refusal.CANNOT_LEAD)} == survivor.answers


@pytest.fixture
def idle(cluster):
    """The last survivor, which never campaigns of itself: it has no priority."""
    cluster.cut_off = set()
    cluster[1].change(ChangePriority(NodeId(5), 0))
    cluster.settle()
    cluster.beat(1)
    cluster.cut_off = {1, 2, 3, 4}
    return cluster[5]


def test_a_survivor_of_priority_0_may_lead_from_now_on(idle):
    despair(idle)
    assert idle.plays(RoleName.FOLLOWER)

    force(idle, 5)
    idle.work_all()

    assert [1] == [member.priority for member in idle.status.configuration.members]
    assert idle.restarted().status.configuration.is_forced


def its_disk_hangs(host):
    host.disk_is_stuck = True
    host.receive(4, RequestVote(term=2, last=BEFORE_LOG))
    despair(host)


@pytest.mark.parametrize(
    "happens",
    [
        lambda _: None,
        Host.tick,
        lambda host: [host.handle(PeerGone(NodeId(1))), host.tick()],
        lambda host: despair(host).receive(1, append()),
        lambda host: despair(host).receive(4, RequestVote(term=2, last=EntryId(9, 9))),
        lambda host: its_disk_hangs(despair(host)),
    ],
    ids=["at once", "soon", "leader dead", "leader heard", "candidate heard", "disk hangs"],
)
def test_who_must_not_campaign_waits_for_as_long_as_others_ask(idle, happens):
    happens(idle)

    request = force(idle, 5)

    assert Refusal.QUORUM_ALIVE is idle.answers[request].refusal


def test_who_had_waited_is_in_despair_at_once_when_it_may_campaign(idle):
    despair(idle)
    force(idle, 4, 5)
    idle.work_all()
    idle.tick()  # no survivor has answered

    again = force(idle, 5)
    idle.work_all()

    assert Committed(EntryId(3, 4)) == idle.answers[again]
