"""Replication (§3.5): the leader's AppendEntries and the follower's consent."""

import attrs
import pytest

from leto.raft.actions import RoleName
from leto.raft.config import Config
from leto.raft.configuration import AddMember
from leto.raft.entries import ENTRY_OVERHEAD_BYTES, Entry, Noop
from leto.raft.events import DiskSpaceChanged, SnapshotRequested, TimerFired
from leto.raft.messages import (
    NO_SPACE,
    AppendEntries,
    AppendEntriesResponse,
    Conflict,
    PreVote,
    PreVoteResponse,
    TimeoutNow,
)
from leto.raft.progress import Mode
from leto.raft.types import BEFORE_LOG, EntryId
from tests.support.hosts import append, matched


def rejected(prev, hint, *, match_index=0):
    return AppendEntriesResponse(
        term=1, round=0, match_index=match_index, conflict=Conflict(prev, hint)
    )


def responses(host):
    return host.take_sent(AppendEntriesResponse)


def mode(leader, number):
    return next(f.mode for f in leader.status.followers if f.node_id == number)


# --- what the leader sends -----------------------------------------------------------


def test_the_window_counts_bytes_too(make):
    cluster = make.cluster(config=Config(bytes_in_flight_max=100))
    leader = cluster.elect(1)
    cluster.beat(1)

    leader.propose(bytes(100))
    leader.propose(b"waits")

    assert [2] == [message.entries[0].id.index for message in leader.sent(AppendEntries, to=2)]


def test_a_message_has_a_size_but_one_entry_always_goes(make):
    cluster = make.cluster(config=Config(append_bytes_max=2 * ENTRY_OVERHEAD_BYTES + 2))
    leader = cluster.elect(1)
    cluster.beat(1)

    leader.propose(b"a", b"b", bytes(1000), b"c")

    sent = leader.sent(AppendEntries, to=2)
    assert [[2, 3], [4], [5]] == [[e.id.index for e in m.entries] for m in sent]


# --- finding the match again ---------------------------------------------------------


def test_late_rejections_change_nothing(cluster):
    leader = cluster[1]
    leader.propose(b"x")
    leader.receive(2, matched(2))
    leader.outbox.clear()

    leader.receive(2, rejected(EntryId(1, 2), BEFORE_LOG))
    assert Mode.REPLICATE is mode(leader, 2)

    leader.propose(b"y")
    leader.propose(b"z")
    leader.receive(2, rejected(EntryId(1, 4), EntryId(1, 2)))
    assert Mode.PROBE is mode(leader, 2)
    leader.outbox.clear()
    leader.receive(2, rejected(EntryId(1, 4), BEFORE_LOG))
    assert [] == leader.outbox


def test_a_rejection_in_the_middle_of_a_snapshot_changes_nothing(make):
    cluster = make.cluster(config=Config(trailing_entries=0))
    cluster.cut_off = {3}
    leader = cluster.elect(1)
    leader.request_snapshot()
    leader.work_all()
    assert Mode.SNAPSHOT is mode(leader, 3)
    leader.outbox.clear()

    leader.receive(3, rejected(EntryId(1, 1), BEFORE_LOG))
    leader.propose(b"x")
    leader.tick()

    assert Mode.SNAPSHOT is mode(leader, 3)
    assert [(BEFORE_LOG, ())] == [(m.prev, m.entries) for m in leader.sent(AppendEntries, to=3)]


@pytest.mark.parametrize(
    "sender, response",
    [
        (9, matched(2)),  # a stranger
        (2, matched(2, round_=99)),  # of a round that has not begun
        (2, matched(3)),  # of more than there is
    ],
)
def test_an_acknowledgement_that_cannot_be_does_not_count(cluster, sender, response):
    leader = cluster[1]
    leader.propose(b"x")
    leader.written()
    before = leader.status.followers

    leader.receive(sender, response)

    assert (before, 1) == (leader.status.followers, leader.status.commit_index)


# --- the follower --------------------------------------------------------------------


def test_entries_that_are_compacted_here_agree(make):
    cluster = make.cluster(config=Config(trailing_entries=0))
    leader = cluster.elect(1)
    leader.propose(b"x", b"y")
    cluster.settle()
    cluster.beat(1)
    follower = cluster[2]
    follower.request_snapshot()
    follower.work_all()
    assert 4 == follower.status.first_index
    follower.outbox.clear()

    follower.receive(1, append(*make.entries(1, 1, 1, 1), commit=3))
    follower.work_all()

    assert [4] == [response.match_index for response in responses(follower)]


def test_entries_that_contradict_a_committed_one_are_ignored(make):
    """No leader can send them; whoever did is not one of ours."""
    follower = make.host(log=make.entries(1, 1))
    follower.receive(2, append(prev=EntryId(1, 2), commit=2))
    follower.work_all()
    follower.outbox.clear()

    follower.receive(2, append(make.entry(2, 3), prev=EntryId(1, 1), term=3))

    assert (EntryId(1, 2), []) == (follower.status.last_log, responses(follower))


@pytest.mark.parametrize("case", ["gap", "falling term", "future term", "future prev"])
def test_entries_that_are_no_log_are_ignored(make, case):
    follower = make.host(term=2)
    message = {
        "gap": append(make.entry(1, 1), make.entry(3, 1), term=2),
        "falling term": append(make.entry(1, 2), make.entry(2, 1), term=2),
        "future term": append(make.entry(1, 3), term=2),
        "future prev": append(prev=EntryId(3, 0), term=2),
    }[case]

    follower.receive(2, message)

    assert ([], []) == (follower.outbox, follower.writes)


