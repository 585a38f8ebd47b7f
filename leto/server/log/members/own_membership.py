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
from leto.server.host.host import EXIT_NOT_WANTED, Host
from leto.server.host.identity import Identity
from leto.server.host.timers import Alarm
from leto.server.log.members.joining import Joining
from leto.wal import WriteAheadLog
from leto.wire import NO_CLUSTER, ClusterId, Hello

_FAREWELL_US: Final = 1_000_000  # a removed leader lets the others learn what it committed


class OwnMembership:
    """Whether this node is a member, and which other nodes are certainly not.

    Args:
        begin_to_join: None if the node was started without -join.
    """

    def __init__(
        self,
        host: Host,
        identity: Identity,
        status: Status,
        log: WriteAheadLog,
        begin_to_join: Callable[[], Joining] | None,
    ) -> None:
        self._host = host
        self._identity = identity
        self._status = status
        self._log = log
        self._begin_to_join = begin_to_join
        self._is_member = self._is_in(status.committed_configuration)
        self._farewell = Alarm(
            host.timers, lambda: self._end_removed("this node was removed from the cluster")
        )
        self._joining = begin_to_join() if begin_to_join and self.is_blank else None

    @property
    def is_blank(self) -> bool:
        """Whether this node knows no configuration."""
        return not self._status.configuration.members

    @property
    def is_alone(self) -> bool:
        """Whether this node is the only member of its cluster."""
        configuration = self._status.configuration
        return len(configuration.members) == 1 and self._is_in(configuration)

    @property
    def waits_for(self) -> str:
        """Why a blank node has not joined yet; empty if the node is a member."""
        return "" if self._joining is None else self._joining.waits_for

    @property
    def founds_without(self) -> tuple[str, ...]:
        """The nodes that an operator has named as dead, so that a blank node may found a cluster without them."""
        return () if self._joining is None else self._joining.founding.without

    def found_without(self, named: Iterable[str], answer: Callable[[Reply], None]) -> None:
        """RAFT FOUND WITHOUT: see `leto.server.log.members.founding`."""
        if self._joining is None:
            text = "this node belongs to a cluster: only a node without data founds one"
            answer(ErrorReply(f"ERR {text}; nothing was changed"))
        else:
            self._joining.found_without(named, answer)

    def is_of_other_cluster(self, cluster_id: ClusterId) -> bool:
        """Whether that cluster exists and is neither this node's own nor another of its groups."""
        identity = self._identity
        known = {NO_CLUSTER, identity.cluster_id, *identity.other_groups}
        return cluster_id not in known and not identity.awaits_groups

    def has_seen_leave(self, node_id: NodeId) -> bool:
        """Whether the other node is certainly not a member any more."""
        status = self._status
        return (
            status.is_ready
            and status.committed_configuration.member(node_id) is None
            and status.configuration.member(node_id) is None
        )

    def follow(self, configuration: Configuration) -> None:
        """A new configuration is effective."""
        ours = configuration.member(self._identity.node_id)
        if ours is not None:
            self._identity.learn_host(ours.address, is_certain=True)  # after a restart, too
        if configuration.has_company:
            self._log.note_others()
        self._end_joining_if_in()
        if self._joining is None and self._begin_to_join and self.is_blank:
            # The entry that had admitted this node may have been rolled back (§4.1).
            self._joining = self._begin_to_join()

    def committed(self, configuration: Configuration) -> None:
        """A configuration has been committed and applied."""
        was_member, self._is_member = self._is_member, self._is_in(configuration)
        if self._is_member:
            self._end_joining_if_in()
            self._farewell.set(None)  # the node was removed, and is admitted again
        elif was_member:
            self._farewell.set_in(_FAREWELL_US)

    def told_removed(self, by: Hello, text: str) -> None:
        """A peer says that this node is not a member any more."""
        was_member = self._is_member or self._status.was_admitted
        if self._farewell.at is None and not was_member:
            # §4.1: an admission that was never committed may be rolled back, and then this node was never a member.
            # If the farewell runs, this node has seen that its removal is committed, even if a snapshot has
            # replaced that entry.
            if self._joining is None and self._begin_to_join:
                self._joining = self._begin_to_join()
            if self._joining is not None:
                return
        self._end_removed(f"{by.name} says: {text}")

    # --- inside ----------------------------------------------------------------------

    def _is_in(self, configuration: Configuration) -> bool:
        return configuration.member(self._identity.node_id) is not None

    def _end_joining_if_in(self) -> None:
        if self._joining is not None and self._is_in(self._status.committed_configuration):
            self._joining.finish()
            self._joining = None

    def _end_removed(self, what: str) -> None:
        name = self._identity.settings.name
        self._host.stop(
            EXIT_NOT_WANTED,
            f"{what}; to come back, move its data directory away and start {name} with -join",
        )
