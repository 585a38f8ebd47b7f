"""Whether this node is a member of its cluster.

Responsible for asking to be admitted while this node knows no configuration, and for ending the node after its removal.
`leto.server.log.members.membership` changes the membership of other nodes.

Invariants:
    1. A node that was a member, and learns of its removal from its log or from a peer, ends. A node whose admission was lost
       with a leader asks again.
"""

from collections.abc import Callable, Iterable
from typing import Final

from leto.raft.configuration import Configuration
from leto.raft.status import Status
from leto.raft.types import NodeId
from leto.resp import ErrorReply, Reply
from leto.server.host.host import EXIT_NOT_A_MEMBER, Host
from leto.server.host.identity import NodeIdentity
from leto.server.host.timers import Timer
from leto.server.log.members.joiner import Joiner
from leto.wal import WriteAheadLog
from leto.wire import NO_CLUSTER, ClusterId, Hello

_EXIT_DELAY_US: Final = 1_000_000  # a removed leader lets the others learn what it committed


class OwnMembership:
    """Whether this node is a member, and which other nodes are certainly not.

    Args:
        begin_to_join: None if the node was started without -join.
    """

    def __init__(
        self,
        host: Host,
        identity: NodeIdentity,
        status: Status,
        log: WriteAheadLog,
        start_joiner: Callable[[], Joiner] | None,
    ) -> None:
        self._host = host
        self._identity = identity
        self._status = status
        self._log = log
        self._start_joiner = start_joiner
        self._is_member = self._is_member_of(status.committed_configuration)
        self._exit_timer = Timer(
            host.timers, lambda: self._exit_as_removed("this node was removed from the cluster")
        )
        self._joiner = start_joiner() if start_joiner and self.is_blank else None

    @property
    def is_blank(self) -> bool:
        """Whether this node knows no configuration."""
        return not self._status.configuration.members

    @property
    def is_alone(self) -> bool:
        """Whether this node is the only member of its cluster."""
        configuration = self._status.configuration
        return len(configuration.members) == 1 and self._is_member_of(configuration)

    @property
    def wait_reason(self) -> str:
        """Why a blank node has not joined yet; empty if the node is a member."""
        return "" if self._joiner is None else self._joiner.wait_reason

    @property
    def excluded_targets(self) -> tuple[str, ...]:
        """The nodes that an operator has named as dead, so that a blank node may found a cluster without them."""
        return () if self._joiner is None else self._joiner.bootstrap.excluded_targets

    def bootstrap_without(self, named: Iterable[str], answer: Callable[[Reply], None]) -> None:
        """RAFT FOUND WITHOUT: see `leto.server.log.members.bootstrap`."""
        if self._joiner is None:
            text = "this node belongs to a cluster: only a node without data founds one"
            answer(ErrorReply(f"ERR {text}; nothing was changed"))
        else:
            self._joiner.bootstrap_without(named, answer)

    def is_of_other_cluster(self, cluster_id: ClusterId) -> bool:
        """Whether that cluster exists and is neither this node's own nor another of its groups."""
        identity = self._identity
        known = {NO_CLUSTER, identity.cluster_id, *identity.known_shard_ids}
        return cluster_id not in known and not identity.has_unapplied_split

    def is_removed(self, node_id: NodeId) -> bool:
        """Whether the other node is certainly not a member any more."""
        status = self._status
        return (
            status.is_ready
            and status.committed_configuration.member(node_id) is None
            and status.configuration.member(node_id) is None
        )

    def on_configuration_change(self, configuration: Configuration) -> None:
        """A new configuration is effective."""
        ours = configuration.member(self._identity.node_id)
        if ours is not None:
            self._identity.learn_host(ours.address, is_certain=True)  # after a restart, too
        if configuration.has_company:
            self._log.record_has_peers()
        self._finish_joining_if_member()
        if self._joiner is None and self._start_joiner and self.is_blank:
            # The entry that had admitted this node may have been rolled back (§4.1).
            self._joiner = self._start_joiner()

    def on_configuration_committed(self, configuration: Configuration) -> None:
        """A configuration has been committed and applied."""
        was_member, self._is_member = self._is_member, self._is_member_of(configuration)
        if self._is_member:
            self._finish_joining_if_member()
            self._exit_timer.set(None)  # the node was removed, and is admitted again
        elif was_member:
            self._exit_timer.set_in(_EXIT_DELAY_US)

    def on_removal_notice(self, by: Hello, text: str) -> None:
        """A peer says that this node is not a member any more."""
        was_member = self._is_member or self._status.was_admitted
        if self._exit_timer.deadline is None and not was_member:
            # §4.1: an admission that was never committed may be rolled back, and then this node was never a member.
            # If the farewell runs, this node has seen that its removal is committed, even if a snapshot has
            # replaced that entry.
            if self._joiner is None and self._start_joiner:
                self._joiner = self._start_joiner()
            if self._joiner is not None:
                return
        self._exit_as_removed(f"{by.name} says: {text}")

    # --- inside ----------------------------------------------------------------------

    def _is_member_of(self, configuration: Configuration) -> bool:
        return configuration.member(self._identity.node_id) is not None

    def _finish_joining_if_member(self) -> None:
        if self._joiner is not None and self._is_member_of(self._status.committed_configuration):
            self._joiner.finish()
            self._joiner = None

    def _exit_as_removed(self, what: str) -> None:
        name = self._identity.settings.name
        self._host.stop(
            EXIT_NOT_A_MEMBER,
            f"{what}; to come back, move its data directory away and start {name} with -join",
        )
