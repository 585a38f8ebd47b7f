"""The leader records new addresses of members.

A member's identity is its node id; its address may change. A member that was started at a new address dials the others, and
its `Hello` has the new address. The leader dials the member there before it proposes a change, so a wrong address
changes nothing. It does so with its own address, too.

A node that was started without a host uses the one in the configuration, and does not notice that its machine has a new one.
So the leader also looks at the remote end of the member's link. If the member answers there, and not at its old address,
it has moved.

Two members may have exchanged their addresses. No two members may share an address at any time, so each gets the address
that the other had.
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

_RETRY_US: Final = 100_000  # another change is under way, or this leader is not ready
_PROBE_RETRY_US: Final = 10_000_000  # the member did not answer at the address that it names
_NO_ADDRESS: Final = ""


class AddressChanges:
    """Looks for members whose address in the configuration is out of date."""

    def __init__(
        self, host: Host, raft_driver: RaftDriver, links: Links, identity: NodeIdentity
    ) -> None:
        self._turn = host.turn
        self._raft_driver = raft_driver
        self._links = links
        self._identity = identity
        self._not_before: dict[NodeId, Micros] = {}  # when to try again, by member
        # Remote ends of links whose members answer at their old address.
        self._dismissed_addresses: dict[NodeId, str] = {}
        self._timer = Timer(host.timers, self._poll)

    def schedule_poll(self) -> None:
        """A member has named its address, or the configuration or the leader has changed."""
        self._timer.set_in(0)

    def _poll(self) -> None:
        """Look for members that have moved."""
        now, status = self._turn.now, self._raft_driver.status
        put_off, self._not_before = self._not_before, {}
        if not self._raft_driver.is_leading:
            self._dismissed_addresses.clear()
            return
        if not status.is_ready:
            self._timer.set_in(_RETRY_US)
            return
        for member in status.configuration.members:
            address = self._reported_address(member, status.configuration)
            seen = self._observed_address(member, status.configuration)
            if address is None or (address == member.address and seen is None):
                continue
            not_before = put_off.get(member.node_id, 0)
            if now < not_before:
                self._postpone(member, not_before)
            elif address != member.address:
                self._verify_new_address(member, address)
            elif seen is not None:
                self._verify_old_address(member, seen)

    def _reported_address(self, member: Member, configuration: Configuration) -> str | None:
        """The address that the member names, if the configuration could have it."""
        known = parse_address(member.address)
        if known is None or not known.has_specific_host:
            return None  # a founder learns its host from the first JOIN
        if member.node_id == self._identity.node_id:
            said = str(self._identity.peer_address)
        else:
            hello = self._links.hello_of(member.node_id)
            said = hello.peer_address if hello is not None else ""
        return said if _is_usable_address(said, member, configuration) else None

    def _observed_address(self, member: Member, configuration: Configuration) -> str | None:
        """The address at the remote end of the member's link, if its host differs from the configuration's."""
        known = parse_address(member.address)
        if known is None or known.is_hostname:
            return None
        if member.node_id != self._identity.node_id:
            seen = self._links.observed_address(member.node_id)
        elif self._identity.has_configured_host or self._links.is_reached_by_peers(member.node_id):
            return None
        else:
            seen = str(Address(self._links.own_host, self._identity.peer_address.port))
        there = parse_address(seen)
        if (
            there is None
            or there.host == known.host
            or self._dismissed_addresses.get(member.node_id) == seen
        ):
            return None
        return seen if _is_usable_address(seen, member, configuration) else None

    def _verify_old_address(self, member: Member, seen: str) -> None:
        self._postpone(member, self._turn.now + _PROBE_RETRY_US)

        def introduced(found: Hello | str) -> None:
            if isinstance(found, Hello) and found.node_id == member.node_id:
                self._dismissed_addresses[member.node_id] = seen
            else:
                self._verify_new_address(member, seen)

        self._links.handshake_with(member.address, introduced)

    def _verify_new_address(self, member: Member, address: str) -> None:
        self._postpone(member, self._turn.now + _PROBE_RETRY_US)

        def introduced(found: Hello | str) -> None:
            if isinstance(found, Hello) and found.node_id == member.node_id:
                self._propose_address(member, address)
            else:
                there = found if isinstance(found, str) else f"{found} is there"
                self._turn.warn(
                    "member not found where it says it is",
                    peer=member.name,
                    address=address,
                    reason=there,
                )

        self._links.handshake_with(address, introduced)

    def _propose_address(self, member: Member, address: str) -> None:
        def answered(outcome: Outcome) -> None:
            if isinstance(outcome, Committed):
                self._turn.info("member moved", peer=member.name, address=address)
            if isinstance(outcome, Committed | Refused):
                self._postpone(member, self._turn.now + _RETRY_US)

        configuration = self._raft_driver.status.configuration
        self._raft_driver.request_changes(
            changes_for_move(configuration, member, address), answered
        )

    def _postpone(self, member: Member, until: Micros) -> None:
        self._not_before[member.node_id] = until
        self._timer.set_earlier(until)


def _is_usable_address(address: str, member: Member, configuration: Configuration) -> bool:
    others = [other.address for other in configuration.members if other is not member]
    return check_peer_address(address, others) is None


def changes_for_move(
    configuration: Configuration, member: Member, address: str
) -> tuple[ChangeAddress, ...]:
    """The changes that give this address to the member, and the member's old one to the member that had it."""
    move = ChangeAddress(member.node_id, address)
    for other in configuration.members:
        if other.address == address and other.node_id != member.node_id:
            there = ChangeAddress(other.node_id, member.address)
            return ChangeAddress(other.node_id, _NO_ADDRESS), move, there
    return (move,)
