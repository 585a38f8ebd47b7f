"""JOIN, LEAVE, and every other change of the configuration, at the leader.

Responsible for checking the address, the name, and which node answers there, before a change is proposed. The handshake
comes first, so a wrong address changes nothing. The core makes one change at a time (§4.1); while another change is
under way, the request is repeated here.

Invariants:
    1. Nothing is proposed before the joiner has answered at its address.
    2. Each request is answered once, within `_REQUEST_TIMEOUT_US`.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable
from typing import TYPE_CHECKING, Final, TypeAlias

import attrs

from leto.raft.actions import Committed, Outcome, Refusal, Refused
from leto.raft.configuration import (
    AddMember,
    ChangeAddress,
    ChangeLease,
    Configuration,
    ConfigurationChange,
    Member,
    MemberRole,
    RemoveMember,
)
from leto.resp import OK, ErrorReply, Reply
from leto.server.addresses import parse_address
from leto.server.log import errors

if TYPE_CHECKING:
    from leto.raft.status import Status
    from leto.raft.types import Micros, NodeId
    from leto.server.host.host import Host
    from leto.server.host.identity import NodeIdentity
    from leto.server.host.links import Links
    from leto.server.log.machine import LoggedMachine
    from leto.server.log.raft_driver import RaftDriver
    from leto.wire import Hello

_REQUEST_TIMEOUT_US: Final = 3_600_000  # less than the 4 s of a slot, whose error would say less
_RETRY_US: Final = 50_000
_PROMOTION_WAIT_US: Final = 3_000_000  # how long JOIN waits for the joiner to become a voter

ReplyCallback: TypeAlias = Callable[[Reply], None]

ChangeSteps: TypeAlias = Generator[ConfigurationChange | None, bool | None, Reply]
"""Yields the changes that a request needs, one after the other, or None to wait for a moment; returns the reply.

