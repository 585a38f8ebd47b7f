"""The search for *direct reads*, which get the elements of a collection without its methods.

`dict.get(field, key)` is one, and so is the way in which pydantic's C code reads a list. A draft
copies an element when a command reads it. A direct read gets the machine's own instead, and a
change to that would be lost. So if a command may read directly, the draft copies all elements of
each collection that escapes and is not confined; see `data_flow`. That takes linear time.

The search follows the names in the bytecode of the program's own functions.

Invariants:
    1. Code that the search cannot examine counts as a direct read: that of an installed library,
       and a function whose name is computed.
"""

import operator
import sys
from collections.abc import Iterable
from gc import get_referents
from itertools import pairwise, repeat
from types import CellType, CodeType, FunctionType, ModuleType
from typing import Any, Final

from leto.replicated.bytecode import bytecode_of
from leto.replicated.commands import Command
from leto.replicated.heaps import is_installed, is_library
from leto.replicated.mutable_parts import ATOMIC_TYPES
from leto.replicated.side_effects import ELEMENTS_MAX, resolve_import, walk_code_objects

_METHODS: Final = (
    *("get", "setdefault", "values", "items", "copy", "pop", "popitem"),
    *("__getitem__", "__iter__", "__reversed__", "__add__", "__mul__", "__or__"),
)
_DIRECT_READERS: Final = frozenset(
    [id(vars(cls)[name]) for cls in (dict, list) for name in _METHODS if name in vars(cls)]
    + [id(operator.concat)]
)
_COMPUTED_NAMES: Final = frozenset(
    ["getattr", "globals", "vars", "eval", "exec", "__import__", "import_module", "modules"]
)
_EXAMINED_LIBRARIES: Final = ("attr", "attrs", "sortedcontainers")  # which use only the methods
_CONTAINERS: Final = (dict, frozendict, list, tuple)
_WRAPPERS: Final = (CellType, classmethod, property)  # besides those that can be called


def may_read_directly(function: object, machine_class: type) -> bool:
    """Return whether a method of a class, or any function that it may call, may read directly."""
    seen: dict[int, object] = {}  # the values keep their identities valid
    own_packages = {str(cls.__module__).partition(".")[0] for cls in machine_class.__mro__}
    pending = [function]
    for value in pending:  # grows meanwhile
        if id(value) in seen or type(value) in ATOMIC_TYPES:
            continue
        seen[id(value)] = value
        if id(value) in _DIRECT_READERS or _is_foreign(value, own_packages):
            return True
        if type(value) is not FunctionType:
            pending += _parts_of(value)
            continue
        pending.append(value.__closure__)  # that of a decorator has the program's function
        if not _is_examined(str(value.__globals__.get("__name__"))):
            if any(map(_has_direct_read, walk_code_objects(value.__code__))):
                return True
            pending += _values_used_by(value, machine_class)
    return False


def _is_examined(module_name: str) -> bool:
    return is_library(module_name) or module_name.partition(".")[0] in _EXAMINED_LIBRARIES


def _is_foreign(value: Any, own_packages: set[str]) -> bool:  # noqa: ANN401 - anything
    """Return whether a module, class, function or instance has code of an installed library."""
    cls = value if issubclass(type(value), type) else type(value)
    names = [str(base.__module__) for base in cls.__mro__]
    namespaces = [getattr(sys.modules.get(name), "__dict__", {}) for name in names]
    if type(value) is FunctionType:
        namespaces.append(value.__globals__)
    elif type(value) is ModuleType:
        namespaces.append(vars(value))
    elif callable(value) and not any(map(is_installed, namespaces)):  # such as a function in C
        name = str(getattr(value, "__module__", None))
        namespaces.append(getattr(sys.modules.get(name), "__dict__", {}))
    installed = [str(each.get("__name__")) for each in namespaces if is_installed(each)]
    return any(
        name.partition(".")[0] not in own_packages and not _is_examined(name) for name in installed
    )


def _has_direct_read(code: CodeType) -> bool:
    """Return whether code names a method as in `dict.get`, or calls what it has computed."""
    if not _COMPUTED_NAMES.isdisjoint(code.co_names):
        return True
    steps = bytecode_of(code).steps
    for at, (first, second) in enumerate(pairwise(steps)):
        if second.name == "PUSH_NULL" and first.name in ("LOAD_FAST", "[]", "CALL", "CALL_KW"):
            return True
        is_class = first.name == "LOAD_GLOBAL" and first.argument in ("dict", "list")
        if is_class and second.argument in _METHODS:
            # A subclass of `dict` or `list`, which is never a field, passes `self`.
            receiver, following = (*steps[at + 2 : at + 4], second)[:2]
            if receiver.argument != "self" or following.name == "LOAD_ATTR":
                return True
        if first.name == "IMPORT_NAME" and first.argument not in sys.modules:
            return True
    return False


def _parts_of(value: Any) -> list[object]:  # noqa: ANN401 - anything
    """Return what a table, a wrapper of functions such as `partial`, or an instance holds."""
    cls = type(value)
    if cls in _CONTAINERS:
        return get_referents(value) if len(value) <= ELEMENTS_MAX else []
    if cls is Command:
        return [value.function]
    if issubclass(cls, (type, ModuleType)):
        return []
    is_wrapper = cls in _WRAPPERS or callable(value)
    return get_referents(value) if is_wrapper or not is_library(str(cls.__module__)) else []


def _values_used_by(function: FunctionType, machine_class: type) -> list[object]:
    """Return a function's defaults, and all that its names may stand for.

    An attribute may be of a module or object that the function names, or of any class beside it.
    """
    codes, variables = walk_code_objects(function.__code__), function.__globals__
    names = dict.fromkeys(name for code in codes for name in code.co_names)
    values: list[Any] = [function.__defaults__, function.__kwdefaults__]
    values += [
        resolve_import(variables, name) if name in variables else sys.modules.get(name)
        for name in names
    ]
    for value in values:  # grows meanwhile
        if type(value) is ModuleType:
            found = [vars(value).get(name) for name in names]
            values += [each for each in found if not any(map(operator.is_, values, repeat(each)))]
    named = [value if issubclass(type(value), type) else type(value) for value in values]
    others = [value for value in variables.copy().values() if issubclass(type(value), type)]
    values += _attributes_of(named, ["__init__", "__call__", *names])
    return values + _attributes_of([machine_class, *others], names)


def _attributes_of(classes: Iterable[Any], names: Iterable[str]) -> list[object]:
    bases = {id(base): base for cls in classes for base in cls.__mro__}
    namespaces = [vars(base) for base in bases.values() if not is_library(str(base.__module__))]
    return [each[name] for each in namespaces for name in names if name in each]
