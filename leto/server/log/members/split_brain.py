"""The check of a peer's claim that this node was removed, and the report of a split brain.

Usually the claim is true, and the node exits. But after a forced recovery on an outdated node, two
parts of the cluster have a leader, and each tells the other that it was removed. A read barrier
distinguishes the two cases: it succeeds only if a majority still counts this node as a member.

The leader that sends such notices probes a peer which keeps running, so both sides report it.

Invariants:
    1. A node does not exit if a read barrier has succeeded after the notice had arrived.
    2. A node without a leader exits before it could start an election. So members that a forced
       recovery has excluded do not form a second cluster when they return and reach a survivor.
    3. While a peer with a false notice is reported, this node accepts no link from it.
"""

import enum
from collections.abc import Callable, Iterable
from typing import Final

import attrs

from leto.raft.actions import Outcome, Readable
from leto.raft.status import Status
from leto.raft.types import Micros, NodeId
from leto.server.host.host import Host
from leto.server.host.links import Links
from leto.server.host.tasks import Task, sleep, start_task, wait_for
from leto.server.log.members.own_membership import OwnMembership
from leto.server.log.members.probe import fetch_info
from leto.server.node_info import NodeInfo
from leto.wire import Goodbye, Hello

_PROBE_INTERVAL_US: Final = 5_000_000
_PROBE_TIMEOUT_US: Final = 2_000_000
_GONE_AFTER_US: Final = 12_000_000  # two probes in a row have failed


class _Verdict(enum.Enum):
    """The result of checking a removal notice."""

    BELIEVED = enum.auto()
    REFUTED = enum.auto()
    OUTDATED = enum.auto()


@attrs.define(eq=False)
class _Rival:
    """A peer with this cluster's id, whose leader is on the other side."""

    hello: Hello
    last_seen_at: Micros


def describe_split_brain(own_name: str, rival_names: Iterable[str]) -> str:
    """Return a message that names both sides of a split brain, and the remedy."""
    return (
        f"SPLIT BRAIN: after RAFT RECOVER, both {own_name} and {' and '.join(sorted(rival_names))}"
        " have a leader, and accept writes that the other side never sees. Decide which side has"
        " your data, stop the nodes of the other side, and run leto recover"
    )


