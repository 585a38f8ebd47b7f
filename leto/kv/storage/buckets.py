"""A copy-on-write dictionary with linear hashing, which stores the elements of hashes and sets.

The high bits of a key's CRC-32 checksum select its bucket. The first `_split_count` buckets of the
current round have already been split in two, by one more bit.

It keeps operations on very large values short: it can be copied without copying its elements,
scanned with a cursor, and sampled at random.

Whenever the dictionary grows by 64 elements, the next bucket in turn is split in two, and whenever
it shrinks by 64, the last split is undone. The number of buckets therefore depends only on the
number of elements, and a small dictionary is a single bucket in insertion order. Copies share each
bucket until one of them changes it.

Invariants:
    1. The iteration order depends only on the sequence of changes. A dictionary that is rebuilt by
       inserting all elements in that order is identical, and stays so under later changes.
    2. A scan from cursor 0 back to cursor 0 returns every element that was present throughout, even
       if different nodes serve its calls.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain, islice, repeat
from operator import methodcaller
from typing import Final
from zlib import crc32

from leto.kv.storage.prng import Prng
from leto.steps import ELEMENTS_PER_STEP, Steps, collect, iter_chunks

BUCKET_SIZE: Final = 64  # the average number of elements in a bucket
_CHECKSUM_BITS: Final = 32
CURSOR_END: Final = 1 << _CHECKSUM_BITS  # a scan from this cursor on finds nothing
_CAPACITY_FACTOR: Final = 4  # in practice, no bucket exceeds this multiple of `BUCKET_SIZE`
_DRAWS_MAX: Final = 100  # each draw succeeds with a probability of about 1/4
_RANDOM_PICK_COST: Final = 4  # one random pick costs as much as iterating over this many keys


_items_of: Final = methodcaller("items")


class BucketedDict[Value]:
    """A copy-on-write mapping from bytes to values, in hash buckets. Values must not be None."""

    __slots__ = ("_buckets", "_count", "_is_unshared", "_shift", "_split_count")

    def __init__(self) -> None:
        self._buckets: list[dict[bytes, Value]] = [{}]
        self._is_unshared = b"\1"  # a flag for each bucket: set if no copy shares it
        self._count = 0
        self._shift = _CHECKSUM_BITS  # shifting a checksum right by this gives its unsplit bucket
        self._split_count = 0  # the leading buckets that are split by one more bit

    def __len__(self) -> int:
        """Return the number of elements."""
        return self._count

    def __iter__(self) -> Iterator[bytes]:
        """Iterate over the keys."""
        return chain.from_iterable(self._buckets)

    def __contains__(self, key: bytes) -> bool:
        """Return whether the key is present."""
        return key in self._buckets[self._bucket_index_of_key(key)]

    def items(self) -> Iterator[tuple[bytes, Value]]:
        """Iterate over the keys and their values."""
        return chain.from_iterable(map(_items_of, self._buckets))

    def get(self, key: bytes) -> Value | None:
        """Return the value of a key, or None if it is missing."""
        return self._buckets[self._bucket_index_of_key(key)].get(key)

    def set(self, key: bytes, value: Value) -> Value | None:
        """Set the value of a key. Return the previous value, or None if the key is new."""
        bucket = self._writable_bucket(self._bucket_index_of_key(key))
        old = bucket.get(key)
        bucket[key] = value
        if old is None:
            self._count += 1
            if self._count // BUCKET_SIZE > len(self._buckets):
                self._split_next_bucket()
        return old

    def pop(self, key: bytes) -> Value | None:
        """Remove a key. Return its value, or None if it was missing."""
        bucket_index = self._bucket_index_of_key(key)
        if key not in self._buckets[bucket_index]:
            return None
        value = self._writable_bucket(bucket_index).pop(key)
        self._count -= 1
        if self._count // BUCKET_SIZE < len(self._buckets) > 1:
            self._merge_last_split()
        return value

    def random_key(self, prng: Prng) -> bytes:
        """Return a uniformly random key. The dictionary must not be empty."""
        if len(self._buckets) > 1:
            # Rejection sampling: treat all buckets as equally large, and draw again if the position
            # is past the end of the bucket.
            for _ in range(_DRAWS_MAX):
                bucket = self._buckets[prng.randrange(len(self._buckets))]
                position = prng.randrange(_CAPACITY_FACTOR * BUCKET_SIZE)
                if position < len(bucket):
                    return next(islice(bucket, position, None))
        return next(islice(self, prng.randrange(self._count), None))

    def sample(self, count: int, prng: Prng) -> Steps[list[bytes]]:
        """Choose random keys in steps, with the `count` semantics of SRANDMEMBER.

        A positive count gives that many distinct keys, or all keys if there are fewer. A negative
        count gives `-count` keys, which may repeat.
        """
        return _sample(self, self._count, self.random_key, count, prng)

    def scan(self, cursor: int, count: int) -> tuple[int, list[tuple[bytes, Value]]]:
        """Return whole buckets from `cursor` on, until there are at least `count` elements.

        `_shift` is the number of low checksum bits that do not affect the choice of an unsplit
        bucket.

        Returns:
            The next cursor, which is 0 at the end, and the elements. A cursor is the lowest
            checksum that has not been visited, so it stays valid when buckets are split or merged.
        """
        elements: list[tuple[bytes, Value]] = []
        while cursor < CURSOR_END:
            bucket_index = self._bucket_index_of_checksum(cursor)
            elements += self._buckets[bucket_index].items()
            # Move to the lowest checksum of the next bucket. A split bucket covers half as many.
            if bucket_index < 2 * self._split_count:
                cursor = bucket_index + 1 << self._shift - 1
            else:
                cursor = bucket_index + 1 - self._split_count << self._shift
            if len(elements) >= count:
                return cursor % CURSOR_END, elements
        return 0, elements

    def copy(self) -> BucketedDict[Value]:
        """Return a copy-on-write copy with the same iteration order."""
        copy: BucketedDict[Value] = BucketedDict()
        copy._buckets = self._buckets.copy()
        copy._count = self._count
        copy._is_unshared = self._is_unshared = bytes(len(self._buckets))
        copy._shift, copy._split_count = self._shift, self._split_count
        return copy

    def shrink(self, count: int) -> None:
        """Free about `count` elements of a dictionary that is being discarded.

        Afterwards, only `len` and `shrink` may be used.
        """
        while count > 0 and self._buckets:
            size = len(self._buckets.pop())
            self._count -= size
            count -= size

    def _bucket_index_of_key(self, key: bytes) -> int:
        return self._bucket_index_of_checksum(crc32(key)) if len(self._buckets) > 1 else 0

    def _bucket_index_of_checksum(self, checksum: int) -> int:
        """Return the index of a checksum's bucket, by linear hashing on its high bits."""
        bucket_index = checksum >> self._shift
        if bucket_index < self._split_count:
            return checksum >> self._shift - 1  # already split: one more bit selects the half
        return bucket_index + self._split_count  # each earlier split has moved this bucket up

    def _writable_bucket(self, bucket_index: int) -> dict[bytes, Value]:
        """Return the bucket at this index, after copying it if it is shared."""
        if not self._is_unshared[bucket_index]:
            self._replace_buckets(bucket_index, 1, [self._buckets[bucket_index].copy()])
        return self._buckets[bucket_index]

    def _split_next_bucket(self) -> None:
        """Split the next unsplit bucket in two, by the next bit of each key's checksum."""
        next_bit = 1 << self._shift - 1
        low_bucket: dict[bytes, Value] = {}
        high_bucket: dict[bytes, Value] = {}
        for key, value in self._buckets[2 * self._split_count].items():
            if crc32(key) & next_bit:
                high_bucket[key] = value
            else:
                low_bucket[key] = value
        self._replace_buckets(2 * self._split_count, 1, [low_bucket, high_bucket])

    def _merge_last_split(self) -> None:
        """Merge the two buckets that were split most recently.

        With `2**unsplit_bits + n` buckets, the first `n` have been split into adjacent pairs, so
        the last pair starts at index `2 * (n - 1)`.
        """
        unsplit_bits = (len(self._buckets) - 1).bit_length() - 1
        low_index = 2 * (len(self._buckets) - 1 - (1 << unsplit_bits))
        self._replace_buckets(
            low_index, 2, [self._buckets[low_index] | self._buckets[low_index + 1]]
        )

    def _replace_buckets(
        self, first: int, count: int, new_buckets: list[dict[bytes, Value]]
    ) -> None:
        """Replace `count` buckets from index `first` on, and update the linear hashing state.

        The new buckets are marked as unshared.

        `_is_unshared` has one byte for each bucket, which is 1 if no copy of the dictionary shares
        it. `_shift` is the number of low checksum bits that do not affect the choice of an unsplit
        bucket.
        """
        self._buckets[first : first + count] = new_buckets
        flags_before, flags_after = self._is_unshared[:first], self._is_unshared[first + count :]
        self._is_unshared = b"%b%b%b" % (flags_before, b"\1" * len(new_buckets), flags_after)
        bits = len(self._buckets).bit_length() - 1
        self._shift, self._split_count = _CHECKSUM_BITS - bits, len(self._buckets) - (1 << bits)


