"""What every value of many elements has in common: hashes, lists, sets and their like.

Responsible for how such a value is kept: changed in place, copied only while a frozen view
shows it, counted in bytes, and written to snapshots as a sequence of byte strings. What its
elements mean is the business of the module of its type.

A type changes its elements by its own few primitive methods, and by nothing else: these keep
`size_bytes` right.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, ClassVar, Final, Self

from leto.resp import Simple
from leto.steps import Steps

if TYPE_CHECKING:
    from leto.kv.storage.undo import UndoLog

ELEMENT_OVERHEAD_BYTES: Final = 90  # of a bytes object and its places in a dict and a list


class Collection(ABC):
    """A value of many elements.

    `generation`, `counted_bytes`, `indexed_expiry_ms` and `version` are written by `Keyspace` alone.
    """

    __slots__ = (
        "counted_bytes",
        "generation",
        "indexed_expiry_ms",
        "next_expiry_ms",
        "size_bytes",
        "undo",
        "version",
    )

    type_name: ClassVar[Simple]  # as TYPE tells it
    code: ClassVar[int]  # in snapshots
    empty_bytes: ClassVar[int]  # what one occupies beside its elements; measured
    strings_per_element: ClassVar[int]  # of `dump`; `load` gets so many, or a multiple
    persists_when_empty: ClassVar[bool] = False  # whether its key stays when the last element goes

    def __init__(self) -> None:
        self.size_bytes = self.empty_bytes  # an estimate of what it occupies
        self.generation = -1  # of the keyspace in which it may be changed in place
        self.counted_bytes = 0  # of `size_bytes`, those that the keyspace has counted
        self.next_expiry_ms: int | None = (
            None  # when the next element expires; None: no element does
        )
        self.indexed_expiry_ms: int | None = None  # the `next_expiry_ms` that the keyspace knows
        self.undo: UndoLog | None = None  # which has the value as it was, so that it may be changed
        self.version = 0  # of the keyspace's changes, the last one that concerned this value

    @abstractmethod
    def __len__(self) -> int:
        """How many elements it has."""

    @property
    def string_count(self) -> int:
        """How many strings `dump` gives."""
        return len(self) * self.strings_per_element

    @abstractmethod
    def copy(self) -> Self:
        """Return an independent copy, with the elements in their order."""

    @abstractmethod
    def dump(self) -> Iterator[bytes]:
        """The byte strings from which `load` makes the same value again."""

    @abstractmethod
    def load(self, strings: Sequence[bytes]) -> None:
        """Take in the next strings of a dump, whole elements of `strings_per_element` each."""

    @classmethod
    def is_valid_dump(cls, _strings: Sequence[bytes]) -> bool:
        """Tell if `load` can take in strings that a client may have made up (RESTORE)."""
        return False

    def load_checked(self, strings: Sequence[bytes]) -> bool:
        """Take in the next strings of such a dump; False if they cannot be part of this value.

        `is_valid_dump` judges a whole dump, and this method a dump that comes in pieces.
        """
        is_accepted = self.is_valid_dump(strings)
        if is_accepted:
            self.load(strings)
        return is_accepted

    @property
    def is_complete(self) -> bool:
        """Whether `load_checked` has taken in all that the value needs."""
        return len(self) > 0

    def count_expired(self, _unix_ms: int) -> int:
        """Count the elements that expire by this time."""
        return 0

    def remove_expired(self, _unix_ms: int) -> Steps[None]:
        """Remove the elements that expire by this time."""
        yield from ()

    @abstractmethod
    def shrink(self, count: int) -> None:
        """Let go of about so many elements: no key has this value any more."""


class Scannable(Collection):
    """A value whose elements have names, by which HSCAN and its like list them."""

    __slots__ = ()

    @abstractmethod
    def scan(self, cursor: int, count: int) -> tuple[int, Sequence[tuple[bytes, ...]]]:
        """List some elements, each with its name first, as `BucketedDict.scan` does."""
