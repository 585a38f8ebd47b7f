"""The groups of a cluster, as a node's INFO names them, and orders to the leader of one group.

Responsible for what `leto status`, `leto backup`, `leto divide` and `leto move` need to find all groups. A cluster that has not
divided has one group.
"""

import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import count
from typing import Final

import attrs

from leto.kv.sharding.slots import SLOT_COUNT
from leto.resp import ErrorReply, Reply
from leto.server.addresses import Address, parse_address
from leto_adapters.commands import subcommand
from leto_adapters.commands.subcommand import Client, Credentials, Failed, Unreachable

ALL_SLOTS: Final = f"0-{SLOT_COUNT - 1}"
PROGRESS_TIMEOUT_S: Final = (
    600.0  # without any progress: a learner may have to load a large snapshot
)
RETRY_S: Final = 0.1

_PROGRESS_INTERVAL_S: Final = 1.0
_TRANSIENT_ERROR_PREFIXES: Final = (
    "BUSY",
    "CLUSTERDOWN",
    "LOADING",
    "UNKNOWN",
    "not leader",
    "MOVED",
    "READONLY",
)

InfoFields = Mapping[str, str]


class RetryLater(Failed):
    """The cluster is not ready for the next step; the message says what it waits for."""


@attrs.frozen(kw_only=True)
class Shard:
    """A group of nodes with a log of its own."""

    slots: str  # first-last
    nodes: Mapping[str, Address]  # client addresses by name; empty if the group has to be restored


def numbered_fields(told: InfoFields, name: str) -> Iterator[str]:
    """The fields `name0`, `name1` and so on."""
    for number in count():
        if f"{name}{number}" not in told:
            return
        yield told[f"{name}{number}"]


def parse_subfields(line: str) -> InfoFields:
    """The parts of a field such as `name=id1,role=voter`."""
    return dict([part.partition("=")[::2] for part in line.split(",")])


def parse_slot_range(text: str) -> range:
    """The slots that a text such as `0-8191` names."""
    first, _, last = text.partition("-")
    return range(int(first), int(last) + 1) if last else range(0)


def parse_other_shards(told: InfoFields) -> Sequence[Shard]:
    """All groups except that of the node whose INFO this is, in the order of their slots."""
    groups: list[Shard] = []
    for fields in map(parse_subfields, numbered_fields(told, "group")):
        named = [node.partition("@") for node in fields["nodes"].split(";")]
        nodes = {name: address for name, _, text in named if (address := parse_address(text))}
        if fields["state"] != "own":
            groups.append(Shard(slots=fields["slots"], nodes=nodes))
    return groups


def parse_member_fields(told: InfoFields) -> Mapping[str, InfoFields]:
    """The members of the node's own group, by name."""
    return {
        fields["name"]: fields for fields in map(parse_subfields, numbered_fields(told, "member"))
    }


class LeaderFinder:
    """Finds the leaders of a cluster's groups, also when the node that was asked first has left."""

    def __init__(self, addresses: Sequence[Address], access: Credentials) -> None:
        self._addresses = list(addresses)
        self._access = access
        subcommand.connect(addresses, access).close()  # a wrong address fails at once

    def find_all(self) -> Sequence["Leader"]:
        """The leader of each group that has one.

        Raises:
            NotYet: no node answers.
        """
        told = self._fetch_info(self._addresses)
        groups = [list(group.nodes.values()) for group in parse_other_shards(told)]
        self._addresses += [one for nodes in groups for one in nodes if one not in self._addresses]
        leaders: list[Leader] = []
        for nodes in [None, *filter(None, groups)]:
            with suppress(RetryLater):
                leaders.append(
                    self._resolve_leader(told if nodes is None else self._fetch_info(nodes))
                )
        return leaders

    def find_for_member(self, name: str) -> "Leader":
        """The leader of the group that has this member. While the member moves, that is the new group.

        Raises:
            NotYet: the group has no leader.
            Failed: there is no such member.
        """
        leaders = self.find_all()
        found = [leader for leader in leaders if name in leader.members]
        if found:
            return max(found, key=lambda leader: leader.first_slot)
        if not leaders or len(leaders) < int(leaders[0].info.get("groups", 1)):
            raise RetryLater(f"waiting for a leader in the group of {name}")
        names = ", ".join(sorted([member for leader in leaders for member in leader.members]))
        raise NoSuchMember(f"no node is named '{name}': the members are {names}")

    def _fetch_info(self, addresses: Sequence[Address]) -> InfoFields:
        """The INFO of the first of these nodes that knows a leader, or else answers."""
        answers: list[InfoFields] = []
        for address in list(addresses):
            try:
                answers.append(subcommand.fetch_info_at(address, self._access))
            except Unreachable:
                continue
            known = [
                parse_address(m["client_address"])
                for m in parse_member_fields(answers[-1]).values()
            ]
            self._addresses += [one for one in known if one and one not in self._addresses]
            if answers[-1].get("leader_address"):
                return answers[-1]
        if not answers:
            raise RetryLater("waiting for a node that answers")
        return answers[0]

    def _resolve_leader(self, told: InfoFields) -> "Leader":
        address = parse_address(told.get("leader_address", ""))
        if address is not None and told.get("raft_role") != "leader":
            told = self._fetch_info([address])
        if address is None or told.get("raft_role") != "leader":
            raise RetryLater("waiting for a leader")
        return Leader(address, self._access, told)


class NoSuchMember(Failed):
    """No group has a member of that name."""


@attrs.frozen
class Leader:
    """The leader of a group, and its INFO."""

    address: Address
    access: Credentials
    info: InfoFields

    @property
    def members(self) -> Mapping[str, InfoFields]:
        """The members of its group, by name."""
        return parse_member_fields(self.info)

    @property
    def slots(self) -> str:
        """The slots of its group."""
        return self.info.get("slots") or ALL_SLOTS

    @property
    def first_slot(self) -> int:
        """The first slot of its group."""
        return parse_slot_range(self.slots).start

    def execute(self, *words: str | int) -> Reply:
        """Send a command that may be repeated.

        Raises:
            NotYet: the command may succeed later.
            Failed: the leader refuses the command.
        """
        try:
            with Client(self.address, self.access) as client:
                reply = client.execute(*words)
        except Unreachable as unreachable:
            raise RetryLater(str(unreachable)) from unreachable
        if isinstance(reply, ErrorReply):
            reason = reply.message.removesuffix("; nothing was changed")
            if reason.startswith(_TRANSIENT_ERROR_PREFIXES):
                raise RetryLater(f"waiting: {reason.removeprefix('BUSY ')}")
            raise Failed(reason.removeprefix("ERR "))
        return reply


def retry_until_done(step: Callable[[], None]) -> None:
    """Repeat a step until it raises no `RetryLater`, and show what it waits for.

    Raises:
        Failed: nothing has changed for a long time.
    """
    reason, changed_at, shown_at = "", time.monotonic(), 0.0
    while True:
        try:
            step()
        except RetryLater as waiting:
            now = time.monotonic()
            if str(waiting) != reason:
                reason, changed_at = str(waiting), now
            elif now - changed_at > PROGRESS_TIMEOUT_S:
                raise Failed(f"{reason}; repeat this command to continue") from waiting
            if changed_at > shown_at and now - shown_at >= _PROGRESS_INTERVAL_S:
                shown_at = now
                print(reason, file=sys.stderr, flush=True)
            time.sleep(RETRY_S)
        else:
            return