The generator is sent whether its change was committed. If not, another change was under way, and the configuration may
be different now.
"""

_TIMED_OUT: Final = ErrorReply("CLUSTERDOWN it took too long; nothing was changed")

_TRANSIENT_REFUSALS: Final = frozenset(
    {Refusal.CHANGE_PENDING, Refusal.LEADER_NOT_READY, Refusal.TRANSFER_PENDING}
)


@attrs.define(eq=False)
class _ChangeRequest:
    """A request without an answer."""

    on_reply: ReplyCallback
    requested_at: Micros
    make_timeout_reply: Callable[[], Reply]
    is_proposed: bool = False  # a change was proposed, and may still be committed
    is_done: bool = False

    def finish(self, reply: Reply) -> None:
        assert not self.is_done, "each request is answered once (invariant 2)"
        self.is_done = True
        self.on_reply(reply)


class Membership:
    """Makes the changes that operators and new nodes ask for."""

    def __init__(
        self,
        host: Host,
        machine: LoggedMachine,
        raft_driver: RaftDriver,
        links: Links,
        identity: NodeIdentity,
    ) -> None:
        self._turn = host.turn
        self._timers = host.timers
        self._machine = machine
        self._raft_driver = raft_driver
        self._status: Status = raft_driver.status
        self._links = links
        self._identity = identity
        # Whether an operator may remove a dividing member; given by `leto.server.sharding`.
        self.may_remove_splitting_member: Callable[[NodeId], bool] = lambda _node_id: False

    # --- JOIN --------------------------------------------------------------------

    def join(self, address: str, name: str, seen_at: str, answer: ReplyCallback) -> None:
        """Make the node that answers at `address` a member of that name.

        `seen_at`: this node's end of the connection that brought the JOIN, so an address that others can use.
        """
        self._identity.learn_host(seen_at)
        request = self._start_request(
            answer, lambda: ErrorReply(f"{errors.CHANGE_UNKNOWN.message}: JOIN of {name}")
        )
        ours = self._identity
        others = [
            member.address
            for member in self._status.configuration.members
            if member.node_id != ours.node_id and member.address != address
        ]
        rejection = check_peer_address(address, [*others, str(ours.peer_address)])
        if rejection is not None:
            request.finish(ErrorReply(f"ERR {rejection}; nothing was changed"))
            return
        self._links.handshake_with(
            address, lambda found: self._on_joiner_handshake(request, address, name, found)
        )

    def _on_joiner_handshake(
        self, request: _ChangeRequest, address: str, name: str, found: Hello | str
    ) -> None:
        if request.is_done:
            return
        if isinstance(found, str):
            rejection = f"cannot reach {address}, which must be a node's -raftbind: {found}"
        elif found.name != name:
            rejection = f"the node at {address} is named '{found.name}', not '{name}'"
        elif found.command_level < self._machine.command_level:
            rejection = f"{name} would not know every command of the log: upgrade it first"
        else:
            role = MemberRole.JOINING
            joiner = Member(node_id=found.node_id, name=name, address=address, role=role)
            self._advance(request, self._admit(joiner, request.requested_at))
            return
        request.finish(ErrorReply(f"ERR {rejection}; nothing was changed"))

    def _admit(self, joiner: Member, asked_at: Micros) -> ChangeSteps:
        """Make the changes that the joiner needs, then wait until they are committed."""
        change = self._next_change_for(joiner)
        while change is not None:
            rejection = _check_joiner(self._status.configuration, joiner)
            if rejection is not None:
                return ErrorReply(f"ERR {rejection}")
            yield change
            change = self._next_change_for(joiner)
        while True:
            member = self._status.committed_configuration.member(joiner.node_id)
            if member is not None and member.address != joiner.address:
                member = None  # another JOIN changes its address, and is not committed yet
            if member is None and not self._raft_driver.is_leading:
                return errors.CHANGE_UNKNOWN
            if member is not None and (
                member.role is MemberRole.VOTER or self._turn.now - asked_at >= _PROMOTION_WAIT_US
            ):
                self._turn.info("node joined", peer=member.name, address=member.address)
                return OK
            yield None

    def _next_change_for(self, joiner: Member) -> ConfigurationChange | None:
        """The next change that the joiner needs; None if it is a member at its address."""
        configuration, here = self._status.configuration, self._identity.peer_address
        ours = configuration.member(self._identity.node_id)
        # If so, this node gets a new address.
        is_joiner = ours is not None and ours.node_id == joiner.node_id
        if ours and not is_joiner and here.has_specific_host and ours.address != str(here):
            return ChangeAddress(ours.node_id, str(here))
        known = configuration.member(joiner.node_id)
        if known is None:
            return AddMember(joiner)
        is_there = known.address == joiner.address
        return None if is_there else ChangeAddress(joiner.node_id, joiner.address)

    # --- LEAVE -------------------------------------------------------------------

    def leave(self, name: str, answer: ReplyCallback) -> None:
        """End the membership of the node of that name."""

        def too_late() -> Reply:
            text = f"{errors.CHANGE_UNKNOWN.message}: LEAVE of {name} is not committed"
            return ErrorReply(text + self.describe_unlinked_members())

        self._advance(self._start_request(answer, too_late), self._remove(name))

    def _remove(self, name: str) -> ChangeSteps:
        while True:
            configuration = self._status.configuration
            member = configuration.named(name)
            if member is not None and configuration.voters == (member.node_id,):
                text = f"ERR '{name}' is the last voter: a cluster without one can do nothing"
                return ErrorReply(text)
            if member is not None:
                if (yield RemoveMember(member.node_id)):
                    self._turn.info("node left", peer=member.name, address=member.address)
                    return OK
            elif self._status.committed_configuration.named(name) is None:
                return _no_such_member(name)
            else:
                # Another LEAVE has removed the member, and may still be rolled back.
                yield None

    def describe_unlinked_members(self) -> str:
        """Name the members without a link, as the end of a sentence; empty if there are none."""
        names = [
            member.name
            for member in self._status.configuration.members
            if member.node_id != self._identity.node_id and not self._links.is_up(member.node_id)
        ]
        return f"; no link to {', '.join(names)}" if names else ""

    # --- other changes -----------------------------------------------------------

    def change_member(
        self, name: str, change_of: Callable[[NodeId], ConfigurationChange], answer: ReplyCallback
    ) -> None:
        """Change something about the member of that name."""

        def change() -> ChangeSteps:
            while (member := self._status.configuration.named(name)) is not None:
                if (yield change_of(member.node_id)):
                    return OK
            return _no_such_member(name)

        self._advance(self._start_request(answer, lambda: errors.CHANGE_UNKNOWN), change())

    def change_lease(self, change: ChangeLease, answer: ReplyCallback) -> None:
        """Set how long a voter that acknowledges the leader grants no vote (§6.4.1)."""
        self._advance(
            self._start_request(answer, lambda: errors.CHANGE_UNKNOWN),
            _retry_until_committed(change),
        )

    # --- all requests -------------------------------------------------------------------

    def _start_request(
        self, answer: ReplyCallback, too_late: Callable[[], Reply]
    ) -> _ChangeRequest:
        request = _ChangeRequest(answer, self._turn.now, too_late)
        self._timers.call_in(_REQUEST_TIMEOUT_US, lambda: self._on_timeout(request))
        return request

    def _on_timeout(self, request: _ChangeRequest) -> None:
        if not request.is_done:
            request.finish(request.make_timeout_reply() if request.is_proposed else _TIMED_OUT)

    def _advance(
        self, request: _ChangeRequest, changes: ChangeSteps, *, is_committed: bool | None = None
    ) -> None:
        """Propose the next change, or answer. `is_committed`: whether the last change was; None before the first."""
        if request.is_done:
            return
        try:
            change = changes.send(is_committed)
        except StopIteration as end:
            request.finish(end.value)
            return

        def look_again() -> None:
            self._advance(request, changes, is_committed=False)

        def answered(outcome: Outcome) -> None:
            if isinstance(outcome, Committed):
                self._advance(request, changes, is_committed=True)
            elif request.is_done:
                pass
            elif not isinstance(outcome, Refused):
                request.finish(request.make_timeout_reply())
            elif outcome.refusal in _TRANSIENT_REFUSALS:
                request.is_proposed = False
                self._timers.call_in(_RETRY_US, look_again)
            else:
                request.finish(self._refusal_reply(outcome))

        if change is None:
            self._timers.call_in(_RETRY_US, look_again)
        elif (rejection := self._check_no_split_pending(change)) is not None:
            request.finish(rejection)
        else:
            request.is_proposed = True
            self._raft_driver.request_changes((change,), answered)

    def _check_no_split_pending(self, change: ConfigurationChange) -> ErrorReply | None:
        """The members stay as they are until all dividing members have moved to their new group."""
        configuration = self._status.configuration
        names = sorted([m.name for m in configuration.members if m.role is MemberRole.SPLITTING])
        if not names or (
            isinstance(change, RemoveMember) and self.may_remove_splitting_member(change.node_id)
        ):
            return None
        return ErrorReply(
            f"BUSY the cluster is being divided, and waits for {', '.join(names)}; nothing was changed"
        )

    def _refusal_reply(self, refused: Refused) -> Reply:
        if refused.refusal is Refusal.NOT_LEADER:
            leader = refused.leader
            return errors.not_leader(
                None if leader is None else self._links.client_addresses.internal_address(leader)
            )
        return ErrorReply(f"ERR {refused.refusal.value}; nothing was changed")


def _retry_until_committed(change: ConfigurationChange) -> ChangeSteps:
    while not (yield change):
        pass  # another change was under way
    return OK


def _no_such_member(name: str) -> ErrorReply:
    return ErrorReply(f"ERR no such member '{name}'")


def check_peer_address(text: str, others: Iterable[str]) -> str | None:
    """Why no node can be added at this address, or None."""
    address = parse_address(text)
    if address is None or address.port == 0 or not address.has_specific_host:
        return f"'{text}' is not the host:port of a peer port (the joiner's -raftbind)"
    for other in map(parse_address, others):
        if (
            other is not None
            and other.has_specific_host
            and other.is_loopback is not address.is_loopback
        ):
            return (
                f"loopback and other addresses do not mix: {text} joins {other};"
                " start the nodes with -advertise and a host that all of them can reach"
            )
    return None


def _check_joiner(configuration: Configuration, joiner: Member) -> str | None:
    for member in configuration.members:
        if member.node_id == joiner.node_id:
            continue
        if member.name == joiner.name:
            return (
                f"the name '{joiner.name}' belongs to a member with other data;"
                f" LEAVE {joiner.name} first"
            )
        if member.address == joiner.address:
            return (
                f"the address {joiner.address} belongs to '{member.name}';"
                f" LEAVE {member.name} first"
            )
    return None
