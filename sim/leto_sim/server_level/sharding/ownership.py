"""Each slot has one owner, as the answers of the state machines show. No table of groups is read.

The logs of all groups form a tree: a new group's log branches off behind the dividing entry. All
requests that were executed for one slot have to lie on one path through that tree.
"""

from collections.abc import Iterable, Mapping
from re import compile as pattern
from typing import Final

import attrs

from leto.kv.sharding.slots import NO_SLOT, slot_of, slot_of_request
from leto.raft.entries import Command, Entry
from leto.raft.types import EntryId, Index
from leto.resp import Request
from leto_sim.checkers import Checkers
from leto_sim.checkers.state_machine import format_bytes
from leto_sim.result import PropertyViolated
from leto_sim.server_level.reply_checker import ReplyChecker
from leto_sim.server_level.server_log import stamp_of

ONE_OWNER: Final = "each slot has one owner"
_TAG: Final = pattern(rb"\{[a-z0-9]+\}")  # of the keys in transactions and scripts


@attrs.define(eq=False)
class Shard:
    name: str
    checker_set: Checkers
    # The groups that it comes from, and up to which index its log is theirs.
    inherited: Mapping["Shard", Index] = attrs.field(factory=dict["Shard", Index])
    first_entries: tuple[Entry, ...] = ()  # behind the dividing entry
    checked_index: Index = 0  # the answers have been read

    def log_includes(self, group: "Shard", index: Index) -> bool:
        return group is self or index <= self.inherited.get(group, 0)


class OwnershipChecker(ReplyChecker):
    """A write counts when a group executes it. Before, other groups may have it in their logs."""

    def __init__(self) -> None:
        super().__init__()
        self._executed: dict[int, tuple[Shard, Index]] = {}  # the last request of each slot

    def on_written(self, entries: Iterable[Entry]) -> None:
        """The id of an entry is not unique among several groups."""

    def on_applied(self, entries: Iterable[Entry]) -> None:
        for entry in entries:
            if isinstance(entry.payload, Command):
                self.stamp_ms = max(self.stamp_ms, stamp_of(entry.payload.data))

    def on_executed(self, group: Shard, entry: EntryId, request: Request) -> None:
        """The first node of a group has answered this request of its log, and not with MOVED."""
        text, slot = b" ".join(request), slot_of_request(request)
        if slot == NO_SLOT and (tag := _TAG.search(text)):
            slot = slot_of(tag.group())
        if slot >= 0:
            other, index = self._executed.get(slot, (group, 0))
            if not group.log_includes(other, index):
                what = f"{group.name} executes {format_bytes(text)} at entry {entry.index}"
                before = f"{other.name} has executed a request for slot {slot} at its entry {index}"
                raise PropertyViolated(ONE_OWNER, f"{what}, and {before}")
            self._executed[slot] = group, entry.index
        for token in self._tokens_in(text):
            self._on_token_applied(token, entry)
