"""A healed cluster is healthy: its leader stays, clients are answered, and all members agree.

A run looks while clients are at work; then they stop, and it must come to `has_converged`.
"""

from collections.abc import Collection
from typing import TYPE_CHECKING, Final

from leto.raft import Config
from leto.raft.configuration import MemberRole
from leto_sim.checkers.observed_node import ObservedNode, node_violation
from leto_sim.world.time import format_duration

if TYPE_CHECKING:
    from leto.raft.types import Micros, Term
    from leto_sim.checkers import Checkers

LEADER_IS_STABLE: Final = "a healthy cluster keeps its leader"
ANSWERS_IN_TIME: Final = "a healthy cluster answers within an election timeout"
_WARMUP_TIMEOUTS: Final = 2  # election timeouts that a leader leads before it is judged
_CHECKED_TIMEOUTS: Final = 20  # and for so many more


class LivenessChecker:
    """Watches a healed cluster; a request may take `slack_us` more than an election timeout."""

    def __init__(self, checkers: "Checkers", config: Config, slack_us: "Micros" = 0) -> None:
        self._checkers = checkers
        self._election_timeout_us = config.election_timeout_max_us
        self._request_timeout_us = self._election_timeout_us + slack_us
        self._leader: ObservedNode | None = None
        self._term: Term = 0
        self._leader_since: Micros = 0  # it leads that term

    def poll(self, leader: ObservedNode | None) -> bool:
        """See who leads, and which requests wait. Whether the cluster has proven healthy."""
        now, before = self._checkers.now(), self._leader
        led_us, settled_at = (
            now - self._leader_since,
            self._leader_since + _WARMUP_TIMEOUTS * self._election_timeout_us,
        )
        term = 0 if leader is None else leader.status.current_term
        if leader is not before or term != self._term:
            # A leader may hand over to a member of higher priority, and a TimeoutNow may come late.
            voter = leader or before  # a leader has voted for itself, a former one for its heir
            heir = None if voter is None else voter.status.voted_for
            is_sent = heir is not None and self._checkers.is_transfer_target(
                heir, term or self._term + 1
            )
            if before is not None and now >= settled_at and not is_sent:
                what = f"led term {self._term} for {format_duration(led_us)}, and leads no more"
                raise node_violation(LEADER_IS_STABLE, before, what)
            self._leader, self._term, self._leader_since = leader, term, now
            return False
        if leader is None or now < settled_at:
            return False
        # Those that were made earlier may wait for a node that the storm has left behind.
        for request in self._checkers.requests.open_requests.values():
            if settled_at <= request.requested_at < now - self._request_timeout_us:
                raise node_violation(ANSWERS_IN_TIME, leader, f"leads, and {request}")
        return led_us >= (_WARMUP_TIMEOUTS + _CHECKED_TIMEOUTS) * self._election_timeout_us


def has_converged(leader: ObservedNode | None, nodes: Collection[ObservedNode]) -> bool:
    """Whether all members that run agree with the leader, and none is on its way in or out."""
    if leader is None or leader.status.configuration.is_joint:
        return False
    members = leader.status.configuration.members
    running = [node for node in nodes if any(node.node_id == one.node_id for one in members)]
    is_changing = any(member.role is MemberRole.JOINING for member in members)
    return not is_changing and all(_matches_leader(node, leader) for node in running)


def _matches_leader(node: ObservedNode, leader: ObservedNode) -> bool:
    status, theirs, last = node.status, leader.status, leader.memory_log.last
    return (
        (status.current_term, status.leader) == (theirs.current_term, leader.node_id)
        and node.memory_log.last == node.durable_state.last == last
        and status.last_applied == last.index
        and status.configuration == theirs.configuration
    )
