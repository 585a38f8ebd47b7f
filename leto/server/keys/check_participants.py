"""The leader's record of the nodes that take part in a consistency check.

A node sends its digests once, when it has applied the check's log entry. They never arrive if it
restarts, if a link breaks while they are under way, or if it skips the entry by installing a
snapshot. So the leader stops waiting for a node as soon as one of these may have happened, and
starts another check when that node is back. Digests that arrive nevertheless still count.
"""

from collections.abc import Collection

import attrs

from leto.raft.status import Mode
from leto.raft.types import NodeId
from leto.server.host.links import Links
from leto.server.log.raft_driver import RaftDriver
from leto.server.world import ConnectionId


@attrs.frozen
class _Participant:
    """A follower's links and process when the check began, and whether it must copy the data."""

    connections: list[ConnectionId]
    process_id: int
    is_under_repair: bool


class CheckParticipants:
    """The followers whose digests the current check awaits, and those that have missed it."""

    def __init__(self, links: Links, raft_driver: RaftDriver) -> None:
        self._links = links
        self._raft_driver = raft_driver
        self._awaited: dict[NodeId, _Participant] = {}
        self._absent: list[NodeId] = []

    def begin_check(self, repair_ids: Collection[NodeId]) -> None:
        """Await all followers that can apply a check's entry now."""
        self.clear()
        for node_id in self._raft_driver.status.followers_by_id:
            hello = self._links.hello_of(node_id)
            if hello is None or self._is_receiving_snapshot(node_id):
                self._absent.append(node_id)
            else:
                self._awaited[node_id] = _Participant(
                    self._links.connections_with(node_id),
                    hello.process_id,
                    is_under_repair=node_id in repair_ids,
                )

    def clear(self) -> None:
        """Forget the last check."""
        self._awaited, self._absent = {}, []

    def on_digests(self, sender: NodeId) -> None:
        """Record that a node has taken part."""
        self._awaited.pop(sender, None)
        if sender in self._absent:
            self._absent.remove(sender)

    def update(self) -> None:
        """Forget former members, and stop waiting for the nodes that may never report."""
        configuration = self._raft_driver.status.configuration
        for node_id, participant in list(self._awaited.items()):
            if configuration.member(node_id) is None or self._may_miss_check(node_id, participant):
                del self._awaited[node_id]
                self._absent.append(node_id)
        self._absent = [node_id for node_id in self._absent if configuration.member(node_id)]

    @property
    def awaited_ids(self) -> list[NodeId]:
        """The followers that are still expected to send their digests."""
        return list(self._awaited)

    @property
    def has_absent_node(self) -> bool:
        """True if a member has missed the check."""
        return bool(self._absent)

    @property
    def has_returned_node(self) -> bool:
        """True if a member that has missed the check could take part in one now."""
        return any(
            self._links.is_up(node_id) and not self._is_receiving_snapshot(node_id)
            for node_id in self._absent
        )

    def _may_miss_check(self, node_id: NodeId, participant: _Participant) -> bool:
        if self._is_receiving_snapshot(node_id):
            return True
        if participant.is_under_repair:
            # Its copying survives a broken link, but the next check would release the source.
            hello = self._links.hello_of(node_id)
            return hello is not None and hello.process_id != participant.process_id
        return self._links.connections_with(node_id) != participant.connections

    def _is_receiving_snapshot(self, node_id: NodeId) -> bool:
        follower = self._raft_driver.status.followers_by_id.get(node_id)
        return follower is not None and follower.mode is Mode.SNAPSHOT
