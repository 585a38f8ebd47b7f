"""Each checker is shown the shortest history that violates its property, and none before that.

What happens is shown to `Checkers` alone, as a world does it: three nodes, whose logs, terms and
roles the tests set by hand.
"""

from contextlib import contextmanager

import attrs
import pytest

from leto.raft.actions import Answer, Committed, Readable, RoleName, Send, Write
from leto.raft.configuration import Configuration
from leto.raft.entries import Entry, HardState, SnapshotMark
from leto.raft.events import (
    CommandsProposed,
    ConfigurationForced,
    MessageReceived,
    Proposal,
    ReadPolicy,
    ReadRequested,
    TimerFired,
)
from leto.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    PreVote,
    PreVoteResponse,
    RequestVote,
    TimeoutNow,
)
from leto.raft.progress import Mode
from leto.raft.status import FollowerStatus
from leto.raft.types import BEFORE_LOG, EntryId, NodeId
from leto_sim.checkers import (
    Checkers,
    configuration,
    election,
    leases,
    log,
    recovery,
    requests,
    state_machine,
)
from leto_sim.checkers.checker import Checker
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import SECOND, Clock
from tests.support.observed import entry, node_with_log, started, voters

CANDIDATE, FOLLOWER, LEADER = RoleName.CANDIDATE, RoleName.FOLLOWER, RoleName.LEADER


@contextmanager
def violates(property_name):
    with pytest.raises(PropertyViolated) as caught:
        yield
    assert property_name == caught.value.property_name


class Cluster:
    """Three nodes, and what they do, with all that honest ones show by it."""

    def __init__(self, *logs):
        self.checkers = Checkers()
        self.nodes = [node_with_log(at, *terms) for at, terms in enumerate(logs, 1)]
        started(self.checkers, *self.nodes)
        self.now = 0
        for node in self.nodes:
            self.checkers.attach_clock(node, Clock(0), lambda: self.now)

    def orders(self, node, **write):
        write = Write(seq=1, **write)
        self.checkers.on_write_issued(node, write)
        node.memory_log.apply_write(write)
        return write

    def writes(self, node, **write):
        write = self.orders(node, **write)
        self.checkers.on_write_durable(node, write)
        node.durable_state.apply_write(write)

    def votes(self, node, term, candidate):
        node.status.current_term, node.status.voted_for = term, candidate.node_id
        self.writes(node, hard_state=HardState(term, candidate.node_id))

    def says(self, node, to, message):
        self.checkers.on_send(node, Send(to.node_id, message))

    def sounds_out(self, node, *grants):
        last = node.durable_state.last
        self.says(node, node, PreVote(term=node.status.current_term, round=1, last=last))
        for other in grants:
            answer = PreVoteResponse(term=other.status.current_term, round=1, vote_granted=True)
            self.says(other, node, answer)

    def plays(self, node, role):
        node.status.role = role
        self.checkers.check_state_change(node)

    def elects(self, node, *others, term):
        self.sounds_out(node, *others)
        self.votes(node, term, node)
        self.plays(node, CANDIDATE)
        for other in others:
            self.votes(other, term, node)
        self.plays(node, LEADER)
        node.status.leader = node.node_id

    def commits(self, node, index):
        node.status.commit_index = index
        self.checkers.check_state_change(node)

    def hears(self, node, sender, message):
        event = MessageReceived(sender.node_id, message)
        self.checkers.before_event(node, event)
        self.checkers.after_event(node, event, self.now)


@pytest.fixture
def cluster():
    """The first and the second node hold an entry of term 1, the third one holds none."""
    return Cluster((1,), (1,), ())


# --- elections ----------------------------------------------------------------------------


def test_a_term_has_one_leader(cluster):
    one, two, _three = cluster.nodes
    cluster.elects(one, two, term=2)
    two.status.role = LEADER

    with violates(election.ONE_LEADER):
        cluster.checkers.check_state_change(two)
    assert 1 == cluster.checkers.elections


def test_a_candidate_has_pre_votes_or_is_sent(cluster):
    one, two, three = cluster.nodes
    cluster.elects(one, two, term=2)
    cluster.says(one, two, TimeoutNow(term=2))
    cluster.votes(two, 3, two)
    cluster.plays(two, CANDIDATE)
    cluster.votes(three, 3, three)

    with violates(election.PRE_VOTE_QUORUM):
        cluster.plays(three, CANDIDATE)


def test_a_later_term_is_entered_but_for_candidates(cluster):
    one, two, _ = cluster.nodes
    cluster.hears(one, two, RequestVote(term=9, last=BEFORE_LOG))

    with violates(election.ADOPTS_LATEST_TERM):
        cluster.hears(one, two, answer_of(term=9))


