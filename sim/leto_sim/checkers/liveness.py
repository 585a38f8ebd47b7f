"""Liveness checks: a healed cluster keeps its leader, answers in time, and converges.

A run polls `LivenessChecker` while clients are active. Then it stops the clients, and waits for
`has_converged`.
"""

from collections.abc import Collection
from typing import Final

from leto.raft import Config
from leto.raft.configuration import MemberRole
from leto.raft.types import Micros, Term
from leto_sim.checkers import Checkers
from leto_sim.checkers.observed_node import ObservedNode, node_violation
from leto_sim.world.time import format_duration

LEADER_IS_STABLE: Final = "a healthy cluster keeps its leader"
ANSWERS_IN_TIME: Final = "a healthy cluster answers within an election timeout"
_WARMUP_TIMEOUTS: Final = 2  # election timeouts after an election before checks begin
_CHECKED_TIMEOUTS: Final = 20  # election timeouts for which the checks must then pass


class LivenessChecker:
    """A checker for a healed cluster. A request may take an election timeout plus `slack_us`."""

    def __init__(self, checkers: Checkers, config: Config, slack_us: Micros = 0) -> None:
        self._checkers = checkers
        self._election_timeout_us = config.election_timeout_max_us
        self._request_timeout_us = self._election_timeout_us + slack_us
        self._leader: ObservedNode | None = None
        self._term: Term = 0
        self._leader_since: Micros = 0  # when `_leader` was first seen to lead `_term`

    def poll(self, leader: ObservedNode | None) -> bool:
        """Check that the leader is stable and that no request is overdue.

        Return whether the cluster has now been healthy for long enough.

        `leader` is the current leader, if any. The checks begin after a warm-up period that follows
        each change of leader or term. After it, the leader may change only by a transfer.
        """
        now, previous_leader = self._checkers.now(), self._leader
        leadership_us, warmup_ends_at = (
            now - self._leader_since,
            self._leader_since + _WARMUP_TIMEOUTS * self._election_timeout_us,
        )
        term = 0 if leader is None else leader.status.current_term
        if leader is not previous_leader or term != self._term:
            # A leader may transfer to a member of higher priority, and a TimeoutNow may be late.
            voter = leader or previous_leader  # either one has voted for the new leader
            successor = None if voter is None else voter.status.voted_for
            is_transfer = successor is not None and self._checkers.is_transfer_target(
                successor, term or self._term + 1
            )
            if previous_leader is not None and now >= warmup_ends_at and not is_transfer:
                explanation = f"led term {self._term} for {format_duration(leadership_us)}, and is no longer the leader"
                raise node_violation(LEADER_IS_STABLE, previous_leader, explanation)
            self._leader, self._term, self._leader_since = leader, term, now
            return False
        if leader is None or now < warmup_ends_at:
            return False
        # Older requests may be waiting for a node that still lags because of the faults.
        for request in self._checkers.requests.open_requests.values():
            if warmup_ends_at <= request.requested_at < now - self._request_timeout_us:
                raise node_violation(ANSWERS_IN_TIME, leader, f"leads, and {request}")
        return leadership_us >= (_WARMUP_TIMEOUTS + _CHECKED_TIMEOUTS) * self._election_timeout_us


def has_converged(leader: ObservedNode | None, nodes: Collection[ObservedNode]) -> bool:
    """Return whether all running members match the leader, with no change in progress."""
    if leader is None or leader.status.configuration.is_joint:
        return False
    roles = {member.node_id: member.role for member in leader.status.configuration.members}
    return MemberRole.JOINING not in roles.values() and all(
        _matches_leader(node, leader) for node in nodes if node.node_id in roles
    )


def _matches_leader(node: ObservedNode, leader: ObservedNode) -> bool:
    """Return whether a node has the leader's term, log and configuration, fully applied."""
    status, leader_status, leader_last_entry = node.status, leader.status, leader.memory_log.last
    return (
        (status.current_term, status.leader) == (leader_status.current_term, leader.node_id)
        and node.memory_log.last == node.durable_state.last == leader_last_entry
        and status.last_applied == leader_last_entry.index
        and status.configuration == leader_status.configuration
    )
