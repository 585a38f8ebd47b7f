"""The arithmetic of configurations, and which of a log count (chapter 4)."""

import attrs
import pytest

from leto.raft.configuration import (
    EMPTY_CONFIGURATION,
    AddMember,
    ChangeAddress,
    ChangeLease,
    ChangePriority,
    Configuration,
    ConfigurationHistory,
)
from leto.raft.types import NodeId


def test_nobody_is_no_quorum():
    assert not EMPTY_CONFIGURATION.has_quorum(lambda _: True)
    assert 0 == EMPTY_CONFIGURATION.quorum_value(lambda _: 7)
    assert () == EMPTY_CONFIGURATION.voters


def test_members_are_found_by_id_and_by_name(make):
    three = make.configuration(1, 2, 3)

    assert make.member(2) == three.member(NodeId(2)) == three.named("id2")
    assert (None, None) == (three.member(NodeId(4)), three.named("id4"))


def test_a_member_has_those_above_it_whose_priority_is_higher(make):
    members = [attrs.evolve(make.member(n), priority=p) for n, p in ((1, 3), (2, 1), (3, 3))]
    leaving = (attrs.evolve(make.member(4), priority=2),)

    configuration = Configuration(tuple(members), leaving)

    assert [0, 1, 0, 1, 0] == [configuration.priorities_above(NodeId(n)) for n in range(1, 6)]


def test_a_voter_is_one_in_either_part(make):
    joint = attrs.evolve(make.configuration(1, 2, learner=[4]), outgoing=(make.member(3),))

    assert [1, 2, 3] == [number for number in range(6) if joint.is_voter(NodeId(number))]
    assert make.member(3) == joint.member(NodeId(3))
    assert [1, 2, 4, 3] == [member.node_id for member in joint.everyone]


def test_what_is_no_matter_of_quorums_changes_at_once(make):
    one = make.configuration(1)
    moved = attrs.evolve(make.member(1), address="elsewhere:1", priority=3)

    changed = one.changed(
        [
            ChangeAddress(NodeId(1), "elsewhere:1"),
            ChangePriority(NodeId(1), 3),
            ChangeLease(500_000),
        ]
    )

    assert Configuration((moved,), lease_us=500_000) == changed


def test_a_change_forgets_that_the_configuration_was_forced(make):
    forced = attrs.evolve(make.configuration(1), is_forced=True)

    assert not forced.changed([AddMember(make.member(2))]).is_forced
    assert not forced.changed([ChangeLease(500_000)]).is_forced
    assert not forced.changed([]).is_forced


def test_the_longest_lease_is_that_of_any_configuration_that_may_count():
    history = ConfigurationHistory(
        [(index, Configuration(lease_us=lease_us)) for index, lease_us in ((0, 5), (3, 9), (7, 2))]
    )

    assert 9 == history.longest_lease_us


@pytest.mark.parametrize(
    "leases, since",
    [([5], 0), ([5, 9], 3), ([9, 5], 0), ([5, 2, 5], 7), ([5, 9, 5], 0), ([0, 9, 9], 3)],
)
def test_a_lease_is_known_since_the_last_configuration_that_allowed_less(leases, since):
    history = ConfigurationHistory(
        [
            (index, Configuration(lease_us=lease_us))
            for index, lease_us in zip((0, 3, 7), leases, strict=False)
        ]
    )

    assert since == history.lease_index


@pytest.mark.parametrize("number, since", [(1, 0), (2, 4), (3, 4)])
def test_who_joined_knows_of_leases_once_it_is_told_that_it_did(make, number, since):
    founding = attrs.evolve(make.configuration(1), lease_us=5)
    grown = attrs.evolve(make.configuration(1, 2), lease_us=5)

    history = ConfigurationHistory([(0, founding), (4, grown)])

    assert since == history.first_index_with_member(NodeId(number))


def test_what_may_count_is_what_was_effective_at_an_index_and_all_since(make):
    first, second, third = (make.configuration(*range(1, n)) for n in (2, 3, 4))
    history = ConfigurationHistory([(0, first), (4, second), (7, third)])

    assert (first, second, third) == history.since(3)
    assert (second, third) == history.since(4)
    assert (third,) == history.since(9)


def test_what_a_forced_configuration_follows_need_not_be_committed(make):
    one, two = make.configuration(1), make.configuration(1, 2)
    forced = attrs.evolve(make.configuration(2), is_forced=True)
    history = ConfigurationHistory([(0, one), (5, two)])

    history.append(6, forced)

    assert ((one,), (one, two), (one, two, forced)) == tuple(
        map(history.known_committed, (4, 5, 6))
    )


def test_what_follows_a_forced_configuration_settles_all_before(make):
    one, two, three = (make.configuration(*range(1, n + 1)) for n in (1, 2, 3))
    forced = attrs.evolve(make.configuration(2), is_forced=True)
    history = ConfigurationHistory([(0, one), (5, two), (6, forced)])

    history.append(9, three)

    assert (one, two, forced) == history.known_committed(0)


def test_what_stands_first_is_committed_whatever_follows(make):
    forced = attrs.evolve(make.configuration(1), is_forced=True)

    history = ConfigurationHistory([(4, forced), (5, forced)])

    assert (forced,) == history.known_committed(0)


def test_who_was_removed_may_be_a_member_until_another_configuration_follows(make):
    history = ConfigurationHistory([(0, make.configuration(1, 2, 3))])

    history.append(5, make.configuration(1, 2))
    assert {1, 2, 3} == history.possible_members(4).keys()
    assert {1, 2} == history.possible_members(5).keys()
    history.append(9, make.configuration(1, 4))

    assert {1, 2, 4} == history.possible_members(4).keys()


def test_a_possible_member_is_as_the_latest_configuration_knows_it(make):
    before = make.configuration(1, 2)
    moved = before.changed([ChangeAddress(NodeId(2), "elsewhere:1")])
    history = ConfigurationHistory([(0, before), (5, moved)])

    assert "elsewhere:1" == history.possible_members(0)[NodeId(2)].address
