"""Hashes of which fields expire.

Responsible for the value. A plain `Hash` becomes an `ExpiringHash` when one of its fields first gets a time to
live (`leto.kv.types.field_expiry`). Fields leave when the log's time reaches their due time: see
`Keyspace.expire_elements`. So every command finds only fields that have not expired.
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
"""The latest time at which a field can expire: Redis's limit."""


class ExpiringHash(Hash):
    """Values by field; some fields expire."""

    __slots__ = ("expiry_by_field", "expiry_order")

    code: ClassVar[int] = 6
    strings_per_element: ClassVar[int] = 3  # a field, its value, when it expires (empty: never)

    def __init__(self) -> None:
        super().__init__()
        self.expiry_by_field: BucketedDict[int] = BucketedDict()  # of the fields that expire
        self.expiry_order: CowSortedList[tuple[int, bytes]] = (
            CowSortedList()
        )  # these, the next one first

    def copy_fields_from(self, plain: Hash) -> None:
        """Have the fields of a plain hash."""
        self.fields, self.size_bytes = plain.fields.copy(), plain.size_bytes

    def expires_at_ms(self, field: bytes) -> int | None:
        """Return when a field expires, None if it does not."""
        return self.expiry_by_field.get(field)

    def expire_at(self, field: bytes, due_ms: int) -> None:
        """Let a field expire then."""
        self.persist(field)
        self.expiry_by_field.set(field, due_ms)
        self.expiry_order.add((due_ms, field))
        self.size_bytes += len(field) + EXPIRY_OVERHEAD_BYTES
        self.next_expiry_ms = self.expiry_order[0][0]

    def persist(self, field: bytes) -> bool:
        """Let a field stay for good; True if it would have expired."""
        due_ms = self.expiry_by_field.pop(field)
        if due_ms is None:
            return False
        self.expiry_order.remove((due_ms, field))
        self.size_bytes -= len(field) + EXPIRY_OVERHEAD_BYTES
        self.next_expiry_ms = self.expiry_order[0][0] if self.expiry_order else None
        return True

    def set(self, field: bytes, value: bytes) -> bool:
        """Give a field a value that does not expire; True if the field is new."""
        self.persist(field)
        return super().set(field, value)

    def replace(self, field: bytes, value: bytes) -> None:
        """Give a field another value; the field expires when it would have."""
        super().set(field, value)

    def remove(self, field: bytes) -> bool:
        """Take a field away; True if it was there."""
        self.persist(field)
        return super().remove(field)

    def count_expired(self, unix_ms: int) -> int:
        """Count the fields that expire by this time."""
        return self.expiry_order.bisect_left((unix_ms + 1, b""))

    def remove_expired(self, unix_ms: int) -> Steps[None]:
        """Remove the fields that expire by this time."""
        while count := min(self.count_expired(unix_ms), ELEMENTS_PER_STEP):
            for _, field in list(self.expiry_order[:count]):
                self.remove(field)
            yield

    def copy(self) -> Self:
        """Return an independent copy, whose fields keep their expiry."""
        copy = super().copy()
        copy.expiry_by_field, copy.expiry_order = (
            self.expiry_by_field.copy(),
            self.expiry_order.copy(),
        )
        copy.next_expiry_ms = self.next_expiry_ms
        return copy

    def dump(self) -> Iterator[bytes]:
        """Each field, with its value and the time when it expires."""
        for field, value in self.fields.items():
            due_ms = self.expiry_by_field.get(field)
            yield field
            yield value
            yield b"" if due_ms is None else b"%d" % due_ms

    def load(self, strings: Sequence[bytes]) -> None:
        """Take in fields with their values and times."""
        for field, value, due in zip(strings[::3], strings[1::3], strings[2::3], strict=True):
            self.set(field, value)
            if due:
                self.expire_at(field, int(due))

    @classmethod
    def is_valid_dump(cls, strings: Sequence[bytes]) -> bool:
        """Any fields with values and times are such a hash."""
        return len(strings) % 3 == 0 and all(
            not due or _is_valid_expiry(due) for due in strings[2::3]
        )

    def shrink(self, count: int) -> None:
        """Let go of some fields, and their times first."""
        self.expiry_by_field.shrink(count)
        self.expiry_order.shrink(count)
        super().shrink(count)


def _is_valid_expiry(text: bytes) -> bool:
    due_ms = parse_integer(text)
    return due_ms is not None and 0 <= due_ms <= FIELD_EXPIRY_MS_MAX
