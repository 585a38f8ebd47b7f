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

from leto.kv.groups.slots import SLOT_COUNT
from leto.resp import ErrorReply, Reply
from leto.server.addresses import Address, parse_address
from leto_adapters.commands import subcommand
from leto_adapters.commands.subcommand import Access, Client, Failed, Unreachable

ALL_SLOTS: Final = f"0-{SLOT_COUNT - 1}"
PATIENCE_S: Final = 600.0  # without any progress: a learner may have to load a large snapshot
RETRY_S: Final = 0.1

_SHOWN_EVERY_S: Final = 1.0
_PASSING: Final = ("BUSY", "CLUSTERDOWN", "LOADING", "UNKNOWN", "not leader", "MOVED", "READONLY")

Information = Mapping[str, str]


class NotYet(Failed):
    """The cluster is not ready for the next step; the message says what it waits for."""


@attrs.frozen(kw_only=True)
class Group:
    """A group of nodes with a log of its own."""

    slots: str  # first-last
    nodes: Mapping[str, Address]  # client addresses by name; empty if the group has to be restored


def numbered(told: Information, name: str) -> Iterator[str]:
    """The fields `name0`, `name1` and so on."""
    for number in count():
        if f"{name}{number}" not in told:
            return
        yield told[f"{name}{number}"]


def parts_of(line: str) -> Information:
    """The parts of a field such as `name=id1,role=voter`."""
    return dict([part.partition("=")[::2] for part in line.split(",")])


def slots_in(text: str) -> range:
    """The slots that a text such as `0-8191` names."""
    first, _, last = text.partition("-")
    return range(int(first), int(last) + 1) if last else range(0)


def other_groups(told: Information) -> Sequence[Group]:
    """All groups except that of the node whose INFO this is, in the order of their slots."""
    groups: list[Group] = []
    for fields in map(parts_of, numbered(told, "group")):
        named = [node.partition("@") for node in fields["nodes"].split(";")]
        nodes = {name: address for name, _, text in named if (address := parse_address(text))}
        if fields["state"] != "own":
            groups.append(Group(slots=fields["slots"], nodes=nodes))
    return groups


def members_of(told: Information) -> Mapping[str, Information]:
    """The members of the node's own group, by name."""
    return {fields["name"]: fields for fields in map(parts_of, numbered(told, "member"))}


class Leaders:
    """Finds the leaders of a cluster's groups, also when the node that was asked first has left."""

    def __init__(self, addresses: Sequence[Address], access: Access) -> None:
        self._addresses = list(addresses)
        self._access = access
        subcommand.connect(addresses, access).close()  # a wrong address fails at once

    def of_all(self) -> Sequence["Leader"]:
        """The leader of each group that has one.

        Raises:
            NotYet: no node answers.
        """
        told = self._ask(self._addresses)
        groups = [list(group.nodes.values()) for group in other_groups(told)]
        self._addresses += [one for nodes in groups for one in nodes if one not in self._addresses]
        leaders: list[Leader] = []
        for nodes in [None, *filter(None, groups)]:
            with suppress(NotYet):
                leaders.append(self._leader(told if nodes is None else self._ask(nodes)))
        return leaders

    def of_member(self, name: str) -> "Leader":
        """The leader of the group that has this member. While the member moves, that is the new group.

        Raises:
            NotYet: the group has no leader.
            Failed: there is no such member.
        """
        leaders = self.of_all()
        found = [leader for leader in leaders if name in leader.members]
        if found:
            return max(found, key=lambda leader: leader.first_slot)
        if not leaders or len(leaders) < int(leaders[0].told.get("groups", 1)):
            raise NotYet(f"waiting for a leader in the group of {name}")
        names = ", ".join(sorted([member for leader in leaders for member in leader.members]))
        raise NoSuchMember(f"no node is named '{name}': the members are {names}")

    def _ask(self, addresses: Sequence[Address]) -> Information:
        """The INFO of the first of these nodes that knows a leader, or else answers."""
        answers: list[Information] = []
        for address in list(addresses):
            try:
                answers.append(subcommand.information_at(address, self._access))
            except Unreachable:
                continue
            known = [parse_address(m["client_address"]) for m in members_of(answers[-1]).values()]
            self._addresses += [one for one in known if one and one not in self._addresses]
            if answers[-1].get("leader_address"):
                return answers[-1]
        if not answers:
            raise NotYet("waiting for a node that answers")
        return answers[0]

    def _leader(self, told: Information) -> "Leader":
        address = parse_address(told.get("leader_address", ""))
        if address is not None and told.get("raft_role") != "leader":
            told = self._ask([address])
        if address is None or told.get("raft_role") != "leader":
            raise NotYet("waiting for a leader")
        return Leader(address, self._access, told)


class NoSuchMember(Failed):
    """No group has a member of that name."""


@attrs.frozen
class Leader:
    """The leader of a group, and its INFO."""

    address: Address
    access: Access
    told: Information

    @property
    def members(self) -> Mapping[str, Information]:
        """The members of its group, by name."""
        return members_of(self.told)

    @property
    def slots(self) -> str:
        """The slots of its group."""
        return self.told.get("slots") or ALL_SLOTS

    @property
    def first_slot(self) -> int:
        """The first slot of its group."""
        return slots_in(self.slots).start

    def order(self, *words: str | int) -> Reply:
        """Send a command that may be repeated.

        Raises:
            NotYet: the command may succeed later.
            Failed: the leader refuses the command.
        """
        try:
            with Client(self.address, self.access) as client:
                reply = client.ask(*words)
        except Unreachable as unreachable:
            raise NotYet(str(unreachable)) from unreachable
        if isinstance(reply, ErrorReply):
            reason = reply.message.removesuffix("; nothing was changed")
            if reason.startswith(_PASSING):
                raise NotYet(f"waiting: {reason.removeprefix('BUSY ')}")
            raise Failed(reason.removeprefix("ERR "))
        return reply


def until_done(step: Callable[[], None]) -> None:
    """Repeat a step until it raises no `NotYet`, and show what it waits for.

    Raises:
        Failed: nothing has changed for a long time.
    """
    reason, changed_at, shown_at = "", time.monotonic(), 0.0
    while True:
        try:
            step()
        except NotYet as waiting:
            now = time.monotonic()
            if str(waiting) != reason:
                reason, changed_at = str(waiting), now
            elif now - changed_at > PATIENCE_S:
                raise Failed(f"{reason}; repeat this command to continue") from waiting
            if changed_at > shown_at and now - shown_at >= _SHOWN_EVERY_S:
                shown_at = now
                print(reason, file=sys.stderr, flush=True)
            time.sleep(RETRY_S)
        else:
            return