def test_an_earlier_term_counts_for_nothing(cluster):
    one, two, _ = cluster.nodes
    late = MessageReceived(two.node_id, answer_of(term=0))
    cluster.checkers.before_event(one, late)
    cluster.checkers.after_event(one, late, 0)
    cluster.checkers.before_event(one, late)
    one.status.commit_index = 1

    with violates(election.STALE_TERM_IGNORED):
        cluster.checkers.after_event(one, late, 0)


def test_the_deferred_work_of_a_batch_is_not_blamed_on_a_stale_response(cluster):
    one, two, _ = cluster.nodes
    late = MessageReceived(two.node_id, answer_of(term=0))
    cluster.checkers.before_event(one, late, continues_batch=True)
    one.status.commit_index = 1

    cluster.checkers.after_event(one, late, 0)  # does not raise


def test_a_leader_steps_down_if_no_quorum_answers(cluster):
    one, two, _ = cluster.nodes
    cluster.elects(one, two, term=2)
    cluster.checkers.after_event(one, TimerFired(), 0)
    cluster.checkers.after_event(one, TimerFired(), SECOND // 4)

    with violates(election.CHECK_QUORUM):
        cluster.checkers.after_event(one, TimerFired(), 9 * SECOND)


def answer_of(*, term, match_index=0):
    return AppendEntriesResponse(term=term, round=1, match_index=match_index)


# --- logs ---------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "entries",
    [
        [entry(1, 1, b"other")],  # another content
        [entry(2, 1), entry(1, 2)],  # terms fall
    ],
)
def test_logs_match(cluster, entries):
    three = cluster.nodes[2]
    cluster.writes(cluster.nodes[0], truncate_from=1, entries=(entry(1, 1), entry(2, 2)))

    with violates(log.LOG_MATCHING):
        cluster.writes(three, entries=tuple(entries))


@pytest.mark.parametrize(
    "logs,property_name",
    [
        (((1,), (), ()), log.DURABLE_QUORUM),
        # Figure 3.7: the third one could be elected yet, and drop it.
        (((1, 2, 4), (1, 2), (1, 3)), log.LEADER_COMPLETENESS),
    ],
)
def test_an_entry_is_committed_once_it_cannot_be_lost(logs, property_name):
    cluster = Cluster(*logs)

    with violates(property_name):
        cluster.commits(cluster.nodes[0], min(len(logs[0]), 2))


def leave_joint_configuration(*, term, replicated):
    """In one event, a node becomes the only voter, and commits entries that the others lack."""
    cluster = Cluster((1,), (1,), ())
    one, two, _ = cluster.nodes
    joint = voters(1, outgoing=(1, 2, 3))
    entries = (Entry(EntryId(1, 2), joint), entry(term, 3), entry(term, 4))
    one.status.current_term, one.status.configuration = term, joint
    cluster.writes(one, entries=entries)
    cluster.writes(two, entries=entries[:replicated])
    cluster.commits(one, 1)

    one.status.configuration = voters(1)
    cluster.orders(one, entries=(Entry(EntryId(term, 5), voters(1)),))
    cluster.commits(one, 4)
    return cluster


@pytest.mark.parametrize("term,needed", [(1, 1), (2, 2)], ids=["same leader", "new leader"])
def test_the_old_voters_are_needed_only_until_a_joint_configuration_may_be_left(term, needed):
    """Every later leader needs the vote of the new voter, so it has that voter's entries."""
    cluster = leave_joint_configuration(term=term, replicated=needed)
    assert EntryId(term, 4) == cluster.checkers.committed_log.last

    with violates(log.DURABLE_QUORUM):
        leave_joint_configuration(term=term, replicated=needed - 1)


def test_a_lost_disk_counts_for_what_it_acknowledged(cluster):
    cluster.checkers.on_disk_lost(cluster.nodes[1].node_id)

    cluster.commits(cluster.nodes[0], 1)

    assert 1 == cluster.checkers.commits


# --- disks --------------------------------------------------------------------------------


def test_what_was_acknowledged_is_not_forgotten(cluster):
    one, two, _ = cluster.nodes
    cluster.says(two, one, answer_of(term=1, match_index=1))

    with violates(log.ACKNOWLEDGED_ENTRIES_KEPT):
        cluster.writes(two, truncate_from=1)
    two.durable_state.log.entries.clear()
    with violates(log.ACKNOWLEDGED_ENTRIES_KEPT):
        cluster.checkers.on_node_started(two)


