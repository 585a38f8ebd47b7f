"""The upkeep of each database's statistics for eviction (`leto.kv.storage.key_usage`).

Every node applies every write, so all nodes learn of writes from their own keyspaces. Reads are
passed in by `leto.server.keys.eviction`. Keys that existed before the statistics did are found by a
scan in the background, and count as used at that moment. Another scan follows when the rules
change or SWAPDB moves the keys, because other keys may then be evictable.
"""

from collections.abc import Iterator
from typing import Final

from leto.kv.data import Data
from leto.kv.eviction import EvictionRules, VictimOrder
from leto.kv.storage.key_usage import KeyUsage, new_usage, usage_after_accesses
from leto.kv.storage.keyspace import Keyspace
from leto.kv.storage.prng import Prng
from leto.server.host.background import BackgroundJobs
from leto.server.log.log_clock import LogClock

_CHANGED_KEYS_PER_STEP: Final = 8_192  # more than the full batches of a typical entry change
_SCANNED_KEYS_PER_STEP: Final = 1_000


class TrackedDatabase:
    """A database with its statistics, and the progress of classifying its keys under `rules`."""

    def __init__(
        self, db_index: int, keyspace: Keyspace, usage: KeyUsage, rules: EvictionRules
    ) -> None:
        self.db_index = db_index
        self.keyspace = keyspace
        self.usage = usage
        self.rules = rules
        self._scan_cursor: int | None = 0  # None when the scan has ended

    @property
    def is_up_to_date(self) -> bool:
        """True if the statistics cover all keys and all changes."""
        return self._scan_cursor is None and not self.usage.changed_keys

    def record_changes(self, unix_ms: int, prng: Prng) -> None:
        """Count an access to each recently written key, for at most `_CHANGED_KEYS_PER_STEP` keys.

        A key's `usage` is an integer that packs its last access time and its LFU counter.
        """
        changed_keys = self.usage.changed_keys
        for _ in range(min(len(changed_keys), _CHANGED_KEYS_PER_STEP)):
            key, _nothing = changed_keys.popitem()
            usage = self.usage.get(key)
            if usage is None:
                self._classify(key, new_usage(unix_ms))
            else:
                self._classify(key, usage_after_accesses(usage, 1, unix_ms, prng))

    def scan_some_keys(self, unix_ms: int) -> None:
        """Scan the next few keys, and record whether each is evictable, unless the scan has ended.

        A key without usage statistics counts as last used at `unix_ms`.
        """
        if self._scan_cursor is not None:
            cursor, keys = self.keyspace.scan(self._scan_cursor, _SCANNED_KEYS_PER_STEP)
            self._scan_cursor = cursor or None
            for key in keys:
                self._classify(key, self.usage.get(key) or new_usage(unix_ms))

    def confirm_evictable(self, key: bytes, usage: int) -> bool:
        """Return whether a sampled key still exists and may be evicted under the current rules.

        If not, reclassify it, keeping its `usage` (its packed access time and LFU counter).
        """
        keyspace = self.keyspace
        if keyspace.get(key) is not None and self.rules.allows(self.db_index, keyspace, key):
            return True
        self._classify(key, usage)
        return False

    def _classify(self, key: bytes, usage: int) -> None:
        """Record a key as evictable or protected, or forget it if it no longer exists."""
        if self.keyspace.get(key) is None:
            self.usage.remove(key)
        else:
            is_evictable = self.rules.allows(self.db_index, self.keyspace, key)
            self.usage.put(key, usage, is_evictable=is_evictable)


class UsageTracker:
    """The owner of the statistics of all databases, which exist only while a policy is set."""

    def __init__(self, log_clock: LogClock, background: BackgroundJobs) -> None:
        self._log_clock = log_clock
        self._background = background
        self._databases: dict[int, TrackedDatabase] = {}  # by database index
        self._prng = Prng()

    def databases(self) -> Iterator[TrackedDatabase]:
        """Iterate over the databases that have statistics."""
        return iter(self._databases.values())

    @property
    def is_up_to_date(self) -> bool:
        """True if `update` has nothing left to do."""
        return all(database.is_up_to_date for database in self._databases.values())

    @property
    def may_have_evictable_keys(self) -> bool:
        """True if some key may be evicted, or if not all keys have been classified yet."""
        return any(
            database.usage.evictable_count or not database.is_up_to_date
            for database in self._databases.values()
        )

    def update(self, data: Data, rules: EvictionRules) -> None:
        """Do a bounded amount of work to bring each database's key usage statistics up to date.

        Missing or obsolete statistics are recreated, and a change of the eviction `rules` restarts
        the scan that classifies the keys as evictable or not.
        """
        unix_ms = self._log_clock.unix_time_ms()
        for db_index, keyspace in data.keyspaces():
            usage = keyspace.usage
            if usage is None or usage.is_obsolete:
                usage = KeyUsage()
                self._replace_usage(keyspace, usage)
            database = self._databases.get(db_index)
            if database is None or database.usage is not usage or database.rules is not rules:
                database = TrackedDatabase(db_index, keyspace, usage, rules)
                self._databases[db_index] = database
                usage.is_lfu = rules.order is VictimOrder.LEAST_FREQUENTLY_USED
            database.record_changes(unix_ms, self._prng)
            database.scan_some_keys(unix_ms)

    def record_reads(self, reads: tuple[tuple[int, bytes, int], ...]) -> None:
        """Count reads that have just happened, given as (database index, key, number of reads)."""
        unix_ms = self._log_clock.unix_time_ms()
        for db_index, key, read_count in reads:
            database = self._databases.get(db_index)
            if database is not None:
                database.usage.record_reads(key, read_count, unix_ms, self._prng)

    def discard_statistics(self, data: Data) -> None:
        """Stop keeping statistics, and free their memory in the background."""
        self._databases = {}
        for _, keyspace in data.keyspaces():
            self._replace_usage(keyspace, None)

    def _replace_usage(self, keyspace: Keyspace, usage: KeyUsage | None) -> None:
        """Give a keyspace other statistics or none, and free the old ones in the background."""
        if keyspace.usage is not None:
            self._background.add(keyspace.usage.free_in_steps())
        keyspace.track_usage(usage)
