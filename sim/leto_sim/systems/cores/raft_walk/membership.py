"""Random membership changes for a Raft test, checked against a simple model of the members.

It holds back only changes after which no leader could be elected. A plain model of the members
checks that an accepted request does what was asked, and nothing else.
"""

from collections.abc import Callable, Sequence
from random import Random
from typing import Final, assert_never

import attrs

from leto.raft.configuration import (
    AddMember,
    ChangeAddress,
    ChangeLease,
    ChangePriority,
    ChangeRole,
    Configuration,
    ConfigurationChange,
    MemberRole,
    RemoveMember,
)
from leto.raft.events import ChangeRequested
from leto_sim.checkers.observed_node import node_violation
from leto_sim.nemesis.operator import can_lead
from leto_sim.systems.cores.cluster import CoreCluster, CoreHost, make_member
from leto_sim.systems.cores.process import CoreProcess, ignore_outcome

CHANGED_AS_REQUESTED: Final = "a membership change does what was requested, and nothing else"
_HOSTS_MAX: Final = 6


def request_changes(
    cluster: CoreCluster, process: CoreProcess, choose_host: Callable[[], CoreHost], rng: Random
) -> None:
    """Request a few random membership changes, possibly invalid ones, from a node.

    Skip the request if no live node could lead afterwards. Fail the test if the node accepts it,
    but ends up with another configuration than the model predicts.

    `process` is the node that gets the request, and `choose_host` picks the existing host that a
    change concerns. A configuration without any electable voter is requested all the same, because
    the node must reject it.
    """
    before = process.status.configuration
    changes = [] if rng.randrange(4) else _draw_other_voters(before, rng)
    for _ in range(rng.choice((0, 0, 1) if changes else (1, 1, 2, 3))):
        uses_new_host = len(cluster.hosts) < _HOSTS_MAX and not rng.randrange(6)
        host = cluster.add_blank_host() if uses_new_host else choose_host()
        changes.append(_draw_change(host, before, cluster, rng))
    expected = _expected_configuration(before, changes)
    surviving_ids = [host.node_id for host in cluster.hosts if not host.is_gone]
    has_electable_voter = any(member.is_voter and member.priority for member in expected.members)
    if has_electable_voter and not can_lead(expected, surviving_ids.__contains__):
        return
    request_id = cluster.new_request_id()
    process.request(ChangeRequested(request_id, tuple(changes)), {request_id: ignore_outcome})
    after = process.status.configuration
    if after != before and (after.members, after.lease_us) != (expected.members, expected.lease_us):
        raise node_violation(
            CHANGED_AS_REQUESTED, process, f"has the wrong configuration after {changes}: {after}"
        )


def _draw_other_voters(configuration: Configuration, rng: Random) -> list[ConfigurationChange]:
    """Draw changes that give or take the vote of about half of the members."""
    return [
        ChangeRole(member.node_id, MemberRole.LEARNER if member.is_voter else MemberRole.VOTER)
        for member in configuration.members
        if rng.randrange(2)
    ]


def _draw_change(
    host: CoreHost, configuration: Configuration, cluster: CoreCluster, rng: Random
) -> ConfigurationChange:
    """Draw a membership change for the node on `host`; mostly an addition if it is no member."""
    role = rng.choice((MemberRole.VOTER, MemberRole.LEARNER, MemberRole.JOINING))
    node_id, addition = host.node_id, AddMember(make_member(host.node_id, host.name, role))
    if configuration.member(node_id) is None and rng.randrange(8):
        return addition
    candidates: Sequence[ConfigurationChange] = (
        RemoveMember(node_id),
        ChangeRole(node_id, role),
        ChangePriority(node_id, rng.randrange(3)),
        ChangeLease(rng.choice((0, 2, 8, 10_000)) * cluster.scenario.config.heartbeat_interval_us),
        ChangeAddress(node_id, f"address {rng.randrange(3)}"),
        addition,
    )
    return rng.choices(candidates, (6, 5, 3, 3, 3, 1))[0]


def _expected_configuration(
    before: Configuration, changes: Sequence[ConfigurationChange]
) -> Configuration:
    """Return the configuration that valid changes lead to."""
    members, lease_us = {member.node_id: member for member in before.members}, before.lease_us
    for change in changes:
        match change:
            case AddMember(member):
                members[member.node_id] = member
            case RemoveMember(node_id):
                members.pop(node_id, None)
            case ChangeLease():
                lease_us = change.lease_us
            case ChangeRole() | ChangePriority() | ChangeAddress():
                if change.node_id in members:  # the change's fields are named like the member's
                    fields = attrs.asdict(change, recurse=False)
                    members[change.node_id] = attrs.evolve(members[change.node_id], **fields)
            case _:
                assert_never(change)
    return Configuration(tuple(members.values()), lease_us=lease_us)