def test_a_leader_counts_what_a_disk_holds(cluster):
    one, two, three = cluster.nodes
    cluster.elects(one, two, term=2)
    view = FollowerStatus(
        node_id=three.node_id,
        match_index=1,
        next_index=2,
        mode=Mode.REPLICATE,
        last_ack_at=0,
        acked_round=0,
        appends_in_flight=0,
        bytes_in_flight=0,
    )
    one.status.followers_by_id = {two.node_id: view}
    cluster.hears(one, two, answer_of(term=1))
    one.status.followers_by_id = {three.node_id: view}

    with violates(log.MATCH_INDEX_IS_DURABLE):
        cluster.hears(one, three, answer_of(term=1))


# --- state machines -----------------------------------------------------------------------


def test_only_committed_entries_are_applied_in_order(cluster):
    one, two, _ = cluster.nodes
    with violates(state_machine.STATE_MACHINE_SAFETY):
        cluster.checkers.safety.on_applied(one, (entry(1, 1),))
    cluster.commits(one, 1)
    cluster.checkers.safety.on_applied(one, (entry(1, 1),))

    with violates(state_machine.STATE_MACHINE_SAFETY):
        cluster.checkers.safety.on_applied(one, (entry(1, 1),))
    with violates(state_machine.STATE_MACHINE_SAFETY):
        cluster.checkers.safety.on_applied(two, (entry(1, 1, b"other"),))


# --- configurations -----------------------------------------------------------------------


def change(index, *node_ids, term=2):
    return Entry(EntryId(term, index), voters(*node_ids))


@pytest.mark.parametrize(
    "members,property_name",
    [
        ((1, 2, 3, 4), None),
        ((1, 4, 5), configuration.QUORUMS_INTERSECT),
        ((1, 2, 2), configuration.MEMBERS_ARE_DISTINCT),
    ],
)
def test_configurations_fit_together(cluster, members, property_name):
    appended = {"entries": (change(2, *members),)}
    if property_name is None:
        cluster.orders(cluster.nodes[0], **appended)
        return
    with violates(property_name):
        cluster.orders(cluster.nodes[0], **appended)


def test_a_change_waits_for_an_entry_of_its_term_and_for_the_one_before(cluster):
    one, two, _ = cluster.nodes
    cluster.commits(one, 1)
    cluster.elects(one, two, term=2)
    with violates(configuration.ONE_CHANGE_AT_A_TIME):
        cluster.orders(one, entries=(change(2, 1, 2),))
    for node in (one, two):
        cluster.writes(node, entries=(entry(2, 2),))
    cluster.commits(one, 2)
    cluster.orders(one, entries=(change(3, 1, 2),))

    with violates(configuration.ONE_CHANGE_AT_A_TIME):
        cluster.orders(one, entries=(change(4, 1, 2, 3),))


# --- requests -----------------------------------------------------------------------------


def asks(cluster, node, number, data=b"x"):
    cluster.checkers.on_request(node, CommandsProposed((Proposal(number, data),)))


def answers(cluster, node, number, outcome):
    cluster.checkers.on_answer(node, Answer(number, outcome))


def test_each_request_gets_one_answer_that_is_true(cluster):
    one = cluster.nodes[0]
    asks(cluster, one, 1)
    asks(cluster, one, 2, b"y")
    cluster.commits(one, 1)
    one.status.last_applied = 1
    cluster.checkers.on_applied(one, (entry(1, 1),))

    with violates(requests.ACKNOWLEDGED_SURVIVES):
        answers(cluster, one, 2, Committed(EntryId(1, 1)))
    answers(cluster, one, 1, Committed(EntryId(1, 1)))
    with violates(requests.ONE_ANSWER):
        answers(cluster, one, 1, Committed(EntryId(1, 1)))


def test_a_read_is_fresh_and_confirmed(cluster):
    one, two, _three = cluster.nodes
    cluster.commits(one, 1)
    cluster.elects(one, two, term=2)
    one.status.last_applied = 1
    cluster.says(two, one, answer_of(term=2))
    for number in (1, 2, 3):
        cluster.checkers.on_request(one, ReadRequested(number))

    with violates(requests.FRESH_READS):
        answers(cluster, one, 1, Readable(0))
    with violates(requests.READ_CONFIRMED_BY_QUORUM):
        answers(cluster, one, 2, Readable(1))
    cluster.says(two, one, answer_of(term=2))
    answers(cluster, one, 3, Readable(1))


# --- leases -------------------------------------------------------------------------------


def promise(cluster, node, leader, *, lease_us=SECOND):
    word = AppendEntries(
        term=2, round=1, prev=BEFORE_LOG, entries=(), leader_commit=0, lease_us=lease_us
    )
    cluster.hears(node, leader, word)
    cluster.says(node, leader, answer_of(term=2))
    node.status.promised_until = cluster.now + lease_us


