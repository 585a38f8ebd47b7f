"""The search for *direct reads*: calls such as `dict.get(field, key)`, which bypass a subclass.

A draft copies an inner collection when a command reads it. A direct read gets the machine's own
instead, and a change to that would be lost. So if a command can reach a direct read, the draft
copies all elements of each field that escapes. That takes linear time, but such code is rare.

The search follows the names in the bytecode of the program's own functions. It cannot follow a name
that the program computes. Nor does it follow the names in an installed library: a large one has a
direct read somewhere, so every command that calls any `get` would take linear time.
"""

import dis
import sys
from collections.abc import Iterable
from functools import lru_cache
from gc import get_referents
from itertools import pairwise, repeat
from operator import is_
from types import CellType, CodeType, FunctionType, ModuleType
from typing import Any, Final

from leto.replicated.commands import Command
from leto.replicated.heaps import is_installed, is_library
from leto.replicated.side_effects import ELEMENTS_MAX, resolve_import, walk_code_objects

_METHODS: Final = (
    *("get", "setdefault", "values", "items", "copy", "pop", "popitem"),
    *("__getitem__", "__iter__", "__reversed__"),
)
_DESCRIPTORS: Final = frozenset(
    id(vars(cls)[name]) for cls in (dict, list) for name in _METHODS if name in vars(cls)
)
_CONTAINERS: Final = (dict, frozendict, list, tuple)
_WRAPPERS: Final = (CellType, classmethod, property)  # besides those that can be called


def has_direct_read(code: CodeType) -> bool:
    """Return whether code has a direct read of any other object than its own `self`."""
    return ("dict" in code.co_names or "list" in code.co_names) and _has_direct_read(code)


@lru_cache(maxsize=1_000)
def _has_direct_read(code: CodeType) -> bool:
    for each in walk_code_objects(code):
        steps = list(dis.get_instructions(each))
        for at, (first, second) in enumerate(pairwise(steps)):
            is_method = (first.opname, second.opname) == ("LOAD_GLOBAL", "LOAD_ATTR")
            is_read = is_method and first.argval in ("dict", "list") and second.argval in _METHODS
            if is_read and not _loads_self(steps[at + 2], steps[min(at + 3, len(steps) - 1)]):
                return True
    return False


def _loads_self(step: dis.Instruction, following: dis.Instruction) -> bool:
    """Return whether an argument is `self`, as in a subclass of `dict`, which is never a field."""
    if not step.opname.startswith("LOAD_FAST"):
        return False
    if isinstance(step.argval, tuple):  # it loads two variables
        return bool(step.argval[0] == "self")
    return step.argval == "self" and following.opname != "LOAD_ATTR"


def reaches_direct_read(function: object, machine_class: type) -> bool:
    """Return whether a method of a class, or any function that it may call, has a direct read."""
    seen: dict[int, object] = {}  # the values keep their identities valid
    own_packages = {str(cls.__module__).partition(".")[0] for cls in machine_class.__mro__}
    pending = [function]
    for value in pending:  # grows meanwhile
        if id(value) in _DESCRIPTORS:
            return True
        if id(value) in seen:
            continue
        seen[id(value)] = value
        if type(value) is not FunctionType:
            pending += _parts_of(value)
            continue
        pending.append(value.__closure__)  # that of a decorator has the program's function
        if not is_library(package := str(value.__globals__.get("__name__")).partition(".")[0]):
            if has_direct_read(value.__code__):
                return True
            if package in own_packages or not is_installed(value.__globals__):
                pending += _values_used_by(value, machine_class)
    return False


def _parts_of(value: Any) -> list[object]:  # noqa: ANN401 - anything
    """Return what a table or a wrapper of functions holds, such as a `partial`."""
    cls = type(value)
    if cls in _CONTAINERS:
        return get_referents(value) if len(value) <= ELEMENTS_MAX else []
    if cls is Command:
        return [value.function]
    is_wrapper = cls in _WRAPPERS or (callable(value) and not issubclass(cls, type))
    return get_referents(value) if is_wrapper else []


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
        if type(value) is ModuleType and not is_library(value.__name__):
            found = [vars(value).get(name) for name in names]
            values += [each for each in found if not any(map(is_, values, repeat(each)))]
    named = [value if issubclass(type(value), type) else type(value) for value in values]
    others = [value for value in variables.copy().values() if issubclass(type(value), type)]
    values += _attributes_of(named, ["__init__", "__call__", *names])
    return values + _attributes_of([machine_class, *others], names)


def _attributes_of(classes: Iterable[Any], names: Iterable[str]) -> list[object]:
    bases = {id(base): base for cls in classes for base in cls.__mro__}
    namespaces = [vars(base) for base in bases.values() if not is_library(str(base.__module__))]
    return [each[name] for each in namespaces for name in names if name in each]