def fits_one_bucket(count: int) -> bool:
    """Return whether a dictionary with this many elements is a single bucket."""
    return count < 2 * BUCKET_SIZE


def sample_list(keys: list[bytes], count: int, prng: Prng) -> Steps[list[bytes]]:
    """Choose the same random keys that a dictionary would, if these were its only bucket."""
    return _sample(keys, len(keys), partial(_pick_from_list, keys), count, prng)


def _pick_from_list(keys: list[bytes], prng: Prng) -> bytes:
    return keys[prng.randrange(len(keys))]


def _sample(
    keys: Iterable[bytes], key_count: int, pick_key: Callable[[Prng], bytes], count: int, prng: Prng
) -> Steps[list[bytes]]:
    """Choose `count` of the `key_count` keys in steps; see `BucketedDict.sample`.

    A small sample is drawn key by key with `pick_key`, and a large one with a partial Fisher-Yates
    shuffle.
    """
    if count < 0:
        return (yield from collect(map(pick_key, repeat(prng, -count if key_count else 0))))
    if count * _RANDOM_PICK_COST < key_count:
        chosen: dict[bytes, None] = {}
        while len(chosen) < count:
            chosen[pick_key(prng)] = None
            if len(chosen) % ELEMENTS_PER_STEP == 0:
                yield
        return list(chosen)
    shuffled = yield from collect(keys)
    if count < key_count:
        for positions in iter_chunks(range(count)):
            for position in positions:
                other = position + prng.randrange(key_count - position)
                shuffled[position], shuffled[other] = shuffled[other], shuffled[position]
            yield
        del shuffled[count:]
    return shuffled
