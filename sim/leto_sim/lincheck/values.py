"""The text by which values are compared, if they are from different processes or lack `==`."""

import re
from collections import OrderedDict, deque
from collections.abc import ItemsView, KeysView, ValuesView
from enum import Enum
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any, Final

_ADDRESS: Final = re.compile(r" at 0x[0-9a-f]+")
_SCALARS: Final = (bool, bytes, float, int, str, type(None))
_MACHINERY: Final = ("_thread", "asyncio.", "leto_sim.", "logging", "threading")


def describe_value(value: Any, parents: tuple[int, ...] = ()) -> str:  # noqa: ANN401
    """Return a text like `repr` that is the same for equal values.

    Sets and dicts are sorted, and an object without a `repr` of its own shows its attributes.
    """
    cls: Any = type(value)
    if cls in _SCALARS or isinstance(value, Enum):
        return repr(value)
    if id(value) in parents:
        return "..."

    def describe(item: object) -> str:
        return describe_value(item, (*parents, id(value)))

    if isinstance(value, dict):
        items = [f"{describe(key)}: {describe(item)}" for key, item in value.items()]
        return f"{{{', '.join(items if isinstance(value, OrderedDict) else sorted(items))}}}"
    if isinstance(value, set | frozenset):
        return f"{{{', '.join(sorted(map(describe, value)))}}}" if value else "set()"
    if isinstance(value, tuple | list | deque | ItemsView | KeysView | ValuesView):
        text = ", ".join(map(describe, value))
        return f"({text})" if isinstance(value, tuple) else f"[{text}]"
    if isinstance(value, type | BuiltinFunctionType | FunctionType | MethodType | ModuleType):
        return value.__name__
    if cls.__module__.startswith(_MACHINERY):
        return f"<{cls.__name__}>"
    if hasattr(cls, "tolist"):  # the `repr` of a large array omits most of it
        return describe(value.tolist())
    is_record = hasattr(cls, "__dataclass_fields__") or hasattr(cls, "__attrs_attrs__")
    if is_record or cls.__repr__ is object.__repr__:
        fields = (f"{name}={describe(item)}" for name, item in _attributes_of(value))
        return f"{cls.__name__}({', '.join(fields)})"
    return _ADDRESS.sub("", repr(value))


def _attributes_of(value: object) -> list[tuple[str, object]]:
    state: Any = object.__getstate__(value)  # a pair, if it has slots
    parts = state if isinstance(state, tuple) else [state]
    return sorted((item for part in parts if part for item in part.items()), key=lambda i: i[0])
