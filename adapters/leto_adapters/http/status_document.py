"""A node's status for the HTTP port: the `/status` document and recent history.

Programs parse the document, so keep its format stable. The history lets the status page draw the
last few minutes as soon as it is opened.
"""

from collections import deque
from typing import Final

import attrs

from leto.server.admin.check_result import CheckResult
from leto.server.admin.condition import Condition, Severity
from leto.server.admin.health import find_conditions
from leto.server.admin.status import ServerStatus
from leto.server.log.cluster_view import ClusterView

SAMPLE_INTERVAL_S: Final = 1
SAMPLES_MAX: Final = 300
ELECTIONS_MAX: Final = 20


class StatusHistory:
    """The request rate and commit latency of the last minutes, and the most recent elections."""

    def __init__(self, server: ServerStatus) -> None:
        """Start with empty histories, and remember the current counters as the first baseline."""
        self._server = server
        self._last_request_count = server.clients.statistics.request_count
        self._last_commit_count, self._last_commit_total_us = (
            server.commit_latency.count,
            server.commit_latency.total_us,
        )
        self.requests_per_s: deque[float] = deque(maxlen=SAMPLES_MAX)
        self.commit_ms: deque[float | None] = deque(maxlen=SAMPLES_MAX)
        self.elections: deque[dict[str, int | str]] = deque(maxlen=ELECTIONS_MAX)

    def sample(self, unix_ms: int) -> None:
        """Record the request rate and mean commit latency since the previous sample."""
        server = self._server
        requests, commits = server.clients.statistics.request_count, server.commit_latency
        # The difference is negative after CONFIG RESETSTAT.
        self.requests_per_s.append(max(0, requests - self._last_request_count) / SAMPLE_INTERVAL_S)
        new_commits = commits.count - self._last_commit_count
        self.commit_ms.append(
            (commits.total_us - self._last_commit_total_us) / new_commits / 1000
            if new_commits > 0
            else None
        )
        self._last_request_count, self._last_commit_count, self._last_commit_total_us = (
            requests,
            commits.count,
            commits.total_us,
        )
        self._record_election(unix_ms)

    def _record_election(self, unix_ms: int) -> None:
        """Record the current term and leader, if a leader is known and the term is new."""
        cluster_view = self._server.cluster_view
        leader_name = cluster_view.leader_name if cluster_view is not None else ""
        if cluster_view is None or not leader_name:
            return
        term = cluster_view.raft.current_term
        if not self.elections or self.elections[-1]["term"] != term:
            self.elections.append({"at_ms": unix_ms, "term": term, "leader": leader_name})


def most_serious_problem(conditions: list[Condition]) -> str:
    """Return the text of the first condition that is more than a warning, or an empty string."""
    return next(
        (condition.text for condition in conditions if condition.severity is not Severity.WARNING),
        "",
    )


@attrs.frozen(kw_only=True)
class MemberView:
    """This node's view of one member. The field names are keys in the `/status` document."""

    name: str
    role: str
    address: str
    leads: bool
    is_here: bool
    is_linked: bool
    behind: int | None  # log entries that it lacks; only the leader knows this of others


def member_views(server: ServerStatus) -> list[MemberView]:
    """Return a view of each member of the current configuration; empty before the log is loaded.

    `is_here` marks this node itself, and `is_linked` a member to which it is connected. `behind`
    counts the entries that a follower lacks, which only the leader knows; for this node, it counts
    the committed entries that are not applied yet.
    """
    cluster_view = server.cluster_view
    if cluster_view is None:
        return []
    raft, own_id = cluster_view.raft, cluster_view.identity.node_id
    lag_by_node = {
        follower.node_id: raft.last_log.index - follower.match_index for follower in raft.followers
    }
    lag_by_node[own_id] = raft.commit_index - raft.last_applied
    return [
        MemberView(
            name=member.name,
            role=member.role.value,
            address=member.address,
            leads=member.node_id == raft.leader,
            is_here=member.node_id == own_id,
            is_linked=member.node_id == own_id or cluster_view.links.is_up(member.node_id),
            behind=lag_by_node.get(member.node_id),
        )
        for member in raft.configuration.members
    ]


def build_status_document(server: ServerStatus, history: StatusHistory) -> dict[str, object]:
    """Return the JSON data that `/status` serves.

    "trouble" is the most urgent problem, or empty if there is none, and "warnings" has all other
    conditions. "groups" lists the shards.
    """
    cluster_view, conditions = server.cluster_view, find_conditions(server)
    worst_problem = most_serious_problem(conditions)
    return {
        "name": server.settings.name,
        "version": server.settings.version,
        "trouble": worst_problem,
        "warnings": [condition.text for condition in conditions if condition.text != worst_problem],
        "uptime_s": server.uptime_us // 1_000_000,
        "clients": len(server.clients),
        "requests": server.clients.statistics.request_count,
        "keys": server.key_count,
        "memory_bytes": server.machine.memory_bytes,
        "disk_free_bytes": server.disk_space.free_bytes,
        **({} if cluster_view is None else _raft_fields(cluster_view, server.last_check_result)),
        "members": [attrs.asdict(member) for member in member_views(server)],
        "groups": server.shard_fields(),
        "history": {
            "interval_s": SAMPLE_INTERVAL_S,
            "requests_per_s": list(history.requests_per_s),
            "commit_ms": list(history.commit_ms),
        },
        "elections": list(history.elections),
    }


def _raft_fields(cluster_view: ClusterView, check_result: CheckResult | None) -> dict[str, object]:
    """Return the status document's fields for the Raft state and the last consistency check."""
    raft = cluster_view.raft
    return {
        "cluster_id": f"{cluster_view.identity.cluster_id:016x}",
        "role": raft.role.value,
        "term": raft.current_term,
        "leader": cluster_view.leader_name,
        "leader_address": cluster_view.leader_address,
        "commit_index": raft.commit_index,
        "last_applied": raft.last_applied,
        "compared_at_ms": None if check_result is None else check_result.unix_ms,
        "compared": None if check_result is None else check_result.describe(shows_keys=False),
    }
