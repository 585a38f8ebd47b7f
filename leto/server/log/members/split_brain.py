"""The check of a peer's claim that this node was removed, and the report of a split brain.

Usually the claim is true, and the node exits. But after a forced recovery on an outdated node, two
parts of the cluster have a leader, and each tells the other that it was removed. A read barrier
distinguishes the two cases: it succeeds only if a majority still counts this node as a member.

Invariants:
    1. A node does not exit if a read barrier has succeeded after the notice had arrived.
    2. A node without a leader exits before it could start an election. So members that a forced
       recovery has excluded do not form a second cluster when they return and reach a survivor.
    3. While a peer is reported, this node accepts no link from it.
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
from leto.server.log.members.probe import Probe, parse_probe_result
from leto.wire import Hello

_PROBE_INTERVAL_US: Final = 5_000_000
_PROBE_TIMEOUT_US: Final = 2_000_000
_GONE_AFTER_US: Final = 12_000_000  # two probes in a row have failed


@attrs.define(eq=False)
class _Rival:
    """A peer that leads a cluster with this cluster's id, but without this node."""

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

    def on_removal_notice(self, sender: Hello, text: str) -> None:
        """Exit or rejoin as the peer demands, unless a majority still has this node as a member."""
        if sender.node_id in self._unverified_senders:
            return
        self._unverified_senders.add(sender.node_id)
        if self._status.leader is None and not self._status.is_without_quorum:
            self._verify_later(sender, text)  # after a start, the first heartbeat is still due
        else:
            self._verify(sender, text)

    def _verify_later(self, sender: Hello, text: str) -> None:
        """Verify a notice after a delay that is too short for an election (invariant 2)."""
        now, election_deadline = self._host.turn.now, self._status.election_deadline
        delay_us = self._host.settings.raft.election_timeout_min_us // 2
        if election_deadline is not None:
            delay_us = min(delay_us, (election_deadline - now) // 2)
        self._host.timers.call_in(max(delay_us, 1), partial(self._verify_again, sender, text))

    def _verify_again(self, sender: Hello, text: str) -> None:
        """Verify a notice, unless its sender has accepted a new link, as it does after a JOIN."""
        if self._links.is_up(sender.node_id):
            self._unverified_senders.discard(sender.node_id)
        else:
            self._verify(sender, text)

    def _verify(self, sender: Hello, text: str) -> None:
        """Request a read barrier if another node leads; otherwise believe the notice."""
        leader = self._status.leader
        is_member = self._status.configuration.member(self._status.node_id) is not None
        if is_member and leader is not None and leader != sender.node_id:
            self._request_read(partial(self._on_barrier, sender, text))
        else:
            self._unverified_senders.discard(sender.node_id)
            self._own_membership.on_removal_notice(sender, text)

    def _on_barrier(self, sender: Hello, text: str, outcome: Outcome) -> None:
        """Report a split brain if the barrier has succeeded, and otherwise verify again."""
        is_member = self._status.configuration.member(self._status.node_id) is not None
        if not (is_member and isinstance(outcome, Readable)):
            self._verify_later(sender, text)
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

        def on_response(reply: Reply) -> None:
            probe.close()
            result = parse_probe_result(reply)
            if (
                result is not None
                and result.node_id == node_id
                and result.leader_name
                and result.member_with_id(self._status.node_id) is None
            ):
                rival.last_seen_at = turn.now

        address = self._links.client_addresses.internal_address(node_id)
        probe = Probe(
            self._host,
            address or rival.hello.client_address,
            on_response,
            lambda _reason: None,
            _PROBE_TIMEOUT_US,
        )
