"""A copy of a dict whose values are copied on first use, because a dry run reads few of them."""

from collections.abc import Callable, Iterator
from typing import Any

# ruff: noqa: ANN401 - keys and values of any type


class LazyDict(dict[Any, Any]):
    """A dict that never gives out one of the values of `original`, which must not change."""

    def __init__(self, original: dict[Any, Any], copy_value: Callable[[Any], Any]) -> None:
        super().__init__(dict.items(original))
        self._original, self._copy_value = original, copy_value

    def __getitem__(self, key: Any) -> Any:
        value = super().__getitem__(key)
        if value is dict.get(self._original, key):
            self[key] = value = self._copy_value(value)
        return value

    def __iter__(self) -> Iterator[Any]:
        """Iterate as usual. With its own method, `copy` and `dict(...)` use `__getitem__`."""
        return super().__iter__()

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, (dict(self),)

    def get(self, key: Any, default: Any = None) -> Any:
        return self[key] if key in self else default  # noqa: SIM401 - this is `get`

    def setdefault(self, key: Any, default: Any = None) -> Any:
        super().setdefault(key, default)
        return self[key]

    def pop(self, key: Any, *default: Any) -> Any:
        self.get(key)
        return super().pop(key, *default)

    def popitem(self) -> tuple[Any, Any]:
        self.get(next(reversed(self), None))
        return super().popitem()

    def values(self) -> Any:
        self.update(dict(self))
        return super().values()

    def items(self) -> Any:
        self.update(dict(self))
        return super().items()