def test_a_promise_is_kept(cluster):
    one, two, three = cluster.nodes
    cluster.elects(one, two, term=2)
    promise(cluster, two, one)
    cluster.votes(three, 3, three)
    two.memory_log.entries.clear()

    with violates(leases.PROMISES_KEPT):
        cluster.votes(two, 3, three)
    cluster.now = SECOND
    cluster.votes(two, 4, two)


def test_a_lease_rests_on_promises(cluster):
    one, two, _ = cluster.nodes
    cluster.elects(one, two, term=2)
    for node in (one, two):
        cluster.writes(node, entries=(entry(2, 2),))
    cluster.commits(one, 2)
    one.status.last_applied = 2
    for node in (one, two):  # a restart is to know of it
        node.durable_state.snapshot = SnapshotMark(
            configuration=attrs.evolve(voters(1, 2, 3), lease_us=SECOND)
        )
    promise(cluster, two, one)
    for number in (1, 2):
        cluster.checkers.on_request(one, ReadRequested(number, ReadPolicy.LEASE))
    answers(cluster, one, 1, Readable(2, ReadPolicy.LEASE, SECOND))

    with violates(leases.LEASES_PROMISED):
        answers(cluster, one, 2, Readable(2, ReadPolicy.LEASE, SECOND + 1))


# --- recovery -----------------------------------------------------------------------------


def forced(*node_ids):
    configuration = attrs.evolve(voters(*node_ids), is_forced=True)
    return {"entries": (Entry(EntryId(2, 2), configuration),)}


def test_an_operator_forces_what_was_ordered_and_loses_what_only_others_held():
    cluster = Cluster((1,), (1, 1), (1, 1))
    one, two, _ = cluster.nodes
    cluster.commits(two, 2)
    cluster.votes(one, 2, one)
    one.status.role = CANDIDATE
    with violates(recovery.FORCED_AS_ORDERED):
        cluster.orders(one, **forced(1))
    cluster.checkers.on_request(one, ConfigurationForced(1, (one.node_id,)))

    cluster.orders(one, **forced(1))

    assert 1 == cluster.checkers.commits
    assert [1] == [
        forcing.last_kept_index for forcing in cluster.checkers.forced_recoveries.recoveries
    ]


@pytest.mark.parametrize(
    "survivors,property_name",
    [((1, 2), recovery.ONLY_WITHOUT_QUORUM), ((1, 9), recovery.SURVIVORS_LOSE_NOTHING)],
)
def test_survivors_are_no_quorum_and_have_voted(cluster, survivors, property_name):
    one = cluster.nodes[0]
    cluster.votes(one, 2, one)
    one.status.role = CANDIDATE
    order = ConfigurationForced(1, tuple(map(NodeId, survivors)))
    cluster.checkers.on_request(one, order)

    with violates(property_name):
        cluster.orders(one, **forced(*survivors))


def test_a_survivor_that_stays_a_learner_has_voted_too(cluster):
    one = cluster.nodes[0]
    cluster.votes(one, 2, one)
    one.status.role = CANDIDATE
    order = ConfigurationForced(1, (NodeId(1), NodeId(9)), learners=(NodeId(9),))
    cluster.checkers.on_request(one, order)

    with violates(recovery.SURVIVORS_LOSE_NOTHING):
        cluster.orders(one, **forced(1))


def test_nothing_is_forced_by_a_node_that_has_a_leader(cluster):
    one, two, _ = cluster.nodes
    one.status.leader = two.node_id
    order = ConfigurationForced(1, (one.node_id,))
    cluster.checkers.before_event(one, order)
    one.status.role = CANDIDATE

    with violates(recovery.ONLY_WITHOUT_QUORUM):
        cluster.checkers.after_event(one, order, 0)


def test_has_quorum_counts_both_parts_of_a_joint_configuration():
    joint = voters(1, 2, 3, outgoing=(3, 4, 5))

    assert configuration.has_quorum(joint, {1, 3, 4}.__contains__)
    assert not configuration.has_quorum(joint, {1, 2, 3}.__contains__)
    assert not configuration.has_quorum(Configuration(), {1}.__contains__)


def test_an_added_checker_gets_the_hooks_that_it_overrides():
    seen = []

    class Observer(Checker):
        message_types = (PreVote,)

        def on_write_durable(self, node, write):
            seen.append(write.hard_state)

        def on_send(self, node, send):
            seen.append(type(send.message))

    cluster = Cluster([1], [1], [1])
    one, two, _ = cluster.nodes
    cluster.checkers.add(Observer())

    cluster.sounds_out(one, two)
    cluster.votes(one, 2, one)

    assert [PreVote, HardState(2, one.node_id)] == seen
