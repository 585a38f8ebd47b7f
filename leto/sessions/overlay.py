"""An overlay on an ordered dictionary, with which a fork of the session table shares all sessions.

The overlay stores only what the fork has changed, so a fork costs nothing for the other sessions.
"""

from collections import OrderedDict
from collections.abc import Iterator


class Overlay[Value]:
    """A mapping that starts as a copy of `base`, and has the needed methods of `OrderedDict`.

    Its order is that of the untouched items of `base`, followed by those that were set or moved.
    Meanwhile, the owner of `base` may only remove items from it.
    """

    def __init__(self, base: OrderedDict[int, Value]) -> None:
        self._base = base
        self._base_count = len(base)
        self._own: OrderedDict[int, Value] = OrderedDict()
        self._hidden: dict[int, None] = {}  # the keys of `_base` that were removed, set or moved

    def __len__(self) -> int:
        """Return the number of items."""
        if self._base_count != len(self._base):
            self._base_count = len(self._base)
            self._hidden = {key: None for key in self._hidden if key in self._base}
        return self._base_count - len(self._hidden) + len(self._own)

    def __iter__(self) -> Iterator[int]:
        """Iterate over the keys."""
        yield from (key for key in self._base if key not in self._hidden)
        yield from self._own

    def __getitem__(self, key: int) -> Value:
        """Return the value of a key, or raise `KeyError`."""
        return self._own[key] if key in self._own or key in self._hidden else self._base[key]

    def __setitem__(self, key: int, value: Value) -> None:
        """Set the value of a key. Unlike in `OrderedDict`, a key of the base moves to the end."""
        self._own[key] = value
        if key in self._base:
            self._hidden[key] = None

    def __delitem__(self, key: int) -> None:
        """Remove a key, or raise `KeyError`."""
        self.move_to_end(key)
        del self._own[key]

    def copy(self) -> Overlay[Value]:
        """Return an independent overlay with the same base and the same changes."""
        copy: Overlay[Value] = Overlay(self._base)
        copy._base_count = self._base_count
        copy._own, copy._hidden = self._own.copy(), self._hidden.copy()
        return copy

    def get(self, key: int) -> Value | None:
        """Return the value of a key, or None if it is missing."""
        return (
            self._own.get(key) if key in self._own or key in self._hidden else self._base.get(key)
        )

    def values(self) -> Iterator[Value]:
        """Iterate over the values."""
        return map(self.__getitem__, self)

    def move_to_end(self, key: int) -> None:
        """Make an existing key the last."""
        self[key] = self[key]
        self._own.move_to_end(key)


def fork_of[Value](items: OrderedDict[int, Value] | Overlay[Value]) -> Overlay[Value]:
    """Return a temporary copy of `items`, which shares all that it does not change."""
    return items.copy() if isinstance(items, Overlay) else Overlay(items)
