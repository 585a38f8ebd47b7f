"""The record of a forced recovery, which tells the checkers what part of the history is lost."""

import attrs

from leto.raft.configuration import Configuration
from leto.raft.types import EntryId, Index, Micros, Term


@attrs.frozen(kw_only=True)
class ForcedRecovery:
    """A recovery from a lost quorum. A new history starts with the forced `entry`."""

    at_us: Micros
    entry: EntryId
    configuration: Configuration
    last_kept_index: Index  # the forced log matches the committed log up to here

    def discards_index(self, index: Index) -> bool:
        """Return whether the recovery loses the previously committed entry at `index`."""
        return index > self.last_kept_index

    def discards_term(self, term: Term) -> bool:
        """Return whether the old history's `term` is void, because the survivors will reuse it."""
        return term >= self.entry.term
