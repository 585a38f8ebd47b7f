"""The expiry times of one keyspace in order, so that the next to expire is found at once.

The index stores no values and has no clock. `Keyspace` keeps it up to date, and passes the time.
"""

from collections.abc import Iterator
from operator import itemgetter
from typing import TypeAlias

from leto.kv.storage.cow_sorted_list import CowSortedList

_Expiries: TypeAlias = CowSortedList[tuple[int, bytes]]


class ExpiryIndex:
    """Two sorted lists of (expiry time, key) pairs: one for keys, and one for their elements.

    Attributes:
        keys: A pair for each stored key that has an expiry time.
        elements: A pair for each collection with expiring elements, with the earliest time.
        unswept_count: The number of leading `keys` that have expired but are still stored.
        paused_until_ms: Nothing expires before this time.
    """

    def __init__(self, keys: _Expiries | None = None, elements: _Expiries | None = None) -> None:
        self.keys: _Expiries = CowSortedList() if keys is None else keys
        self.elements: _Expiries = CowSortedList() if elements is None else elements
        self.unswept_count = 0
        self.paused_until_ms = 0

    def has_expired(self, expires_at_ms: int, unix_ms: int) -> bool:
        """Return whether something with this expiry time has expired at `unix_ms`."""
        return expires_at_ms <= unix_ms and self.paused_until_ms <= unix_ms

    def count_expired_keys(self, unix_ms: int) -> int:
        """Count the stored keys that have expired at `unix_ms`, including the unswept ones."""
        if unix_ms < self.paused_until_ms:
            return self.unswept_count
        return self.keys.bisect_left((unix_ms + 1, b""))

    def keys_expiring_by(self, unix_ms: int) -> Iterator[bytes]:
        """Iterate over the visible keys that will expire by this time, earliest first.

        The index must not change meanwhile.
        """
        expiries = self.keys.islice(self.unswept_count, self.count_expired_keys(unix_ms))
        return map(itemgetter(1), expiries)

    def first_with_expired_elements(self, unix_ms: int) -> bytes | None:
        """Return the key of the collection whose elements expired first, or None if none have."""
        if not self.elements:
            return None
        expires_at_ms, key = self.elements[0]
        return key if self.has_expired(expires_at_ms, unix_ms) else None

    @property
    def next_expiry_ms(self) -> int | None:
        """The earliest time at which a visible key or an element expires, or None if none will."""
        expires_at_ms = self.elements[0][0] if self.elements else None
        if self.unswept_count < len(self.keys):
            key_expires_at_ms = self.keys[self.unswept_count][0]
            if expires_at_ms is None or key_expires_at_ms < expires_at_ms:
                expires_at_ms = key_expires_at_ms
        return None if expires_at_ms is None else max(expires_at_ms, self.paused_until_ms)

    def remove_key(self, expires_at_ms: int, key: bytes, unix_ms: int) -> None:
        """Remove a key's expiry time. `unix_ms` is the keyspace's current time.

        If that time has passed, the key was counted as expired but still stored, so that count
        drops.
        """
        self.keys.remove((expires_at_ms, key))
        if self.has_expired(expires_at_ms, unix_ms):
            self.unswept_count -= 1

    def clear(self) -> None:
        """Remove all expiry times. A pause continues."""
        self.keys, self.elements = CowSortedList(), CowSortedList()
        self.unswept_count = 0

    def copy(self) -> "ExpiryIndex":
        """Return a copy-on-write copy, which later changes do not affect."""
        return self._with_lists(self.keys.copy(), self.elements.copy())

    def fork(self) -> "ExpiryIndex":
        """Return a temporary copy in constant time. It is invalid once this index changes."""
        return self._with_lists(self.keys.fork(), self.elements.fork())

    def _with_lists(self, keys: _Expiries, elements: _Expiries) -> "ExpiryIndex":
        """Return an index with these two lists, and this one's unswept count and pause."""
        index = ExpiryIndex(keys, elements)
        index.unswept_count, index.paused_until_ms = self.unswept_count, self.paused_until_ms
        return index
