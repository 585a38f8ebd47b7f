"""Descriptions by which values are compared, if they are from different processes or lack `==`."""

import io
import re
import sys
from collections import OrderedDict, UserString
from collections.abc import Iterable, Iterator, Mapping, MappingView, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from enum import Enum
from itertools import islice
from numbers import Number
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any, Final, NamedTuple

import attrs

ITEMS_MAX: Final = 10_000
"""The number of items that are taken from a generator, which may be endless."""

_ADDRESS: Final = re.compile(r" (at|@) 0x[0-9a-f]+")
_ITERATOR_MODULES: Final = ("_collections", "builtins", "collections", "itertools", "sqlite3")
# The attributes of their objects depend on the schedule, or lead to the whole process.
_RUNTIME_PACKAGES: Final = {"_thread", "asyncio", "leto_sim", "logging", "threading"}
_WITHOUT_DATA: Final = {"Condition", "Lock", "Logger", "RLock", "RootLogger", "lock"}
_IMMUTABLE_TYPE: Final = 1 << 8  # a flag that only classes written in C have


class Description(NamedTuple):
    """A value at one moment.

    Attributes:
        key: A text that is the same for equal values, such as 1 and 1.0.
        text: A text like `repr`, for reports.
        opaque_types: The names of the classes within the value whose content could not be read.
        is_opaque: Whether that applies to the value as a whole.
    """

    key: str
    text: str
    opaque_types: tuple[str, ...] = ()
    is_opaque: bool = False


def describe(value: object, *, consumes: bool = False) -> Description:
    """Describe a value. With `consumes`, use up the iterators in its containers."""
    return _Describer(consumes).describe(value)


def describe_value(value: object) -> str:
    """Return a text like `repr`, with sorted sets and dicts, and without addresses."""
    return describe(value).text


def describe_class_variables(cls: type) -> dict[str, str]:
    """Describe what a class's instances share: its attributes, and its methods' closures."""
    variables: dict[str, str] = {}
    for base in cls.__mro__:
        for name, value in () if _is_standard(base) else vars(base).items():
            if isinstance(method := getattr(value, "__func__", value), FunctionType):
                cells = zip(method.__code__.co_freevars, method.__closure__ or (), strict=True)
                for variable, cell in cells:
                    with suppress(ValueError):  # it has no value yet
                        variables[variable] = describe(cell.cell_contents).key
            elif not name.startswith("__") and not hasattr(value, "__get__"):
                variables[f"{base.__name__}.{name}"] = describe(value).key
    return variables


def consume(value: Any) -> object:  # noqa: ANN401
    """Return the items of a generator, a cursor or the like, and any other value itself."""
    return list(islice(value, ITEMS_MAX)) if _is_standard_iterator(value) else value


