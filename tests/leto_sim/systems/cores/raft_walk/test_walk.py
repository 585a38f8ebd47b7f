"""The rules of the Raft walk accept what an operator may do."""

import attrs
import pytest

from leto.raft import Config
from leto.raft.configuration import AddMember, ChangeRole, MemberRole
from leto.raft.events import ChangeRequested
from leto_sim.checkers.leases import LeaseChecker
from leto_sim.levels import level_named, run_seed
from leto_sim.runs.system_under_test import REGISTERS
from leto_sim.systems.cores.cluster import make_member
from leto_sim.systems.cores.process import ignore_outcome
from leto_sim.systems.cores.raft_walk.walk import RaftWalk
from leto_sim.systems.cores.scenario import Scenario
from leto_sim.systems.cores.system import CoreSystem
from leto_sim.workloads.profile import ClientProfile


def test_an_operator_may_promote_a_joining_member_that_lags():
    scenario = Scenario(seed=0, nodes=1, habits=ClientProfile(clients=0))
    run = CoreSystem(scenario, REGISTERS, traced=False)
    cluster = run.cluster
    run.run_until(lambda: cluster.leader and cluster.leader.status.is_ready, "no leader")
    leader, joiner = cluster.leader, cluster.add_blank_host()
    cluster.crash(joiner)
    addition = AddMember(make_member(joiner.node_id, joiner.name, MemberRole.JOINING))
    outcomes = []
    leader.request(ChangeRequested(1, (addition,)), {1: outcomes.append})
    run.run_until(lambda: outcomes, "the member is not added")

    promotion = ChangeRole(joiner.node_id, MemberRole.VOTER)
    leader.request(ChangeRequested(2, (promotion,)), {2: ignore_outcome})

    assert leader.status.configuration.is_voter(joiner.node_id)


def test_the_walk_draws_every_field_of_the_config():
    drawn = {name for name, choices in RaftWalk.limit_choices.items() if len(set(choices)) > 1}

    assert set() == {f"raft.{field.name}" for field in attrs.fields(Config)} - drawn


def test_a_node_that_learns_of_a_crash_late_need_not_win_the_election():
    """A message from an earlier fault delays the end of the ready node's connection."""
    assert (
        run_seed(level_named("raft-walk"), 33428519, nodes=None, events_max=10_000).violation
        is None
    )


@pytest.mark.extended
def test_followers_read_with_shares_also_after_restarts_and_changes_of_members(monkeypatch):
    situations, check = set(), LeaseChecker.on_lease_read

    def record_and_check(checker, node, read):
        status = node.status
        if status.leader != node.node_id:
            appended = checker._configurations.appended_configurations.values()
            holds = {
                "learner": not status.configuration.is_voter(node.node_id),
                "more than three voters": len(status.configuration.voters) > 3,
                "restarted": node.node._state.incarnation > 1,
                "changed configuration": status.configuration in appended,
            }
            situations.update(name for name in holds if holds[name])
        check(checker, node, read)

    monkeypatch.setattr(LeaseChecker, "on_lease_read", record_and_check)
    level = level_named("raft-walk")

    for seed in range(3_000):  # the rarest situation occurs in about one seed of 200
        if len(situations) == 4:
            break
        if level.draw(seed).option("lease_readers"):
            assert run_seed(level, seed, nodes=None, events_max=10_000).violation is None

    assert 4 == len(situations), situations
