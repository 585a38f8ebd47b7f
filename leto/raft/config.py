"""The settings of a node: defaults that are safe, each with its reason.

Every node of a cluster should have the same ones, but no safety rests on it.
"""

from collections.abc import Iterator

import attrs

from leto.raft.errors import InvalidConfig

KIB = 1024
MIB = 1024 * KIB

_MAY_BE_ZERO_PREFIXES = (
    "trailing",
    "commit_delay",
    "log_memory",
)  # how these settings' names begin


@attrs.frozen(kw_only=True)
class Config:
    """How long to wait and how much to hold.

    Raises:
        InvalidConfig: settings that make no sense, or contradict each other; all of them
            are named, with their values.
    """

    # §3.4 needs broadcast time << election timeout. 1 to 2 s instead of the
    # dissertation's 150 to 300 ms: three nodes and their clients on two busy cores
    # were seen to lose the processor for hundreds of milliseconds.
    election_timeout_min_us: int = 1_000_000
    election_timeout_max_us: int = 2_000_000
    heartbeat_interval_us: int = 100_000  # ten chances before a follower loses patience

    # How long a leader waits for entries that take the commit index along before it tells
    # followers of it in a message of its own; 0: not at all. Reads of a follower do not wait
    # for it (§6.4): the round that confirms them tells it. So long, too, it waits for those that
    # it has asked to confirm reads before it asks all; 0: it asks all at once.
    commit_delay_us: int = 0

    append_bytes_max: int = 1 * MIB  # entries in one AppendEntries; one entry always goes
    appends_in_flight_max: int = 64  # unacknowledged AppendEntries to one follower (§10.2.2)
    bytes_in_flight_max: int = 8 * MIB  # and their bytes
    uncommitted_bytes_max: int = 64 * MIB  # beyond it proposals are refused
    apply_bytes_max: int = 64 * KIB  # in one Apply: a few milliseconds of state machine

    # How many bytes of applied entries stay in memory. When a follower needs older ones, the node orders
    # `ReadEntries`. 0: the whole log stays in memory, and drivers need not know this action.
    log_memory_bytes: int = 0

    # A follower asks for a chunk when the one before it is on its disk: large ones wait seldom.
    snapshot_chunk_bytes: int = 1 * MIB
    # Of chunks that are read or unanswered, to all followers together: so much of the
    # links and of the disk a snapshot may take from heartbeats and entries.
    snapshot_bytes_in_flight_max: int = 2 * MIB
    # A snapshot is taken when the log since the last one outgrows either (§5.1.2). The bytes
    # have to outgrow the last snapshot, too, so that writing snapshots costs no more than
    # writing the log; the entries have not, since they cost a restart more than their bytes.
    snapshot_after_entries: int = 100_000
    snapshot_after_bytes: int = 64 * MIB
    # What of the log is kept behind a snapshot, so that a follower that was away
    # for a moment needs no snapshot.
    trailing_entries: int = 10_000
    trailing_bytes: int = 16 * MIB

    def __attrs_post_init__(self) -> None:
        problems = [*self._check_values()] or [*self._check_relations()]
        if problems:
            raise InvalidConfig("; ".join(problems))

    def _check_values(self) -> Iterator[str]:
        """What is wrong with single settings."""
        for field in attrs.fields(Config):
            value: object = getattr(self, field.name)
            minimum = 0 if field.name.startswith(_MAY_BE_ZERO_PREFIXES) else 1
            if type(value) is not int:
                yield f"{field.name} must be an int: {value!r}"
            elif value < minimum:
                yield f"{field.name} must be at least {minimum}: {value}"

    def _check_relations(self) -> Iterator[str]:
        """Which relations do not hold: each is of numbers by now."""
        if not self.heartbeat_interval_us * 2 <= self.election_timeout_min_us:
            yield (
                f"election_timeout_min_us ({self.election_timeout_min_us}) must be at least"
                f" twice heartbeat_interval_us ({self.heartbeat_interval_us})"
            )
        if not self.election_timeout_min_us < self.election_timeout_max_us:
            yield (
                f"election_timeout_max_us ({self.election_timeout_max_us}) must exceed"
                f" election_timeout_min_us ({self.election_timeout_min_us}): equal timeouts"
                " split votes for ever (§3.4)"
            )
