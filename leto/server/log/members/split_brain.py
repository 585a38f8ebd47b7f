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

from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

import attrs

from leto.raft.actions import Outcome, Readable
from leto.raft.status import Status
from leto.raft.types import Micros, NodeId
from leto.resp import Reply
from leto.server.host.host import Host
from leto.server.host.links import Links
from leto.server.log.members.own_membership import OwnMembership
from leto.server.log.members.probe import Probe, ProbeResult, parse_probe_result
from leto.wire import Goodbye, Hello

_PROBE_INTERVAL_US: Final = 5_000_000
_PROBE_TIMEOUT_US: Final = 2_000_000
_GONE_AFTER_US: Final = 12_000_000  # two probes in a row have failed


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
            self._host.timers.call_in(_PROBE_INTERVAL_US, partial(self._probe_removed, hello))

    def _probe_removed(self, hello: Hello) -> None:
        def on_result(result: ProbeResult) -> None:
            leader = result.member_named(result.leader_name)
            if (
                result.cluster_id == hello.cluster_id  # otherwise it has moved to a new shard
                and leader is not None
                and self._own_membership.is_removed(leader.node_id)
            ):
                self._removed_rivals[hello.node_id] = _Rival(hello, self._host.turn.now)

        self._removed_to_probe.discard(hello.node_id)
        self._ask(hello, on_result)

    def on_removal_notice(self, sender: Hello, notice: Goodbye) -> None:
        """Exit or rejoin as the peer demands, unless a majority still has this node as a member."""
        if sender.node_id in self._unverified_senders:
            return
        self._unverified_senders.add(sender.node_id)
        if self._status.leader is None and not self._status.is_without_quorum:
            self._verify_later(sender, notice)  # after a start, the first heartbeat is still due
        else:
            self._verify(sender, notice)

    def _verify_later(self, sender: Hello, notice: Goodbye) -> None:
        """Verify a notice after a delay that is too short for an election (invariant 2)."""
        now, election_deadline = self._host.turn.now, self._status.election_deadline
        delay_us = self._host.settings.raft.election_timeout_min_us // 2
        if election_deadline is not None:
            delay_us = min(delay_us, (election_deadline - now) // 2)
        self._host.timers.call_in(max(delay_us, 1), partial(self._verify_again, sender, notice))

    def _verify_again(self, sender: Hello, notice: Goodbye) -> None:
        """Verify a notice, unless its sender has accepted a new link, as it does after a JOIN."""
        if self._links.is_up(sender.node_id):
            self._unverified_senders.discard(sender.node_id)
        else:
            self._verify(sender, notice)

    def _verify(self, sender: Hello, notice: Goodbye) -> None:
        """Request a read barrier if another node leads; otherwise believe the notice."""
        leader = self._status.leader
        is_member = self._status.configuration.member(self._status.node_id) is not None
        if is_member and leader is not None and leader != sender.node_id:
            self._request_read(partial(self._on_barrier, sender, notice))
        else:
            self._unverified_senders.discard(sender.node_id)
            self._own_membership.on_removal_notice(sender, notice)

    def _on_barrier(self, sender: Hello, notice: Goodbye, outcome: Outcome) -> None:
        """Report a split brain if the barrier has succeeded, and otherwise verify again."""
        is_member = self._status.configuration.member(self._status.node_id) is not None
        if not (is_member and isinstance(outcome, Readable)):
            self._verify_later(sender, notice)
            return
        self._unverified_senders.discard(sender.node_id)
        if sender.node_id not in self._links.quarantined_peers:
            self._links.quarantined_peers[sender.node_id] = sender.name
            self._host.turn.log_error(describe_split_brain(self._host.settings.name, [sender.name]))
            rival = _Rival(sender, self._host.turn.now)
            self._host.timers.call_in(_PROBE_INTERVAL_US, partial(self._probe, rival))

    def _probe(self, rival: _Rival) -> None:
        """Find out whether a rival still has a leader of its own; forget it if it is gone."""
        node_id, turn = rival.hello.node_id, self._host.turn
        if turn.now - rival.last_seen_at > _GONE_AFTER_US:
            del self._links.quarantined_peers[node_id]
            turn.log_info("the split brain has ended", peer=rival.hello.name)
            return
        self._host.timers.call_in(_PROBE_INTERVAL_US, partial(self._probe, rival))

        def on_result(result: ProbeResult) -> None:
            if result.leader_name and result.member_with_id(self._status.node_id) is None:
                rival.last_seen_at = turn.now

        self._ask(rival.hello, on_result)

    def _ask(self, hello: Hello, on_result: Callable[[ProbeResult], None]) -> None:
        """Request a peer's state on its client port, and call `on_result` if it answers."""

        def on_response(reply: Reply) -> None:
            probe.close()
            result = parse_probe_result(reply)
            if result is not None and result.node_id == hello.node_id:
                on_result(result)

        address = self._links.client_addresses.internal_address(hello.node_id)
        probe = Probe(
            self._host,
            address or hello.client_address,
            on_response,
            lambda _reason: None,
            _PROBE_TIMEOUT_US,
        )
