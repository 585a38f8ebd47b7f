"""A view of the whole node: for INFO, ROLE, the web page, metrics and the simulator's checkers.

Responsible for collecting the parts that can be asked. Each value is computed when it is read.
"""

from collections.abc import Callable, Iterator
from typing import TypeAlias

import attrs

from leto.kv import KeyValueMachine
from leto.raft.status import Status
from leto.raft.types import Micros, NodeId
from leto.server.admin.check_result import CheckResult
from leto.server.clients.auth import AccessControl
from leto.server.clients.client_table import ClientTable
from leto.server.host.disk_space import DiskSpace
from leto.server.host.turn import Turn
from leto.server.log.applier import Applier
from leto.server.log.cluster_view import ClusterView
from leto.server.log.commit_latency import CommitLatency
from leto.server.log.log_clock import LogClock
from leto.server.log.machine import LoggedMachine
from leto.server.log.member import LocalMember
from leto.server.runtime_config import RuntimeConfig
from leto.server.settings import Settings
from leto.server.world import ProcessUsage

InfoFields: TypeAlias = Iterator[tuple[str, str | int]]
"""Names and values, as INFO prints them."""


@attrs.define(kw_only=True)
class ServerStatus:
    """A read-only view of a node; it changes as the node does.

    `member` is None while it boots.
    """

    settings: Settings
    runtime_config: RuntimeConfig
    turn: Turn
    machine: LoggedMachine
    log_clock: LogClock
    clients: ClientTable
    access_control: AccessControl
    applier: Applier
    commit_latency: CommitLatency
    disk_space: DiskSpace
    process_usage: Callable[[], ProcessUsage] | None = None
    member: LocalMember | None = None
    certificate_expires_at_ms: int | None = None  # Unix time; None without TLS
    started_at: Micros | None = None
    # Given by the door to keys and values, at a node that has them.
    store: KeyValueMachine | None = None
    last_check_result: CheckResult | None = (
        None  # the last comparison, as far as this node has heard
    )
    # Returns more fields of a section of INFO.
    extra_info_fields: Callable[[str], InfoFields] = lambda _section: iter(())
    shard_fields: Callable[[], list[dict[str, str]]] = (
        list  # the fields of each; none while there is one
    )
    extra_warnings: Callable[[], Iterator[tuple[str, str]]] = lambda: iter(())
    on_stats_reset: Callable[[], None] = lambda: None
    on_config_change: Callable[[], None] = lambda: None  # called after CONFIG SET

    @property
    def cluster_view(self) -> ClusterView | None:
        """The view of the member; None while the node boots."""
        return self.member.cluster_view if self.member is not None else None

    @property
    def raft(self) -> Status | None:
        """The core's view; None while the node boots."""
        return self.cluster_view.raft if self.cluster_view is not None else None

    @property
    def node_id(self) -> NodeId | None:
        """The id of this node; None while it boots."""
        return self.cluster_view.identity.node_id if self.cluster_view is not None else None

    @property
    def leader_address(self) -> str | None:
        """The leader's client address, if a leader is known."""
        return self.cluster_view.leader_address if self.cluster_view is not None else None

    @property
    def is_loading(self) -> bool:
        """Whether the node boots, or restores a snapshot."""
        return self.cluster_view is None or self.cluster_view.storage.is_restoring

    @property
    def key_count(self) -> int:
        """The number of keys in all databases."""
        return 0 if self.store is None else self.store.key_count

    def reset_stats(self) -> None:
        """Set the counts in INFO to zero."""
        self.clients.statistics.reset()
        self.clients.memory_rejection_count = 0
        self.applier.commands_applied = 0
        self.on_stats_reset()

    @property
    def uptime_us(self) -> Micros:
        """How long the node has been running."""
        return self.turn.now - self.started_at if self.started_at is not None else 0
