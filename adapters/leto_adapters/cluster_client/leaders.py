"""Discovery of a cluster's shards from INFO, and admin commands to a shard's leader.

`leto status`, `leto backup`, `leto split` and `leto move` use this module. A cluster that has
never split has one shard.
"""

import sys
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

import attrs

from leto.resp import ErrorReply, Reply
from leto.server.addresses import Address, parse_address
from leto.server.node_info import ListedMember, NodeInfo
from leto_adapters.cluster_client.connection import (
    Client,
    Credentials,
    LoginRejected,
    Unreachable,
    connect,
    explain_missing_leader,
    fetch_info_at,
    is_transient,
)
from leto_adapters.cluster_client.info import (
    ALL_SLOTS,
    Shard,
    advise_on_dns,
    list_other_shards,
    own_slots,
    parse_slot_range,
)
from leto_adapters.errors import Failed

PROGRESS_TIMEOUT_S: Final = 600.0  # generous, because a learner may have to load a large snapshot
RETRY_S: Final = 0.1

_PROGRESS_INTERVAL_S: Final = 1.0


class RetryLater(Failed):
    """A signal that a step must be retried. The message says what it is waiting for."""


def connect_to_shard(shard: Shard, credentials: Credentials) -> Client:
    """Connect to the first node that responds at a shard's addresses and belongs to that shard.

    Raises:
        Unreachable: There is no such node.
    """
    reasons: list[str] = []
    for address in shard.nodes.values():
        try:
            if fetch_info_at(address, credentials).cluster_id == shard.shard_id:
                return Client(address, credentials)
            reasons.append(f"{address} does not belong to this shard")
        except Failed as error:  # a node that has returned empty may reject the password
            reasons.append(str(error))
    raise Unreachable("; ".join(reasons) or "no node is known")


class LeaderFinder:
    """A locator of each shard's leader.

    It remembers all addresses that it learns, so it keeps working after the first node has left.
    """

    def __init__(self, addresses: Sequence[Address], credentials: Credentials) -> None:
        self._addresses = list(addresses)
        self._credentials = credentials
        self._errors: dict[Address, Unreachable] = {}  # those of the last search
        self._leader_error = ""  # why a leader that its follower has named was not reached
        connect(addresses, credentials).close()  # fail at once on a wrong address

    @property
    def obstacle(self) -> str | None:
        """Why the last search may have missed a leader that is running, or None."""
        if (explanation := explain_missing_leader(self._errors.values())) or not self._leader_error:
            return explanation
        return f"the leader cannot be asked: {self._leader_error}"

    def find_all(self) -> Sequence[Leader]:
        """Return the leader of each shard that currently has one, and remember new addresses.

        One node's INFO lists the other shards. In the loop, None stands for that node's own shard,
        whose INFO has already been fetched.

        Raises:
            RetryLater: No node responds.
        """
        self._errors, self._leader_error = {}, ""
        info = self._fetch_info(self._addresses)
        other_shards = list_other_shards(info)
        other_shard_addresses = [list(shard.nodes.values()) for shard in other_shards]
        self._addresses += [
            address
            for addresses in other_shard_addresses
            for address in addresses
            if address not in self._addresses
        ]
        leaders: list[Leader] = []
        for addresses in [None, *filter(None, other_shard_addresses)]:
            with suppress(RetryLater):
                leaders.append(
                    self._resolve_leader(info if addresses is None else self._fetch_info(addresses))
                )
        # A node of another cluster may have taken a lost shard's address.
        shard_ids = [info.cluster_id, *[shard.shard_id for shard in other_shards]]
        return [leader for leader in leaders if leader.info.cluster_id in shard_ids]

    def find_for_member(self, name: str) -> Leader:
        """Return the leader of the shard that has the member `name`.

        During a split, the member is in both shards; return the leader of the new one, which has
        the higher hash slots. The INFO field `groups` is the number of shards.

        Raises:
            RetryLater: The member was not found, but some shard has no leader.
            NoSuchMember: No shard has such a member.
        """
        leaders = self.find_all()
        matches = [leader for leader in leaders if name in leader.members]
        if matches:
            return max(matches, key=lambda leader: leader.first_slot)
        # Right after a split, only the shard that has split may know of the new one.
        shard_count = max(
            [int(leader.info.fields.get("groups", 1)) for leader in leaders], default=1
        )
        if len(leaders) < shard_count:
            raise RetryLater(self.obstacle or f"waiting for a leader in the shard of {name}")
        names = ", ".join(sorted([member for leader in leaders for member in leader.members]))
        raise NoSuchMember(f"no node is named '{name}': the members are {names}")

    def _fetch_info(self, addresses: Sequence[Address]) -> NodeInfo:
        """Return the INFO of the first node that knows a leader, or else the first that responds.

        Also remember the member addresses that the nodes report. Raise `RetryLater` if none
        responds, and `LoginRejected` if all that do reject the login.
        """
        infos: list[NodeInfo] = []
        rejection: LoginRejected | None = None
        for address in addresses:  # if this is `_addresses`, it grows meanwhile
            try:
                info = fetch_info_at(address, self._credentials)
            except Unreachable as error:
                self._errors[address] = error
                continue
            except LoginRejected as error:  # an empty node does not know the cluster's users yet
                rejection = rejection or error
                continue
            infos.append(_with_working_address(info, address))
            member_addresses = [parse_address(member.client_address) for member in info.members]
            self._addresses += [
                member_address
                for member_address in member_addresses
                if member_address and member_address not in self._addresses
            ]
            if infos[-1].leader_address:
                return infos[-1]
        if not infos:
            raise rejection or RetryLater(self.obstacle or "waiting for a node that answers")
        return infos[0]

    def _resolve_leader(self, info: NodeInfo) -> Leader:
        """Return the leader that a node's INFO names, once that node confirms that it leads."""
        address = parse_address(info.leader_address)
        if address is not None and not info.is_leader:
            info = self._fetch_leader_info(address, info)
        if address is None or not info.is_leader:
            raise RetryLater("waiting for a leader")
        return Leader(address, self._credentials, info)

    def _fetch_leader_info(self, address: Address, follower_info: NodeInfo) -> NodeInfo:
        """Return the INFO at the address of a follower's leader; note why if that is not there."""
        listed = follower_info.member_named(follower_info.leader_name)
        advice = advise_on_dns(listed.seen_at) if listed else ""
        try:
            info = self._fetch_info([address])
        except RetryLater:
            self._leader_error = f"{self._errors[address]}{advice}"
            raise
        if info.name != follower_info.leader_name:
            self._leader_error = f"{address} is another node, {info.name}{advice}"
        return info


