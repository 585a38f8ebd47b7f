"""The value type for hashes whose fields can expire.

A `Hash` becomes an `ExpiringHash` when one of its fields first gets an expiry (see
`leto.kv.types.field_expiry`). `Keyspace.expire_elements` removes fields when the log's time reaches
their expiry, so commands never see an expired field.
"""

from collections.abc import Iterator, Sequence
from typing import ClassVar, Final, Self

from leto.kv.storage.buckets import BucketedDict
from leto.kv.storage.cow_sorted_list import CowSortedList
from leto.kv.storage.keyspace import EXPIRY_OVERHEAD_BYTES
from leto.kv.types.hashes import Hash
from leto.resp import parse_integer
from leto.steps import ELEMENTS_PER_STEP, Steps

FIELD_EXPIRY_MS_MAX: Final = 2**46 - 1
"""The latest allowed expiry time of a field, as in Redis."""


class ExpiringHash(Hash):
    """A hash in which each field can have its own expiry time."""

    __slots__ = ("expiry_by_field", "expiry_order")

    code: ClassVar[int] = 6
    strings_per_element: ClassVar[int] = 3  # field, value, expiry time (empty for none)

    def __init__(self) -> None:
        super().__init__()
        # Only the fields that have an expiry.
        self.expiry_by_field: BucketedDict[int] = BucketedDict()
        # Pairs of expiry time and field, earliest first.
        self.expiry_order: CowSortedList[tuple[int, bytes]] = CowSortedList()

    def copy_fields_from(self, source: Hash) -> None:
        """Initialize this hash with a copy of the fields of an ordinary hash."""
        self.fields, self.size_bytes = source.fields.copy(), source.size_bytes

    def expires_at_ms(self, field: bytes) -> int | None:
        """Return the field's expiry as a Unix time in ms, or None if it has none."""
        return self.expiry_by_field.get(field)

    def expire_at(self, field: bytes, expires_at_ms: int) -> None:
        """Set or replace the field's expiry time."""
        self.persist(field)
        self.expiry_by_field.set(field, expires_at_ms)
        self.expiry_order.add((expires_at_ms, field))
        self.size_bytes += len(field) + EXPIRY_OVERHEAD_BYTES
        self.next_expiry_ms = self.expiry_order[0][0]

    def persist(self, field: bytes) -> bool:
        """Remove the field's expiry, and return whether it had one."""
        expires_at_ms = self.expiry_by_field.pop(field)
        if expires_at_ms is None:
            return False
        self.expiry_order.remove((expires_at_ms, field))
        self.size_bytes -= len(field) + EXPIRY_OVERHEAD_BYTES
        self.next_expiry_ms = self.expiry_order[0][0] if self.expiry_order else None
        return True

    def set(self, field: bytes, value: bytes) -> bool:
        """Set the field's value and clear its expiry; return whether the field is new."""
        self.persist(field)
        return super().set(field, value)

    def replace(self, field: bytes, value: bytes) -> None:
        """Set the field's value and keep its expiry."""
        super().set(field, value)

    def remove(self, field: bytes) -> bool:
        """Remove the field and its expiry; return whether the field existed."""
        self.persist(field)
        return super().remove(field)

    def count_expired(self, unix_ms: int) -> int:
        """Return the number of fields that expire at or before `unix_ms`."""
        return self.expiry_order.bisect_left((unix_ms + 1, b""))

    def remove_expired(self, unix_ms: int) -> Steps[None]:
        """Remove the fields that expire at or before `unix_ms`, yielding after each batch."""
        while count := min(self.count_expired(unix_ms), ELEMENTS_PER_STEP):
            for _, field in list(self.expiry_order.islice(0, count)):
                self.remove(field)
            yield

    def copy(self) -> Self:
        """Return an independent copy, including the expiry times."""
        copy = super().copy()
        copy.expiry_by_field, copy.expiry_order = (
            self.expiry_by_field.copy(),
            self.expiry_order.copy(),
        )
        copy.next_expiry_ms = self.next_expiry_ms
        return copy

    def dump(self) -> Iterator[bytes]:
        """Yield each field, its value and its expiry time (empty for none)."""
        for field, value in self.fields.items():
            expires_at_ms = self.expiry_by_field.get(field)
            yield field
            yield value
            yield b"" if expires_at_ms is None else b"%d" % expires_at_ms

    def load(self, strings: Sequence[bytes]) -> None:
        """Add fields from strings in the format of `dump`."""
        for field, value, expiry_text in zip(
            strings[::3], strings[1::3], strings[2::3], strict=True
        ):
            self.set(field, value)
            if expiry_text:
                self.expire_at(field, int(expiry_text))

    def load_unsorted(self, strings: Sequence[bytes]) -> None:
        """Like `load`, but leave the order of the expiry times to `sort_loaded`."""
        for field, value, expiry_text in zip(
            strings[::3], strings[1::3], strings[2::3], strict=True
        ):
            self.replace(field, value)
            if expiry_text:
                expires_at_ms = int(expiry_text)
                self.expiry_by_field.set(field, expires_at_ms)
                self.expiry_order.append((expires_at_ms, field))
                self.size_bytes += len(field) + EXPIRY_OVERHEAD_BYTES
                if self.next_expiry_ms is None or expires_at_ms < self.next_expiry_ms:
                    self.next_expiry_ms = expires_at_ms

    def sort_loaded(self) -> Steps[None]:
        """Sort the expiry times in steps."""
        return self.expiry_order.sort()

    @classmethod
    def is_valid_dump(cls, strings: Sequence[bytes]) -> bool:
        """Return whether the strings are triples of field, value and valid expiry time."""
        return len(strings) % 3 == 0 and all(
            not expiry_text or _is_valid_expiry(expiry_text) for expiry_text in strings[2::3]
        )

    def shrink(self, count: int) -> None:
        """Free about `count` fields of a discarded hash, starting with their expiry records."""
        self.expiry_by_field.shrink(count)
        self.expiry_order.shrink(count)
        super().shrink(count)


def _is_valid_expiry(text: bytes) -> bool:
    expires_at_ms = parse_integer(text)
    return expires_at_ms is not None and 0 <= expires_at_ms <= FIELD_EXPIRY_MS_MAX
