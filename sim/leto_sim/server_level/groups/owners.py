"""Each slot has one owner, as the answers of the state machines show. No table of groups is read.

The logs of all groups form a tree: a new group's log branches off behind the dividing entry. All
requests that were executed for one slot have to lie on one path through that tree.
"""

from collections.abc import Iterable, Mapping
from re import compile as pattern
from typing import Final

import attrs

from leto.kv.groups.slots import NO_SLOT, slot_in, slot_of
from leto.raft.entries import Command, Entry
from leto.raft.types import EntryId, Index
from leto.resp import Request
from leto_sim.checkers import Checkers
from leto_sim.checkers.state_machine import shown
from leto_sim.result import PropertyViolated
from leto_sim.server_level.promises import Promises
from leto_sim.server_level.server_log import stamp_of

ONE_OWNER: Final = "each slot has one owner"
_TAG: Final = pattern(rb"\{[a-z0-9]+\}")  # of the keys in transactions and scripts


@attrs.define(eq=False)
class Group:
    name: str
    panel: Checkers
    # The groups that it comes from, and up to which index its log is theirs.
    inherited: Mapping["Group", Index] = attrs.field(factory=dict["Group", Index])
    first_entries: tuple[Entry, ...] = ()  # behind the dividing entry
    read_until: Index = 0  # the answers have been read

    def has_in_its_log(self, group: "Group", index: Index) -> bool:
        return group is self or index <= self.inherited.get(group, 0)


class Owners(Promises):
    """A write counts when a group executes it. Before, other groups may have it in their logs."""

    def __init__(self) -> None:
        super().__init__()
        self._executed: dict[int, tuple[Group, Index]] = {}  # the last request of each slot

    def written(self, entries: Iterable[Entry]) -> None:
        """The id of an entry is not unique among several groups."""

    def applied(self, entries: Iterable[Entry]) -> None:
        for entry in entries:
            if isinstance(entry.payload, Command):
                self.stamp_ms = max(self.stamp_ms, stamp_of(entry.payload.data))

    def executed(self, group: Group, entry: EntryId, request: Request) -> None:
        """The first node of a group has answered this request of its log, and not with MOVED."""
        text, slot = b" ".join(request), slot_in(request)
        if slot == NO_SLOT and (tag := _TAG.search(text)):
            slot = slot_of(tag.group())
        if slot >= 0:
            other, index = self._executed.get(slot, (group, 0))
            if not group.has_in_its_log(other, index):
                what = f"{group.name} executes {shown(text)} at entry {entry.index}"
                before = f"{other.name} has executed a request for slot {slot} at its entry {index}"
                raise PropertyViolated(ONE_OWNER, f"{what}, and {before}")
            self._executed[slot] = group, entry.index
        for token in self._tokens_in(text):
            self._note(token, entry)
