"""The leader's tracking of members whose addresses have changed.

A member's *reported* address comes from its handshake (`Hello`), and its *observed* address is the
remote end of its connection.

A member is identified by its node id, so its address may change. A member that restarts at a new
address dials its peers, and reports that address in its `Hello`. The leader verifies the address
with a handshake before it proposes the change, so a wrong address has no effect. It verifies its
own new address in the same way.

A node without a configured host uses the one in the Raft configuration, and does not notice when
its machine gets a new one. The leader therefore also watches the remote address of each member's
link. If the member responds there and not at its old address, it has moved.

Two members may have swapped addresses. Members must never share an address, so each of the two is
given the other's old one.
"""

from typing import Final

from leto.raft.actions import Committed, Outcome, Refused
from leto.raft.configuration import ChangeAddress, Configuration, Member
from leto.raft.types import Micros, NodeId
from leto.server.addresses import Address, parse_address
from leto.server.host.host import Host
from leto.server.host.identity import NodeIdentity
from leto.server.host.links import Links
from leto.server.host.timers import Timer
from leto.server.log.members.membership import check_peer_address
from leto.server.log.raft_driver import RaftDriver
from leto.wire import Hello

_RETRY_US: Final = 100_000  # another change is in progress, or this leader is not ready
# After a member did not respond at the address that it reported.
_PROBE_RETRY_US: Final = 10_000_000
_NO_ADDRESS: Final = ""


class AddressChanges:
    """The leader's task that updates outdated member addresses in the Raft configuration."""

    def __init__(
        self, host: Host, raft_driver: RaftDriver, links: Links, identity: NodeIdentity
    ) -> None:
        self._turn = host.turn
        self._raft_driver = raft_driver
        self._links = links
        self._identity = identity
        self._next_attempt_times: dict[NodeId, Micros] = {}
        # Observed addresses to ignore, because the member still responds at its configured one.
        self._dismissed_addresses: dict[NodeId, str] = {}
        self._timer = Timer(host.timers, self._poll)

    def schedule_poll(self) -> None:
        """Check the members' addresses in the next turn."""
        self._timer.set_in(0)

    def _poll(self) -> None:
        """Start verifying each member whose reported or observed address has changed.

        A changed reported address is dialled directly. If only the observed address differs, the
        configured one is dialled first, since the member may still be there.
        """
        now, status = self._turn.now, self._raft_driver.status
        retry_times, self._next_attempt_times = self._next_attempt_times, {}
        if not self._raft_driver.is_leading:
            self._dismissed_addresses.clear()
            return
        if not status.is_ready:
            self._timer.set_in(_RETRY_US)
            return
        for member in status.configuration.members:
            reported = self._reported_address(member, status.configuration)
            observed = self._observed_address(member, status.configuration)
            if reported is None or (reported == member.address and observed is None):
                continue
            not_before = retry_times.get(member.node_id, 0)
            if now < not_before:
                self._postpone(member, not_before)
            elif reported != member.address:
                self._verify_new_address(member, reported)
            elif observed is not None:
                self._verify_old_address(member, observed)

    def _reported_address(self, member: Member, configuration: Configuration) -> str | None:
        """Return the address that a member reports for itself, or None if it is not usable."""
        configured = parse_address(member.address)
        if configured is None or not configured.has_specific_host:
            return None  # the bootstrap node learns its host from the first JOIN
        if member.node_id == self._identity.node_id:
            reported = str(self._identity.peer_address)
        else:
            hello = self._links.hello_of(member.node_id)
            reported = hello.peer_address if hello is not None else ""
        return reported if _is_usable_address(reported, member, configuration) else None

    def _observed_address(self, member: Member, configuration: Configuration) -> str | None:
        """Return the address seen on a member's link if it suggests a new host, otherwise None.

        For this node itself, the local host of its connections is used, unless its host is
        configured or peers still reach it. A dismissed address is one that was ignored earlier,
        because the member still responded at its configured address.
        """
        configured = parse_address(member.address)
        if configured is None or configured.is_hostname:
            return None
        if member.node_id != self._identity.node_id:
            observed = self._links.observed_address(member.node_id)
        elif self._identity.has_configured_host or self._links.is_reached_by_peers(member.node_id):
            return None
        else:
            observed = str(Address(self._links.own_host, self._identity.peer_address.port))
        parsed = parse_address(observed)
        if (
            parsed is None
            or parsed.host == configured.host
            or self._dismissed_addresses.get(member.node_id) == observed
        ):
            return None
        return observed if _is_usable_address(observed, member, configuration) else None

    def _verify_old_address(self, member: Member, observed: str) -> None:
        """Dial a member's configured address, and try `observed` if the member is not there.

        If the member is still there, `observed` is dismissed, so that it is not checked again.
        """
        self._postpone(member, self._turn.now + _PROBE_RETRY_US)

        def on_handshake(result: Hello | str) -> None:
            if isinstance(result, Hello) and result.node_id == member.node_id:
                self._dismissed_addresses[member.node_id] = observed
            else:
                self._verify_new_address(member, observed)

        self._links.handshake_with(member.address, on_handshake)

    def _verify_new_address(self, member: Member, address: str) -> None:
        """Dial `address`, and propose it as the member's address if the member responds there."""
        self._postpone(member, self._turn.now + _PROBE_RETRY_US)

        def on_handshake(result: Hello | str) -> None:
            if isinstance(result, Hello) and result.node_id == member.node_id:
                self._propose_address(member, address)
            else:
                reason = result if isinstance(result, str) else f"the address belongs to {result}"
                self._turn.log_warning(
                    "member not reachable at its advertised address",
                    peer=member.name,
                    address=address,
                    reason=reason,
                )
                # Its `Hello` may predate the configuration from which it has learned its host.
                self._links.handshake_with(member.address, lambda _: None)

        self._links.handshake_with(address, on_handshake)

    def _propose_address(self, member: Member, address: str) -> None:
        """Propose the configuration change that moves a member to `address`."""

        def on_outcome(outcome: Outcome) -> None:
            if isinstance(outcome, Committed):
                self._turn.log_info("member address changed", peer=member.name, address=address)
            if isinstance(outcome, Committed | Refused):
                self._postpone(member, self._turn.now + _RETRY_US)

        configuration = self._raft_driver.status.configuration
        self._raft_driver.request_changes(
            changes_for_move(configuration, member, address), on_outcome
        )

    def _postpone(self, member: Member, until: Micros) -> None:
        """Skip this member until the given time, and poll again then."""
        self._next_attempt_times[member.node_id] = until
        self._timer.set_if_earlier(until)


def _is_usable_address(address: str, member: Member, configuration: Configuration) -> bool:
    """Return whether `address` is a valid peer address alongside those of the other members."""
    other_addresses = [
        other_member.address for other_member in configuration.members if other_member is not member
    ]
    return check_peer_address(address, other_addresses) is None


def changes_for_move(
    configuration: Configuration, member: Member, address: str
) -> tuple[ChangeAddress, ...]:
    """Return the changes that move a member to `address`.

    If another member has that address, the two swap. The other one's address is cleared first, so
    that no address is ever shared.
    """
    move = ChangeAddress(member.node_id, address)
    for other_member in configuration.members:
        if other_member.address == address and other_member.node_id != member.node_id:
            move_other = ChangeAddress(other_member.node_id, member.address)
            return ChangeAddress(other_member.node_id, _NO_ADDRESS), move, move_other
    return (move,)
