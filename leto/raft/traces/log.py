"""Trace records for appending, truncating, replicating, committing and applying log entries."""

from typing import TypeAlias

import attrs

from leto.raft.types import EntryId, Index, NodeId


@attrs.define
class EntriesAppended:
    """The entries `first` to `last` were appended to the log; they may not be durable yet."""

    first: EntryId
    last: EntryId


@attrs.define
class LogTruncated:
    """The entries from `first_dropped` on conflicted with the leader's log and were removed."""

    first_dropped: Index


@attrs.define
class LogReplaced:
    """A snapshot from the leader replaced the whole log."""

    last_included: EntryId


@attrs.define
class LogCompacted:
    """A snapshot replaces the entries up to `before_log`, so their files may be deleted."""

    before_log: EntryId


@attrs.define
class EntriesRejected:
    """The consistency check failed: this node's log does not contain `prev`."""

    leader: NodeId
    prev: EntryId
    hint: EntryId


@attrs.define
class FollowerMatched:
    """The follower's log matches the leader's up to `match_index`."""

    follower: NodeId
    match_index: Index


@attrs.define
class FollowerBackedUp:
    """The follower reported a conflict; the leader retries from `next_index`."""

    follower: NodeId
    next_index: Index


@attrs.define
class CommitAdvanced:
    """The entries up to `commit_index` are known to be committed."""

    commit_index: Index


@attrs.define
class EntriesApplied:
    """The state machine has applied the entries up to `last_applied`."""

    last_applied: Index


LogStep: TypeAlias = (
    EntriesAppended
    | LogTruncated
    | LogReplaced
    | LogCompacted
    | EntriesRejected
    | FollowerMatched
    | FollowerBackedUp
    | CommitAdvanced
    | EntriesApplied
)
