"""A dict in buckets: what hashes and sets keep their elements in, however many.

Responsible for the cost of a large one: no call but a listing of all takes longer because there
are more elements. It is copied without copying its elements, scanned a few at a time, and
gives any of them by chance.

Invariants:
    1. What is listed, and in which order, follows from the changes alone. A copy that was made by
       setting all elements in this order is the same, also in what later changes do.
    2. A scan from cursor 0 to cursor 0 lists each element that was there all the while, at
       whichever node each part is asked for.

An element belongs to the bucket of its checksum's first bits: few bits while there are
few elements. With each 64 elements more, the next bucket in turn is split into two, and with 64
fewer they are joined (linear hashing). So the number of buckets follows from the number of
elements, and a small dict is a single bucket, which lists its elements in the order in which they
came. Buckets are shared between a dict and its copies until one of them changes one.
"""

from collections.abc import Iterator
from itertools import chain, islice
from typing import Final, Generic, TypeVar
from zlib import crc32

from leto.kv.storage.prng import Prng
from leto.steps import ELEMENTS_PER_STEP, Steps, collect, iter_chunks

BUCKET_SIZE: Final = 64  # on average
_CHECKSUM_BITS: Final = 32
_CAPACITY_FACTOR: Final = 4  # times that size: more than a bucket ever has, by chance
_DRAWS_MAX: Final = 100  # each finds an element in one of four cases
_RANDOM_PICK_COST: Final = 4  # choosing a key takes as long as listing so many

Value = TypeVar("Value")