def _with_working_address(info: NodeInfo, address: Address) -> NodeInfo:
    """Give a leader the address at which it has answered.

    The one that it announces may lack a host, or lead to another cluster on this side of a tunnel.
    """
    return attrs.evolve(info, leader_address=str(address)) if info.is_leader else info


class NoSuchMember(Failed):
    """The error for a name that is not a member of any shard."""


@attrs.frozen
class Leader:
    """The leader of a shard, with the INFO that it returned when it was found."""

    address: Address
    credentials: Credentials
    info: NodeInfo

    @property
    def address_for_peers(self) -> Address:
        """The address at which a new node can join it."""
        announced = parse_address(self.info.fields.get("leader_address", ""))
        return announced if announced and announced.has_specific_host else self.address

    @property
    def members(self) -> Mapping[str, ListedMember]:
        """The INFO fields of each member of the shard, by name."""
        return {member.name: member for member in self.info.members}

    @property
    def slots(self) -> str:
        """The shard's hash slots, as `first-last`."""
        return own_slots(self.info) or ALL_SLOTS

    @property
    def first_slot(self) -> int:
        """The shard's first hash slot."""
        return parse_slot_range(self.slots).start

    def execute(self, *args: str | int) -> Reply:
        """Send the leader a command that is safe to repeat, and return its reply.

        Raises:
            RetryLater: The leader is unreachable, or replied with a transient error.
            Failed: The leader rejected the command.
        """
        try:
            with Client(self.address, self.credentials) as client:
                reply = client.execute(*args)
        except Unreachable as unreachable:
            raise RetryLater(str(unreachable)) from unreachable
        if isinstance(reply, ErrorReply):
            reason = reply.message.removesuffix("; nothing was changed")
            if is_transient(reason):
                raise RetryLater(f"waiting: {reason.removeprefix('BUSY ')}")
            raise Failed(reason.removeprefix("ERR "))
        return reply


def retry_until_done(attempt: Callable[[], None]) -> None:
    """Call `attempt` until it no longer raises `RetryLater`, printing what it is waiting for.

    Raises:
        Failed: The reason for waiting has not changed for `PROGRESS_TIMEOUT_S`.
    """
    reason, changed_at, printed_at = "", time.monotonic(), 0.0
    while True:
        try:
            attempt()
        except RetryLater as error:
            now = time.monotonic()
            if str(error) != reason:
                reason, changed_at = str(error), now
            elif now - changed_at > PROGRESS_TIMEOUT_S:
                raise Failed(f"{reason}; repeat this command to continue") from error
            if changed_at > printed_at and now - printed_at >= _PROGRESS_INTERVAL_S:
                printed_at = now
                print(reason, file=sys.stderr, flush=True)
            time.sleep(RETRY_S)
        else:
            return
