"""A view of the whole node: for INFO, ROLE, the web page, metrics and the simulator's checkers.

Responsible for collecting the parts that can be asked. Each value is computed when it is read.
"""

from collections.abc import Callable, Iterator
from typing import TypeAlias

import attrs

from leto.kv import KeyValueMachine
from leto.raft.status import Status
from leto.raft.types import Micros, NodeId
from leto.server.adjustable import Adjustable
from leto.server.admin.compared import Compared
from leto.server.clients.access import Access
from leto.server.clients.clients import Clients
from leto.server.host.room import DiskRoom
from leto.server.host.turn import Turn
from leto.server.log.applier import Applier
from leto.server.log.commit_times import CommitTimes
from leto.server.log.consensus import Consensus
from leto.server.log.machine import LoggedMachine
from leto.server.log.member import Member
from leto.server.log.timekeeping import Timekeeper
from leto.server.settings import Settings
from leto.server.world import ProcessUse

Fields: TypeAlias = Iterator[tuple[str, str | int]]
"""Names and values, as INFO prints them."""


@attrs.define(kw_only=True)
class ServerStatus:
    """A read-only view of a node; it changes as the node does.

    `member` is None while it boots.
    """

    settings: Settings
    adjustable: Adjustable
    turn: Turn
    machine: LoggedMachine
    timekeeper: Timekeeper
    clients: Clients
    access: Access
    applier: Applier
    commits: CommitTimes
    room: DiskRoom
    process_use: Callable[[], ProcessUse] | None = None
    member: Member | None = None
    certificate_ends_ms: int | None = None  # Unix time; None without TLS
    started_at: Micros | None = None
    # Given by the door to keys and values, at a node that has them.
    store: KeyValueMachine | None = None
    compared: Compared | None = None  # the last comparison, as far as this node has heard
    # Returns more fields of a section of INFO.
    more_info: Callable[[str], Fields] = lambda _section: iter(())
    groups: Callable[[], list[dict[str, str]]] = list  # the fields of each; none while there is one
    more_warnings: Callable[[], Iterator[tuple[str, str]]] = lambda: iter(())
    counts_were_reset: Callable[[], None] = lambda: None
    was_adjusted: Callable[[], None] = lambda: None  # called after CONFIG SET

    @property
    def consensus(self) -> Consensus | None:
        """The view of the member; None while the node boots."""
        return self.member.consensus if self.member is not None else None

    @property
    def raft(self) -> Status | None:
        """The core's view; None while the node boots."""
        return self.consensus.raft if self.consensus is not None else None

    @property
    def node_id(self) -> NodeId | None:
        """The id of this node; None while it boots."""
        return self.consensus.identity.node_id if self.consensus is not None else None

    @property
    def leader_address(self) -> str | None:
        """The leader's client address, if a leader is known."""
        return self.consensus.leader_address if self.consensus is not None else None

    @property
    def is_loading(self) -> bool:
        """Whether the node boots, or restores a snapshot."""
        return self.consensus is None or self.consensus.storage.is_restoring

    @property
    def key_count(self) -> int:
        """The number of keys in all databases."""
        return 0 if self.store is None else self.store.key_count

    def reset_counts(self) -> None:
        """Set the counts in INFO to zero."""
        self.clients.statistics.reset()
        self.clients.refused_count = 0
        self.applier.commands_applied = 0
        self.counts_were_reset()

    @property
    def uptime_us(self) -> Micros:
        """How long the node has been running."""
        return self.turn.now - self.started_at if self.started_at is not None else 0
