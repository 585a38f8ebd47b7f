"""Statistics on how recently and how often the keys of one keyspace are used, for eviction.

A key's *usage* is one integer: the Unix time of its last access in milliseconds, above eight bits
for its *frequency*, which is Redis's logarithmic LFU counter.

The statistics are local to a node and approximate. They are not part of a snapshot or a digest, and
a keyspace has them only while an eviction policy is set. `leto.server.keys.usage_tracker` keeps
them up to date.

The frequency has Redis's default parameters: it starts at 5, reaches 10 after about 100 accesses,
and falls by one for each idle minute.

The keys that may be evicted have a table of their own, so that finding victims takes the same time
however rare such keys are.
"""

from typing import Final

from leto.kv.storage.buckets import BucketedDict
from leto.kv.storage.prng import Prng
from leto.steps import ELEMENTS_PER_STEP, Steps

_FREQUENCY_BITS: Final = 8
_FREQUENCY_MAX: Final = (1 << _FREQUENCY_BITS) - 1
_INITIAL_FREQUENCY: Final = 5  # above 0, so that a new key is not the first victim
_LOG_FACTOR: Final = 10  # Redis's lfu-log-factor
_DECAY_MS: Final = 60_000  # Redis's lfu-decay-time
_BYTES_PER_KEY: Final = 80  # an entry of a dictionary, and an integer


def idle_ms_of(usage: int, unix_ms: int) -> int:
    """Return the time from a key's last access until `unix_ms`."""
    return max(0, unix_ms - (usage >> _FREQUENCY_BITS))


def frequency_of(usage: int, unix_ms: int) -> int:
    """Return a key's frequency at `unix_ms`, after the decay since its last access."""
    return max(0, (usage & _FREQUENCY_MAX) - idle_ms_of(usage, unix_ms) // _DECAY_MS)


def new_usage(unix_ms: int) -> int:
    """Return the usage of a key that is created or first seen at this time."""
    return unix_ms << _FREQUENCY_BITS | _INITIAL_FREQUENCY


def usage_after_accesses(usage: int, access_count: int, unix_ms: int, prng: Prng) -> int:
    """Return a key's usage after it has been accessed `access_count` times at `unix_ms`.

    The higher the frequency is, the more accesses it needs to rise by one. Fewer accesses than that
    raise it with a proportional probability.
    """
    frequency = frequency_of(usage, unix_ms)
    while access_count > 0 and frequency < _FREQUENCY_MAX:
        needed_count = max(0, frequency - _INITIAL_FREQUENCY) * _LOG_FACTOR + 1
        if access_count >= needed_count or prng.randrange(needed_count) < access_count:
            frequency += 1
        access_count -= needed_count
    return unix_ms << _FREQUENCY_BITS | frequency


class KeyUsage:
    """The usage of each key in one keyspace.

    Attributes:
        changed_keys: The keys that were written or deleted since their usage was last updated. The
            keyspace adds them.
        is_obsolete: Set by the keyspace when all its keys are deleted or replaced at once.
        is_lfu: Whether the policy is an LFU one. As in Redis, OBJECT then reports frequencies
            instead of idle times.
    """

    def __init__(self) -> None:
        self.changed_keys: dict[bytes, None] = {}
        self.is_obsolete = False
        self.is_lfu = False
        self._evictable: BucketedDict[int] = BucketedDict()
        self._protected: BucketedDict[int] = BucketedDict()
        self._sample_cursor = 0

    @property
    def evictable_count(self) -> int:
        """The number of keys that may be evicted."""
        return len(self._evictable)

    @property
    def memory_bytes(self) -> int:
        """An estimate of the memory that these statistics use."""
        return _BYTES_PER_KEY * (len(self._evictable) + len(self._protected))

    def get(self, key: bytes) -> int | None:
        """Return the usage of a key, or None if it has not been recorded."""
        usage = self._evictable.get(key)
        return self._protected.get(key) if usage is None else usage

    def put(self, key: bytes, usage: int, *, is_evictable: bool) -> None:
        """Record the usage of a key, and whether the key may be evicted."""
        table = self._evictable if is_evictable else self._protected
        other_table = self._protected if is_evictable else self._evictable
        if table.set(key, usage) is None:
            other_table.pop(key)

    def record_reads(self, key: bytes, read_count: int, unix_ms: int, prng: Prng) -> None:
        """Update the usage of a key that has been read. An unknown key is ignored."""
        for table in (self._evictable, self._protected):
            usage = table.get(key)
            if usage is not None:
                table.set(key, usage_after_accesses(usage, read_count, unix_ms, prng))
                return

    def remove(self, key: bytes) -> None:
        """Forget a key that has been deleted."""
        if self._evictable.pop(key) is None:
            self._protected.pop(key)

    def sample_evictable(self, key_count: int) -> list[tuple[bytes, int]]:
        """Return at least `key_count` evictable keys with their usage, or all if there are fewer.

        Successive samples go round the table in the order of the keys' checksums. Unlike with
        random samples, no key escapes for long.
        """
        sample: dict[bytes, int] = {}
        wanted_count = min(key_count, len(self._evictable))
        while len(sample) < wanted_count:
            self._sample_cursor, usages = self._evictable.scan(
                self._sample_cursor, wanted_count - len(sample)
            )
            sample.update(usages)
        return list(sample.items())

    def free_in_steps(self) -> Steps[None]:
        """Free the memory of statistics that are no longer used, and leave them empty."""
        tables = self._evictable, self._protected
        self._evictable, self._protected = BucketedDict(), BucketedDict()
        for table in tables:
            while len(table):
                table.shrink(ELEMENTS_PER_STEP)
                yield
