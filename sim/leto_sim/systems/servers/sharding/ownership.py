"""The check that each hash slot has one owner, based on replies and not on the shard map.

The logs of all shards form a tree, in which a new shard's log branches off after the split entry.
All requests that were executed for one slot must lie on a single path through that tree.
"""

from collections.abc import Iterable, Mapping
from re import compile as pattern
from typing import Final

import attrs

from leto.kv.requests.envelope import EVICT, unwrap_envelope
from leto.kv.sharding.slots import NO_SLOT, slot_of, slot_of_request
from leto.raft.entries import Command, Entry
from leto.raft.types import EntryId, Index
from leto.resp import Request
from leto_sim.checkers import Checkers
from leto_sim.checkers.state_machine import format_bytes
from leto_sim.systems.servers.checks.reply_checker import ReplyChecker
from leto_sim.systems.servers.checks.server_log import timestamp_of
from leto_sim.world.result import PropertyViolated

ONE_OWNER: Final = "each slot has one owner"
_TAG: Final = pattern(rb"\{[a-z0-9]+\}")  # the hash tag of the keys in a transaction or script


@attrs.define(eq=False)
class Shard:
    """One shard's checkers, and the place of its log in the tree of logs."""

    name: str
    checker_set: Checkers
    # For each ancestor shard, the last index that this shard's log shares with it.
    last_shared_indexes: Mapping[Shard, Index] = attrs.field(factory=dict["Shard", Index])
    first_entries: tuple[Entry, ...] = ()  # the entries that follow the split entry
    checked_index: Index = 0  # replies up to this index have been checked

    def log_includes(self, shard: Shard, index: Index) -> bool:
        """Return whether the entry at `index` of `shard`'s log is part of this shard's log."""
        return shard is self or index <= self.last_shared_indexes.get(shard, 0)


class OwnershipChecker(ReplyChecker):
    """A reply checker that counts a write as applied when a shard executes it.

    Before that, the write may be in the logs of other shards, which answer it with MOVED.
    """

    def __init__(self) -> None:
        super().__init__()
        self._executed: dict[int, tuple[Shard, Index]] = {}  # the last request for each slot

    def on_written(self, entries: Iterable[Entry]) -> None:
        """Do nothing, because entry IDs are not unique across shards."""

    def on_applied(self, entries: Iterable[Entry]) -> None:
        """Track only the entries' latest timestamp; `on_executed` checks the writes."""
        for entry in entries:
            if isinstance(entry.payload, Command):
                self.latest_timestamp_ms = max(
                    self.latest_timestamp_ms, timestamp_of(entry.payload.data)
                )

    def on_executed(self, shard: Shard, entry: EntryId, request: Request) -> None:
        """Check that a request follows the last one for its slot in the same shard or an ancestor.

        Called when the shard's first node answers a logged request with anything but MOVED.
        """
        text, slot = b" ".join(request), slot_of_request(request)
        is_eviction = unwrap_envelope(request)[0] == EVICT  # it skips the keys of other shards
        if slot == NO_SLOT and not is_eviction and (tag := _TAG.search(text)):
            slot = slot_of(tag.group())
        if slot >= 0:
            last_shard, last_index = self._executed.get(slot, (shard, 0))
            if not shard.log_includes(last_shard, last_index):
                message = f"{shard.name} executes {format_bytes(text)} at entry {entry.index}"
                previous_text = f"{last_shard.name} has executed a request for slot {slot} at its entry {last_index}"
                raise PropertyViolated(ONE_OWNER, f"{message}, although {previous_text}")
            self._executed[slot] = shard, entry.index
        for token in self._tokens_in(text):
            self._on_token_applied(token, entry)
