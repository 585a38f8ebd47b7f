"""The base class of values that have elements, such as hashes, lists and sets.

It defines how the keyspace manages such a value. A collection is changed in place, is copied only
if a frozen view may share it, tracks its own size, and is written to snapshots as a sequence of
byte strings. The module of each type defines what the elements mean.

Each type must change its elements only through its own primitive methods, which keep `size_bytes`
up to date.
"""

from abc import abstractmethod
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, ClassVar, Final, Self, TypeAlias  # noqa: TID251 - compiled, so an import cannot be lazy

from leto.kv.storage.paged_string import String
from leto.resp import Simple
from leto.steps import Steps

if TYPE_CHECKING:
    from leto.kv.storage.undo import UndoLog

ELEMENT_OVERHEAD_BYTES: Final = 90  # a bytes object, and its references in a dict and a list


class Collection:  # not an `ABC`: its compiled subclasses would share one cache for `isinstance`
    """The abstract base class of values that have elements.

    A *dump* is a value serialized as a flat sequence of byte strings.

    Only `Keyspace` writes `generation`, `counted_bytes`, `indexed_expiry_ms` and `version`, except
    that a snapshot's reader sets the stored `version`.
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

    type_name: ClassVar[Simple]  # the reply to TYPE
    code: ClassVar[int]  # identifies the type in snapshots
    empty_bytes: ClassVar[int]  # the measured size of an empty collection
    strings_per_element: ClassVar[int]  # in `dump`; `load` always gets a multiple of this
    # Whether the key remains after its last element is removed.
    persists_when_empty: ClassVar[bool] = False

    def __init__(self) -> None:
        """Initialize the bookkeeping of an empty collection that is not in a keyspace yet.

        A keyspace starts a new *generation* whenever it hands out a copy-on-write view. A
        collection from an older generation may be shared, so it is copied before it is changed.
        """
        self.size_bytes = self.empty_bytes  # the estimated memory use
        self.generation = -1  # the keyspace generation in which it may be changed in place
        self.counted_bytes = 0  # the `size_bytes` that the keyspace last accounted for
        # When the next element expires, or None if no element has an expiry.
        self.next_expiry_ms: int | None = None
        # The `next_expiry_ms` in the keyspace's expiry index.
        self.indexed_expiry_ms: int | None = None
        # An undo log that already holds the previous value, so that this one may be changed in
        # place.
        self.undo: UndoLog | None = None
        self.version = 0  # changes with each modification; WATCH compares it

    @abstractmethod
    def __len__(self) -> int:
        """Return the number of elements."""

    @property
    def string_count(self) -> int:
        """The number of strings that `dump` yields."""
        return len(self) * self.strings_per_element

    @abstractmethod
    def copy(self) -> Self:
        """Return an independent copy with the same order of elements."""

    @abstractmethod
    def dump(self) -> Iterator[bytes]:
        """Serialize the value as byte strings, from which `load` can rebuild it."""

    @abstractmethod
    def load(self, strings: Sequence[bytes]) -> None:
        """Add the elements in the next strings of a dump, each of `strings_per_element` strings."""

    def load_unsorted(self, strings: Sequence[bytes]) -> None:
        """Like `load`, for a large value. Run `sort_loaded` before a command uses the value.

        A type that keeps its elements in a sorted index overrides both, and so sorts only once.
        """
        self.load(strings)

    def sort_loaded(self) -> Steps[None]:
        """Sort in steps what `load_unsorted` has added. The default does nothing."""
        yield from ()

    @classmethod
    def is_valid_dump(cls, _strings: Sequence[bytes]) -> bool:
        """Return whether these untrusted strings, such as those from RESTORE, are safe to `load`.

        The default rejects everything.
        """
        return False

    def load_checked(self, strings: Sequence[bytes]) -> bool:
        """Validate and load the next chunk of an untrusted dump. Return False if it is invalid.

        `is_valid_dump` checks a complete dump; this method is for one that arrives in chunks.
        """
        is_accepted = self.is_valid_dump(strings)
        if is_accepted:
            self.load(strings)
        return is_accepted

    @property
    def is_complete(self) -> bool:
        """True if the chunks passed to `load_checked` so far form a complete value."""
        return len(self) > 0

    def count_expired(self, _unix_ms: int) -> int:
        """Count the elements that expire by this time. By default, elements never expire."""
        return 0

    def remove_expired(self, _unix_ms: int) -> Steps[None]:
        """Remove the elements that expire by this time, in steps. The default does nothing."""
        yield from ()

    @abstractmethod
    def shrink(self, count: int) -> None:
        """Free about `count` elements of a deleted value, so that it can be freed incrementally."""


class Scannable(Collection):
    """A collection with named elements, which HSCAN, SSCAN or ZSCAN can iterate over."""

    __slots__ = ()

    @abstractmethod
    def scan(self, cursor: int, count: int) -> tuple[int, Sequence[tuple[bytes, ...]]]:
        """Return the next cursor and a batch of elements, as `BucketedDict.scan` does.

        Each element is a tuple that starts with the element's name.
        """

    def scan_sorted(self) -> Sequence[tuple[bytes, ...]] | None:
        """Return all elements, as `scan` formats them, if Redis would scan them in sorted order.

        Redis returns a small collection in one reply, and programs rely on its order. The default
        returns None, which means that the collection is scanned with a cursor.
        """
        return None


Value: TypeAlias = String | Collection
"""The value of a key: a string or a collection."""