def test_a_leader_that_leads_on_ends_the_search_for_another(make):
    follower = make.host(term=1)
    follower.receive(2, append())
    follower.receive(2, TimeoutNow(term=1, needs_space=True))
    (asked,) = follower.take_sent(PreVote, to=3)
    follower.now += follower.config.election_timeout_min_us

    follower.receive(2, append())
    follower.receive(3, PreVoteResponse(term=1, round=asked.round, vote_granted=True))

    assert follower.plays(RoleName.FOLLOWER)


# --- stepping down -------------------------------------------------------------------


def test_a_leaders_timer_that_fires_early_does_nothing(cluster):
    assert [] == cluster[1].handle(TimerFired(), after=1)


# --- a follower's disk is full -------------------------------------------------------


def fill_disk(host):
    host.handle(DiskSpaceChanged(has_room=False))


def no_room(match_index):
    return AppendEntriesResponse(term=1, round=0, match_index=match_index, conflict=NO_SPACE)


def test_a_full_disk_takes_only_the_entries_that_fit_into_its_reserve(make):
    follower, entries = make.host(term=1), [make.entry(index, 1, b"x") for index in (1, 2, 3)]
    reserve_bytes = 2 * entries[0].size_bytes
    follower.handle(DiskSpaceChanged(has_room=False, has_reserve=True, reserve_bytes=reserve_bytes))

    for _ in range(2):
        follower.receive(2, attrs.evolve(append(*entries), frees_space=True))

    assert 2 == follower.status.last_log.index


def test_a_full_disk_still_takes_what_is_rafts_own(make):
    follower = make.host(term=1)
    follower.receive(2, append(make.entry(1, 1, b"x")))
    follower.work_all()
    fill_disk(follower)
    follower.outbox.clear()
    opening = Entry(EntryId(1, 2), Noop())

    follower.receive(2, append(make.entry(1, 1, b"x"), opening, make.entry(3, 1, b"y")))
    follower.work_all()

    assert [no_room(2)] == responses(follower)
    assert EntryId(1, 2) == follower.status.last_log


def test_a_full_disk_compares_nothing_with_what_is_compacted(make):
    follower = make.host(term=1, config=Config(trailing_entries=0, trailing_bytes=0))
    follower.receive(2, append(make.entry(1, 1), make.entry(2, 1), commit=2))
    follower.work_all()
    follower.request_snapshot()
    follower.work_all()
    assert 3 == follower.status.first_index
    fill_disk(follower)
    follower.outbox.clear()

    follower.receive(2, append(make.entry(1, 1), make.entry(2, 1)))

    assert [no_room(2)] == responses(follower)


def test_what_is_rafts_own_goes_to_a_full_disk_too(cluster, make):
    leader = cluster[1]
    leader.receive(2, no_room(1))
    leader.outbox.clear()

    leader.change(AddMember(make.member(4)))

    assert [2] == [m.entries[0].id.index for m in leader.sent(AppendEntries, to=2)]


def test_a_full_disk_gets_no_snapshot_until_it_has_room(make):
    cluster = make.cluster(config=Config(trailing_entries=0, trailing_bytes=0))
    leader = cluster.elect(1)
    cluster.beat(1)
    leader.receive(2, no_room(1))
    leader.propose(b"x")
    leader.receive(3, matched(2))
    leader.work_all()
    leader.execute(SnapshotRequested)
    leader.work_all()
    assert 3 == leader.status.first_index
    leader.tick()
    assert Mode.PROBE is mode(leader, 2)

    leader.receive(2, matched(1))

    assert Mode.SNAPSHOT is mode(leader, 2)


def test_a_leader_that_only_a_minority_answers_steps_down(make):
    cluster = make.cluster(1, 2, 3, 4, 5)
    leader = cluster.elect(1)
    cluster.cut_off = {3, 4, 5}

    for _ in range(30):
        cluster.beat(1)

    assert not leader.plays(RoleName.LEADER)


# --- a follower whose state machine is slow ------------------------------------------

SMALL_BACKLOG = Config(unapplied_bytes_max=1_000, bytes_in_flight_max=500, append_bytes_max=200)


def propose_without_applying(cluster, slow_hosts, count):
    """Propose commands of 100 bytes, while the state machines of these hosts stand still."""
    for _ in range(count):
        cluster[1].propose(bytes(100))
        for _ in range(4):
            for host in cluster.hosts.values():
                if host not in slow_hosts:
                    host.work_all()
                elif host.writes:
                    host.written()
            cluster.deliver()


def test_a_slow_state_machine_bounds_its_log_and_does_not_hold_up_the_majority(make):
    cluster = make.cluster(config=SMALL_BACKLOG)
    leader, slow = cluster.elect(1), cluster[3]

    propose_without_applying(cluster, [slow], 100)

    assert (101, True) == (leader.status.last_applied, slow.status.last_log.index < 20)
    for _ in range(50):
        cluster.beat(1)
    assert 101 == slow.status.last_applied


def test_a_majority_of_slow_state_machines_delays_the_commit_and_keeps_its_leader(make):
    cluster = make.cluster(config=SMALL_BACKLOG)
    leader = cluster.elect(1)

    for _ in range(30):
        propose_without_applying(cluster, [cluster[2], cluster[3]], 1)
        leader.tick()

    assert (RoleName.LEADER, True) == (leader.role, leader.status.commit_index < 20)
    for _ in range(10):
        cluster.beat(1)
    assert 31 == leader.status.last_applied


def test_a_follower_acknowledges_new_entries_while_it_replays_its_log(make):
    cluster = make.cluster(config=SMALL_BACKLOG)
    leader = cluster.elect(1)
    propose_without_applying(cluster, [], 50)
    restarted = cluster.hosts[3] = cluster[3].restarted()
    cluster.cut_off.add(2)

    propose_without_applying(cluster, [restarted], 3)

    assert (54, 0) == (leader.status.commit_index, restarted.status.last_applied)