@attrs.frozen
class _Describer:
    """One level of the recursion through a value. `_parents` has the IDs of the enclosing ones."""

    _consumes: bool
    _parents: tuple[int, ...] = ()

    def describe(self, value: Any) -> Description:  # noqa: ANN401
        if (key := _scalar_key(value)) is not None:
            return Description(key, repr(value))
        if id(value) in self._parents:
            return _literal("...")
        if isinstance(value, type | BuiltinFunctionType | FunctionType | MethodType | ModuleType):
            return _literal(value.__name__)
        parents = (*self._parents, id(value))
        try:
            items = _Describer(self._consumes, parents).describe_items(value)
        except Exception:  # noqa: BLE001 - the container's own code, for example of a closed one
            return _opaque(value)
        # An object may still need the iterators in its attributes.
        return items or _Describer(consumes=False, parents=parents).describe_object(value)

    def describe_items(self, value: Any) -> Description | None:  # noqa: ANN401
        """Describe a container, or return None for any other value."""
        if isinstance(value, Mapping):
            items = [_join("", map(self.describe, item), "", ": ") for item in value.items()]
            return _join("{", items if isinstance(value, OrderedDict) else sorted(items), "}")
        if isinstance(value, AbstractSet | MappingView):
            items = list(map(self.describe, value))  # type: ignore[arg-type]  # views are iterable
            is_ordered = isinstance(value, Sequence) or type(value).__name__.startswith("odict_")
            return (
                _join("{", items if is_ordered else sorted(items), "}")
                if items
                else _literal("set()")
            )
        if isinstance(value, tuple):
            return _join("(", map(self.describe, value), ")")
        if hasattr(type(value), "tolist"):  # the `repr` of a large array omits most of it
            return self.describe(value.tolist())
        if isinstance(value, Sequence):
            return _join("[", map(self.describe, value), "]")
        if isinstance(value, io.BytesIO | io.StringIO):
            return _join(f"{type(value).__name__}(", [self.describe(value.getvalue())], ")")
        if self._consumes and _is_standard_iterator(value) and _ADDRESS.search(repr(value)):
            return self.describe(consume(value))
        return None

    def describe_object(self, value: object) -> Description:
        cls: Any = type(value)
        is_record = hasattr(cls, "__dataclass_fields__") or hasattr(cls, "__attrs_attrs__")
        if cls.__module__.partition(".")[0] in _RUNTIME_PACKAGES:
            return (
                _literal(f"<{cls.__name__}>") if cls.__name__ in _WITHOUT_DATA else _opaque(value)
            )
        if is_record or cls.__repr__ is object.__repr__:
            fields = self._describe_attributes(_attributes_of(value))
            if any(base.__flags__ & _IMMUTABLE_TYPE for base in cls.__mro__[:-1]) and not fields:
                return _opaque(value)
            return _join(f"{cls.__name__}(", fields, ")")
        text, address_count = _ADDRESS.subn("", repr(value))
        if cls.__eq__ is not object.__eq__ and not _is_standard(cls):  # `repr` may omit a field
            public = [item for item in _attributes_of(value) if not item[0].startswith("_")]
            omitted = [one for one in self._describe_attributes(public) if one.text not in text]
            return _join(f"{text} (", omitted, ")") if omitted else _literal(text)
        is_partial = address_count or isinstance(value, io.IOBase)
        return Description(text, text, (cls.__name__,) if is_partial else ())

    def _describe_attributes(self, items: Iterable[tuple[str, object]]) -> list[Description]:
        return [_join(f"{name}=", [self.describe(item)], "") for name, item in items]


def _scalar_key(value: Any) -> str | None:  # noqa: ANN401
    if isinstance(value, str | UserString):
        return str.__repr__(value.data if isinstance(value, UserString) else value)
    if isinstance(value, bytes | bytearray):
        return repr(bytes(value))
    if isinstance(value, Number) and hasattr(value, "as_integer_ratio"):
        with suppress(OverflowError, ValueError):  # infinity and NaN have none
            return "{:#x}/{:#x}".format(*value.as_integer_ratio())
    return repr(value) if value is None or isinstance(value, Enum | range) else None


def _literal(text: str) -> Description:
    return Description(text, text)


def _opaque(value: object) -> Description:
    name = type(value).__name__
    return Description(f"<{name}>", f"<{name}>", (name,), is_opaque=True)


def _join(start: str, items: Iterable[Description], end: str, separator: str = ", ") -> Description:
    parts = list(items)
    return Description(
        start + separator.join(part.key for part in parts) + end,
        start + separator.join(part.text for part in parts) + end,
        tuple(dict.fromkeys(name for part in parts for name in part.opaque_types)),
    )


def _is_standard(cls: type) -> bool:
    return cls.__module__.partition(".")[0] in sys.stdlib_module_names


def _is_standard_iterator(value: object) -> bool:
    return isinstance(value, Iterator) and any(
        cls.__module__ in _ITERATOR_MODULES and "__next__" in vars(cls)
        for cls in type(value).__mro__
    )


def _attributes_of(value: object) -> list[tuple[str, object]]:
    """Return an object's attributes by name, except for the fields that its `==` ignores."""
    fields = getattr(type(value), "__dataclass_fields__", {}).values()
    ignored = {field.name for field in fields if not field.compare}
    ignored |= {field.name for field in getattr(type(value), "__attrs_attrs__", ()) if not field.eq}
    state: Any = object.__getstate__(value)  # a pair, if it has slots
    parts = state if isinstance(state, tuple) else [state]
    items = (item for part in parts if part for item in part.items() if item[0] not in ignored)
    return sorted(items, key=lambda item: item[0])