class SplitBrain:
    """The handler of removal notices, and the monitor of the peers whose notices were false."""

    def __init__(
        self,
        host: Host,
        status: Status,
        links: Links,
        own_membership: OwnMembership,
        request_read: Callable[[Callable[[Outcome], None]], None],
    ) -> None:
        self._host = host
        self._status = status
        self._links = links
        self._own_membership = own_membership
        self._request_read = request_read
        self._unverified_senders: set[NodeId] = set()
        self._removed_to_probe: set[NodeId] = set()
        self._removed_rivals: dict[NodeId, _Rival] = {}

    @property
    def rival_names(self) -> list[str]:
        """The nodes that are known to be on the other side of a split brain."""
        oldest_at, configuration = self._host.turn.now - _GONE_AFTER_US, self._status.configuration
        names = {
            node_id: rival.hello.name
            for node_id, rival in self._removed_rivals.items()
            if rival.last_seen_at >= oldest_at and configuration.member(node_id) is None
        }
        return list((names | self._links.quarantined_peers).values())

    def on_removed_peer(self, hello: Hello) -> None:
        """Check later that a former member has exited on its notice, or at least has no leader."""
        if hello.node_id not in self._removed_to_probe:
            self._removed_to_probe.add(hello.node_id)
            start_task(self._probe_removed(hello))

    def _probe_removed(self, hello: Hello) -> Task[None]:
        yield from sleep(self._host.timers, _PROBE_INTERVAL_US)
        self._removed_to_probe.discard(hello.node_id)
        result = yield from self._ask(hello)
        if result is None or result.cluster_id != hello.cluster_id:
            return  # it has exited, or has moved to a new shard
        leader = result.member_named(result.leader_name)
        if leader is not None and self._own_membership.is_removed(leader.node_id):
            self._removed_rivals[hello.node_id] = _Rival(hello, self._host.turn.now)

    def on_removal_notice(self, sender: Hello, notice: Goodbye) -> None:
        """Exit or rejoin as the peer demands, unless a majority still has this node as a member."""
        if sender.node_id not in self._unverified_senders:
            start_task(self._handle_notice(sender, notice))

    def _handle_notice(self, sender: Hello, notice: Goodbye) -> Task[None]:
        self._unverified_senders.add(sender.node_id)
        verdict = yield from self._verify(sender.node_id)
        self._unverified_senders.discard(sender.node_id)
        if verdict is _Verdict.BELIEVED:
            self._own_membership.on_removal_notice(sender, notice)
        elif verdict is _Verdict.REFUTED and sender.node_id not in self._links.quarantined_peers:
            yield from self._quarantine(sender)

    def _verify(self, sender_id: NodeId) -> Task[_Verdict]:
        """Try to refute a notice with a read barrier, for as long as another node leads."""
        status = self._status
        # After a start, the first heartbeat is still due.
        must_wait = status.leader is None and not status.is_without_quorum
        while True:
            if must_wait:
                yield from sleep(self._host.timers, self._delay_without_election_us())
                if self._links.is_up(sender_id):  # it has accepted a new link, as after a JOIN
                    return _Verdict.OUTDATED
            if not self._is_member() or status.leader in (None, sender_id):
                return _Verdict.BELIEVED
            outcome = yield from wait_for(self._request_read)
            if self._is_member() and isinstance(outcome, Readable):
                # A JOIN may have succeeded during the read, with the sender on the same side.
                return _Verdict.OUTDATED if self._is_accepted_by(sender_id) else _Verdict.REFUTED
            must_wait = True

    def _is_accepted_by(self, node_id: NodeId) -> bool:
        return self._status.leader == node_id or self._links.is_up(node_id)

    def _is_member(self) -> bool:
        return self._status.configuration.member(self._status.node_id) is not None

    def _delay_without_election_us(self) -> Micros:
        """Return a delay that is too short for an election (invariant 2)."""
        now, election_deadline = self._host.turn.now, self._status.election_deadline
        delay_us = self._host.settings.raft.election_timeout_min_us // 2
        if election_deadline is not None:
            delay_us = min(delay_us, (election_deadline - now) // 2)
        return max(delay_us, 1)

    def _quarantine(self, sender: Hello) -> Task[None]:
        """Report a split brain, and accept no link from the peer while it has its own leader."""
        turn = self._host.turn
        rival = _Rival(sender, turn.now)
        self._links.quarantined_peers[sender.node_id] = sender.name
        turn.log_error(describe_split_brain(self._host.settings.name, [sender.name]))
        yield from sleep(self._host.timers, _PROBE_INTERVAL_US)
        while turn.now - rival.last_seen_at <= _GONE_AFTER_US:
            start_task(self._probe_rival(rival))  # a slow answer must not delay the next probe
            yield from sleep(self._host.timers, _PROBE_INTERVAL_US)
        del self._links.quarantined_peers[sender.node_id]
        turn.log_info("the split brain has ended", peer=sender.name)

    def _probe_rival(self, rival: _Rival) -> Task[None]:
        result = yield from self._ask(rival.hello)
        if (
            result is not None
            and result.leader_name
            and result.member_with_id(self._status.node_id) is None
        ):
            rival.last_seen_at = self._host.turn.now

    def _ask(self, hello: Hello) -> Task[NodeInfo | None]:
        """Request a peer's state on its client port; return None unless that very node answers."""
        address = self._links.client_addresses.internal_address(hello.node_id)
        result = yield from fetch_info(
            self._host, address or hello.client_address, _PROBE_TIMEOUT_US
        )
        return result if result is not None and result.node_id == hello.node_id else None