class BucketedDict(Generic[Value]):
    """Values by key; None is not a value."""

    __slots__ = ("_buckets", "_count", "_is_unshared", "_shift", "_split_count")

    def __init__(self) -> None:
        self._buckets: list[dict[bytes, Value]] = [{}]
        self._is_unshared = b"\1"  # by bucket: whether no copy has it, too
        self._count = 0
        self._shift = _CHECKSUM_BITS  # of a checksum: what is left tells buckets apart,
        self._split_count = 0  # but the first so many, which are split by one bit more

    def __len__(self) -> int:
        """How many elements there are."""
        return self._count

    def __iter__(self) -> Iterator[bytes]:
        """List the keys."""
        return chain.from_iterable(self._buckets)

    def __contains__(self, key: bytes) -> bool:
        """Tell if a key has a value."""
        return key in self._buckets[self._bucket_index_of_key(key)]

    def items(self) -> Iterator[tuple[bytes, Value]]:
        """List the keys with their values."""
        return chain.from_iterable([bucket.items() for bucket in self._buckets])

    def get(self, key: bytes) -> Value | None:
        """Return the value of a key."""
        return self._buckets[self._bucket_index_of_key(key)].get(key)

    def set(self, key: bytes, value: Value) -> Value | None:
        """Give a key a value; return the one before."""
        bucket = self._writable_bucket(self._bucket_index_of_key(key))
        old = bucket.get(key)
        bucket[key] = value
        if old is None:
            self._count += 1
            if self._count // BUCKET_SIZE > len(self._buckets):
                self._split_next_bucket()
        return old

    def pop(self, key: bytes) -> Value | None:
        """Take a key away; return its value."""
        number = self._bucket_index_of_key(key)
        if key not in self._buckets[number]:
            return None
        value = self._writable_bucket(number).pop(key)
        self._count -= 1
        if self._count // BUCKET_SIZE < len(self._buckets) > 1:
            self._merge_last_split()
        return value

    def random_key(self, chance: Prng) -> bytes:
        """Choose one of the keys, each as likely; there must be one."""
        if len(self._buckets) > 1:
            # As if each bucket had as many places, of which some are empty: then draw again.
            for _ in range(_DRAWS_MAX):
                bucket = self._buckets[chance.randrange(len(self._buckets))]
                place = chance.randrange(_CAPACITY_FACTOR * BUCKET_SIZE)
                if place < len(bucket):
                    return next(islice(bucket, place, None))
        return next(islice(self, chance.randrange(self._count), None))

    def sample(self, count: int, chance: Prng) -> Steps[list[bytes]]:
        """Choose so many different keys, or all; with a negative count, a key may come again."""
        if count < 0:
            times = -count if self._count else 0
            return (yield from collect(self.random_key(chance) for _ in range(times)))
        if count * _RANDOM_PICK_COST < self._count:
            chosen: dict[bytes, None] = {}
            while len(chosen) < count:
                chosen[self.random_key(chance)] = None
                if len(chosen) % ELEMENTS_PER_STEP == 0:
                    yield
            return list(chosen)
        keys = yield from collect(iter(self))
        if count < self._count:
            for places in iter_chunks(range(count)):
                for place in places:
                    other = place + chance.randrange(self._count - place)
                    keys[place], keys[other] = keys[other], keys[place]
                yield
            del keys[count:]
        return keys

    def scan(self, cursor: int, count: int) -> tuple[int, list[tuple[bytes, Value]]]:
        """List some elements, `count` or more while there are as many, and all of a small dict.

        Returns:
            The cursor to go on from, 0 at the end, and the elements. A cursor is a checksum:
            buckets may be split and joined meanwhile.
        """
        found: list[tuple[bytes, Value]] = []
        while cursor < 1 << _CHECKSUM_BITS:
            number = self._bucket_index_of_checksum(cursor)
            found += self._buckets[number].items()
            if number < 2 * self._split_count:
                cursor = number + 1 << self._shift - 1
            else:
                cursor = number + 1 - self._split_count << self._shift
            if len(found) >= count:
                return cursor % (1 << _CHECKSUM_BITS), found
        return 0, found

    def copy(self) -> "BucketedDict[Value]":
        """Return an independent copy, with the elements in their order."""
        copy: BucketedDict[Value] = BucketedDict()
        copy._buckets = self._buckets.copy()
        copy._count = self._count
        copy._is_unshared = self._is_unshared = bytes(len(self._buckets))
        copy._shift, copy._split_count = self._shift, self._split_count
        return copy

    def shrink(self, count: int) -> None:
        """Let go of about so many elements; after that, only `len` and this still work."""
        while count > 0 and self._buckets:
            size = len(self._buckets.pop())
            self._count -= size
            count -= size

    def _bucket_index_of_key(self, key: bytes) -> int:
        return self._bucket_index_of_checksum(crc32(key)) if len(self._buckets) > 1 else 0

    def _bucket_index_of_checksum(self, checksum: int) -> int:
        number = checksum >> self._shift
        if number < self._split_count:
            return checksum >> self._shift - 1
        return number + self._split_count

    def _writable_bucket(self, number: int) -> dict[bytes, Value]:
        """Return a bucket to be changed."""
        if not self._is_unshared[number]:
            self._replace_buckets(number, 1, [self._buckets[number].copy()])
        return self._buckets[number]

    def _split_next_bucket(self) -> None:
        next_bit = 1 << self._shift - 1
        first: dict[bytes, Value] = {}
        second: dict[bytes, Value] = {}
        for key, value in self._buckets[2 * self._split_count].items():
            if crc32(key) & next_bit:
                second[key] = value
            else:
                first[key] = value
        self._replace_buckets(2 * self._split_count, 1, [first, second])

    def _merge_last_split(self) -> None:
        """Undo the last split."""
        bits = (len(self._buckets) - 1).bit_length() - 1
        first = 2 * (len(self._buckets) - 1 - (1 << bits))
        self._replace_buckets(first, 2, [self._buckets[first] | self._buckets[first + 1]])

    def _replace_buckets(self, first: int, count: int, new: list[dict[bytes, Value]]) -> None:
        self._buckets[first : first + count] = new
        before, after = self._is_unshared[:first], self._is_unshared[first + count :]
        self._is_unshared = b"%b%b%b" % (before, b"\1" * len(new), after)
        bits = len(self._buckets).bit_length() - 1
        self._shift, self._split_count = _CHECKSUM_BITS - bits, len(self._buckets) - (1 << bits)
