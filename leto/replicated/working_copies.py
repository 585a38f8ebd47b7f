"""Copy-on-read for stored values with a mutable part, such as a list in a frozen dataclass.

The undo log cannot see a change inside such a value, so a field never hands out the stored value. A
command gets a *working copy*, which takes the original's place until a rollback puts the original
back. Any other reader gets a copy of its own.

Invariants:
    1. Once a command has ended, no value that it stored changes. So a snapshot may be written late.
    2. A working copy is made by encoding and decoding, so it is the same on a node that has
       restored a snapshot as on one that has not.

Below `NESTED_ROLLBACK_LEVEL`, commands get the stored value, as in the releases of those levels.
"""

import operator
from collections.abc import Callable, ItemsView, Iterable, Iterator, ValuesView
from contextvars import ContextVar
from copy import deepcopy
from functools import partial
from typing import Any, Final, SupportsIndex, TypeVar

from leto.replicated.changes import UndoLog
from leto.replicated.codec import Codec, NotPlain, format_type, format_value
from leto.replicated.contents import Normalize, SharedDict, SharedList
from leto.replicated.encoding import from_bytes, to_bytes
from leto.replicated.mutable_parts import has_mutable_part

K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T")


class WorkingCopies:
    """The working copies of one command. Use it as a context manager around the command."""

    def __init__(self, undo_log: UndoLog, *, is_enabled: bool) -> None:
        self.undo_log = undo_log
        self._is_enabled = is_enabled
        self._copies: dict[int, tuple[object, Codec]] = {}  # by the identity of the copy

    def __enter__(self) -> None:
        """Mark this command as the running one, so that reads of fields get its working copies."""
        self._token = _RUNNING_COMMAND.set(self)

    def __exit__(self, *_: object) -> None:
        _RUNNING_COMMAND.reset(self._token)

    def check_out(self, stored: T, codec: Codec, replace: Callable[[T], object]) -> T:
        """Return the working copy of a stored value. `replace` stores a value in its place."""
        if not self._is_enabled or id(stored) in self._copies:
            return stored
        working_copy: T = _copy_by_encoding(stored, codec)
        self._copies[id(working_copy)] = working_copy, codec
        self.undo_log.record(replace, stored)
        replace(working_copy)
        return working_copy

    def validate(self, is_stored: Callable[[object], bool]) -> None:
        """Raise `NotPlain` if a copy that is still stored could not be restored from a snapshot."""
        for working_copy, codec in self._copies.values():
            try:
                _copy_by_encoding(working_copy, codec)
            except NotPlain:
                if is_stored(working_copy):
                    raise


# A context variable, because other threads may read the machine while a command runs.
_RUNNING_COMMAND: Final = ContextVar[WorkingCopies | None]("running_command", default=None)


def is_in_command() -> bool:
    """Return whether the calling code is part of a command."""
    return _RUNNING_COMMAND.get() is not None


def _copy_by_encoding(value: object, codec: Codec) -> Any:  # noqa: ANN401 - any value
    """Return a value as a snapshot would restore it, or raise `NotPlain`."""
    try:
        return codec.decode(from_bytes(to_bytes(codec.encode_unchecked(value))))
    except RecursionError:
        raise  # the command is retried with the full stack
    except Exception as error:  # a class's validators may raise anything
        raise NotPlain(
            f"{format_value(value)} was changed in place, and is no longer a valid"
            f" {format_type(codec.kind)}: {error}"
        ) from error


def read_stored(stored: T, codec: Codec, undo_log: UndoLog, replace: Callable[[T], object]) -> T:
    """Return the value that a reader of a field gets in place of `stored`.

    That is `stored` itself if it is immutable, a working copy inside one of this machine's
    commands, and otherwise a deep copy. `replace` puts another value in the place of `stored`.
    """
    if undo_log.is_under_construction or not has_mutable_part(stored):
        return stored
    working_copies = _RUNNING_COMMAND.get()
    if working_copies is None or working_copies.undo_log is not undo_log:
        return deepcopy(stored)
    return working_copies.check_out(stored, codec, replace)


class CopyingDict(SharedDict[K, V]):
    """A dict field whose values may have mutable parts, so that each read returns a copy."""

    __slots__ = ("_codec",)

    def __init__(self, undo_log: UndoLog, normalize_key: Normalize, codec: Codec) -> None:
        super().__init__(undo_log, normalize_key, codec.normalize)
        self._codec = codec

    def __getitem__(self, key: K) -> V:
        replace = partial(dict.__setitem__, self, key)
        return read_stored(super().__getitem__(key), self._codec, self._undo_log, replace)

    def __iter__(self) -> Iterator[K]:
        """Iterate over the keys. This override makes `dict(self)` and `copy` use `__getitem__`."""
        return super().__iter__()

    def get(self, key: K, default: Any = None) -> Any:  # noqa: ANN401 - same as `dict`
        return self[key] if key in self else default  # noqa: SIM401 - this is `get`

    def values(self) -> Any:  # noqa: ANN401 - a view like that of `dict`
        return _ReversibleValues(self)

    def items(self) -> Any:  # noqa: ANN401 - a view like that of `dict`
        return _ReversibleItems(self)

    def stored_entries(self) -> dict[K, V]:
        """Return an ordinary dict with the stored values themselves, without copying them."""
        return dict(super().items())


class _ReversibleValues(ValuesView[V]):
    _mapping: dict[Any, V]

    def __reversed__(self) -> Iterator[V]:
        return (self._mapping[key] for key in reversed(self._mapping))


class _ReversibleItems(ItemsView[K, V]):
    _mapping: dict[K, V]

    def __reversed__(self) -> Iterator[tuple[K, V]]:
        return ((key, self._mapping[key]) for key in reversed(self._mapping))


class CopyingList(SharedList[T]):
    """A list field whose elements may have mutable parts, so that each read returns a copy."""

    __slots__ = ("_codec",)

    def __init__(self, undo_log: UndoLog, codec: Codec) -> None:
        super().__init__(undo_log, codec.normalize)
        self._codec = codec

    def __getitem__(self, index: Any) -> Any:  # noqa: ANN401 - an index or a slice
        if isinstance(index, slice):
            return [self[position] for position in range(len(self))[index]]
        replace = partial(list.__setitem__, self, index)
        return read_stored(super().__getitem__(index), self._codec, self._undo_log, replace)

    def __iter__(self) -> Iterator[T]:
        """Yield each element through `__getitem__`, which copies it if necessary."""
        return (self[index] for index, _ in enumerate(super().__iter__()))

    def __reversed__(self) -> Iterator[T]:
        return (self[index] for index in reversed(range(len(self))) if index < len(self))

    def __add__(self, other: Any) -> Any:  # noqa: ANN401 - same as `list`
        return self.copy() + other

    def __radd__(self, other: Iterable[T]) -> Any:  # noqa: ANN401 - same as `list`
        """Return `other + self` with copies of the elements, unless none of them needs a copy."""
        elements = self.copy()
        if all(map(operator.is_, elements, super().__iter__())):
            return NotImplemented  # `list` may use the stored elements, and `+=` works in place
        return other + elements  # type: ignore[operator]  # raises unless it is a list

    def __mul__(self, times: SupportsIndex) -> list[T]:
        return self.copy() * times

    __rmul__ = __mul__

    def copy(self) -> list[T]:
        return list(self)

    def pop(self, index: SupportsIndex = -1) -> T:
        if self:
            self[index]  # puts the working copy in place, so that the original is not returned
        return super().pop(index)
