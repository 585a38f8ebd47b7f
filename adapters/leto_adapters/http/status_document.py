"""What a node tells of itself over HTTP: one value, from which page, checks and metrics are made.

Responsible for its shape, which programs read as JSON at `/status`, and for remembering the last
minutes, so that a page that is opened later can draw them.
"""

from collections import deque
from typing import Final

import attrs

from leto.server.admin.check_result import CheckResult
from leto.server.admin.health import (
    LAG_MAX,
    certificate_days_left,
    health_warnings,
    is_memory_full,
    memory_remedy,
)
from leto.server.admin.status import ServerStatus
from leto.server.log.cluster_view import ClusterView
from leto.wire import NO_CLUSTER

SAMPLE_INTERVAL_S: Final = 1
SAMPLES_MAX: Final = 300
ELECTIONS_MAX: Final = 20


class StatusHistory:
    """The last minutes of a node, a sample a second."""

    def __init__(self, server: ServerStatus) -> None:
        self._server = server
        self._requests = server.clients.statistics.request_count
        self._commits, self._commit_us = server.commit_latency.count, server.commit_latency.total_us
        self.requests_per_s: deque[float] = deque(maxlen=SAMPLES_MAX)
        self.commit_ms: deque[float | None] = deque(maxlen=SAMPLES_MAX)
        self.elections: deque[dict[str, int | str]] = deque(maxlen=ELECTIONS_MAX)

    def sample(self, unix_ms: int) -> None:
        """Take the next sample."""
        server = self._server
        requests, commits = server.clients.statistics.request_count, server.commit_latency
        # CONFIG RESETSTAT begins again from zero.
        self.requests_per_s.append(max(0, requests - self._requests) / SAMPLE_INTERVAL_S)
        new = commits.count - self._commits
        self.commit_ms.append(
            (commits.total_us - self._commit_us) / new / 1000 if new > 0 else None
        )
        self._requests, self._commits, self._commit_us = requests, commits.count, commits.total_us
        self._record_election(unix_ms)

    def _record_election(self, unix_ms: int) -> None:
        consensus = self._server.cluster_view
        name = consensus.leader_name if consensus is not None else ""
        if consensus is None or not name:
            return
        term = consensus.raft.current_term
        if not self.elections or self.elections[-1]["term"] != term:
            self.elections.append({"at_ms": unix_ms, "term": term, "leader": name})


def not_ready_reason(server: ServerStatus) -> str:
    """Why this node cannot serve as it should, in words; empty if it can."""
    consensus = server.cluster_view
    if not server.disk_space.has_space:  # first: a node without room cannot finish loading
        return "the disk is full"
    if consensus is None or server.is_loading:
        return "loading its data"
    if waits_for := consensus.own_membership.wait_reason:
        return f"no cluster yet: {waits_for}"
    if consensus.identity.other_cluster_id != NO_CLUSTER:
        return describe_cluster_mismatch(server)
    if consensus.raft.leader is None:
        return "no leader is known"
    if (lag := consensus.raft.lag) > LAG_MAX:
        return f"{lag} entries behind"
    return ""


def urgent_warning(server: ServerStatus) -> str:
    """What needs an operator at once, though the node still serves reads; empty if nothing does.

    Such a node stays ready: else a load balancer would take all nodes out of service.
    """
    if (certificate_days_left(server) or 0) < 0:
        return (
            "the certificate has expired, and clients and nodes refuse it: create a new one with leto certs;"
            " the node will use it automatically"
        )
    if is_memory_full(server):
        return (
            "memory full: the data has reached -maxmemory, and writes that add data are refused:"
            f" {memory_remedy(derives=server.runtime_config.derives_memory_max)}"
        )
    return describe_cluster_mismatch(server)


def describe_cluster_mismatch(server: ServerStatus) -> str:
    """What the operator has to decide if there is a second cluster; empty if there is none."""
    return (
        server.cluster_view.cluster_mismatch.description if server.cluster_view is not None else ""
    )


@attrs.frozen(kw_only=True)
class MemberView:
    """A member as this node sees it."""

    name: str
    role: str
    address: str
    leads: bool
    is_here: bool
    is_linked: bool
    behind: int | None  # log entries that it lacks, as far as this node knows: a leader does


def member_views(server: ServerStatus) -> list[MemberView]:
    """Everybody in the configuration."""
    consensus = server.cluster_view
    if consensus is None:
        return []
    raft, here = consensus.raft, consensus.identity.node_id
    behind = {
        follower.node_id: raft.last_log.index - follower.match_index for follower in raft.followers
    }
    behind[here] = raft.commit_index - raft.last_applied
    return [
        MemberView(
            name=member.name,
            role=member.role.value,
            address=member.address,
            leads=member.node_id == raft.leader,
            is_here=member.node_id == here,
            is_linked=member.node_id == here or consensus.links.is_up(member.node_id),
            behind=behind.get(member.node_id),
        )
        for member in raft.configuration.members
    ]


def build_status_document(server: ServerStatus, memory: StatusHistory) -> dict[str, object]:
    """All of it, ready for JSON."""
    consensus = server.cluster_view
    return {
        "name": server.settings.name,
        "version": server.settings.version,
        "trouble": not_ready_reason(server) or urgent_warning(server),
        "warnings": list(health_warnings(server).values()),
        "uptime_s": server.uptime_us // 1_000_000,
        "clients": len(server.clients),
        "requests": server.clients.statistics.request_count,
        "keys": server.key_count,
        "memory_bytes": server.machine.memory_bytes,
        "disk_free_bytes": server.disk_space.free_bytes,
        **({} if consensus is None else _raft_fields(consensus, server.last_check_result)),
        "members": [attrs.asdict(member) for member in member_views(server)],
        "groups": server.shard_fields(),
        "history": {
            "interval_s": SAMPLE_INTERVAL_S,
            "requests_per_s": list(memory.requests_per_s),
            "commit_ms": list(memory.commit_ms),
        },
        "elections": list(memory.elections),
    }


def _raft_fields(consensus: ClusterView, compared: CheckResult | None) -> dict[str, object]:
    raft = consensus.raft
    return {
        "cluster_id": f"{consensus.identity.cluster_id:016x}",
        "role": raft.role.value,
        "term": raft.current_term,
        "leader": consensus.leader_name,
        "leader_address": consensus.leader_address,
        "commit_index": raft.commit_index,
        "last_applied": raft.last_applied,
        "compared_at_ms": None if compared is None else compared.unix_ms,
        "compared": None if compared is None else str(compared),
    }
