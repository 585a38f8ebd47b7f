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
from leto.server.host.identity import Identity
from leto.server.host.links import Links
from leto.server.host.timers import Alarm
from leto.server.log.members.membership import objection_to_address
from leto.server.log.replica import Replica
from leto.wire import Hello

_RETRY_US: Final = 100_000  # another change is under way, or this leader is not ready
_ASK_AGAIN_US: Final = 10_000_000  # the member did not answer at the address that it names
_NOWHERE: Final = ""


class Relocation:
    """Looks for members whose address in the configuration is out of date."""

    def __init__(self, host: Host, replica: Replica, links: Links, identity: Identity) -> None:
        self._turn = host.turn
        self._replica = replica
        self._links = links
        self._identity = identity
        self._not_before: dict[NodeId, Micros] = {}  # when to try again, by member
        # Remote ends of links whose members answer at their old address.
        self._found: dict[NodeId, str] = {}
        self._alarm = Alarm(host.timers, self._look)

    def look_soon(self) -> None:
        """A member has named its address, or the configuration or the leader has changed."""
        self._alarm.set_in(0)

    def _look(self) -> None:
        """Look for members that have moved."""
        now, status = self._turn.now, self._replica.status
        put_off, self._not_before = self._not_before, {}
        if not self._replica.is_leading:
            self._found.clear()
            return
        if not status.is_ready:
            self._alarm.set_in(_RETRY_US)
            return
        for member in status.configuration.members:
            address = self._said_address(member, status.configuration)
            seen = self._seen_address(member, status.configuration)
            if address is None or (address == member.address and seen is None):
                continue
            not_before = put_off.get(member.node_id, 0)
            if now < not_before:
                self._put_off(member, not_before)
            elif address != member.address:
                self._look_for(member, address)
            elif seen is not None:
                self._look_whether_moved(member, seen)

    def _said_address(self, member: Member, configuration: Configuration) -> str | None:
        """The address that the member names, if the configuration could have it."""
        known = parse_address(member.address)
        if known is None or not known.names_a_host:
            return None  # a founder learns its host from the first JOIN
        if member.node_id == self._identity.node_id:
            said = str(self._identity.peer_address)
        else:
            hello = self._links.hello_of(member.node_id)
            said = hello.peer_address if hello is not None else ""
        return said if _is_possible(said, member, configuration) else None

    def _seen_address(self, member: Member, configuration: Configuration) -> str | None:
        """The address at the remote end of the member's link, if its host differs from the configuration's."""
        known = parse_address(member.address)
        if known is None or known.is_name:
            return None
        if member.node_id != self._identity.node_id:
            seen = self._links.seen_address(member.node_id)
        elif self._identity.has_own_host or self._links.is_found(member.node_id):
            return None
        else:
            seen = str(Address(self._links.own_host, self._identity.peer_address.port))
        there = parse_address(seen)
        if there is None or there.host == known.host or self._found.get(member.node_id) == seen:
            return None
        return seen if _is_possible(seen, member, configuration) else None

    def _look_whether_moved(self, member: Member, seen: str) -> None:
        self._put_off(member, self._turn.now + _ASK_AGAIN_US)

        def introduced(found: Hello | str) -> None:
            if isinstance(found, Hello) and found.node_id == member.node_id:
                self._found[member.node_id] = seen
            else:
                self._look_for(member, seen)

        self._links.introduce(member.address, introduced)

    def _look_for(self, member: Member, address: str) -> None:
        self._put_off(member, self._turn.now + _ASK_AGAIN_US)

        def introduced(found: Hello | str) -> None:
            if isinstance(found, Hello) and found.node_id == member.node_id:
                self._record(member, address)
            else:
                there = found if isinstance(found, str) else f"{found} is there"
                self._turn.warn(
                    "member not found where it says it is",
                    peer=member.name,
                    address=address,
                    reason=there,
                )

        self._links.introduce(address, introduced)

    def _record(self, member: Member, address: str) -> None:
        def answered(outcome: Outcome) -> None:
            if isinstance(outcome, Committed):
                self._turn.info("member moved", peer=member.name, address=address)
            if isinstance(outcome, Committed | Refused):
                self._put_off(member, self._turn.now + _RETRY_US)

        configuration = self._replica.status.configuration
        self._replica.request_changes(changes_of_place(configuration, member, address), answered)

    def _put_off(self, member: Member, until: Micros) -> None:
        self._not_before[member.node_id] = until
        self._alarm.set_earlier(until)


def _is_possible(address: str, member: Member, configuration: Configuration) -> bool:
    others = [other.address for other in configuration.members if other is not member]
    return objection_to_address(address, others) is None


def changes_of_place(
    configuration: Configuration, member: Member, address: str
) -> tuple[ChangeAddress, ...]:
    """The changes that give this address to the member, and the member's old one to the member that had it."""
    move = ChangeAddress(member.node_id, address)
    for other in configuration.members:
        if other.address == address and other.node_id != member.node_id:
            there = ChangeAddress(other.node_id, member.address)
            return ChangeAddress(other.node_id, _NOWHERE), move, there
    return (move,)
