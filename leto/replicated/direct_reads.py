"""The search for *direct reads*, which get the elements of a collection without its methods.

`dict.get(field, key)` is one, and so is the way in which pydantic's C code reads a list. A draft
copies an element when a command reads it. A direct read gets the machine's own instead, and a
change to that would be lost. So if a command may read directly, the draft copies all elements of
each collection that escapes and is not confined; see `data_flow`. That takes linear time.

The search follows the names in the bytecode of the program's own functions. It does not know the
type of an expression, so any name may be an attribute of any class or module that it has met.

Invariants:
    1. Code that the search cannot examine counts as a direct read: that of an installed library,
       and a function whose name is computed.
"""

import dataclasses
import operator
import sys
from collections.abc import Iterable, Iterator
from gc import get_referents
from importlib.machinery import EXTENSION_SUFFIXES
from itertools import pairwise
from types import CellType, CodeType, FunctionType, ModuleType
from typing import Any, Final

import attrs

from leto.replicated.bytecode import bytecode_of
from leto.replicated.codec import Type, origin_of
from leto.replicated.commands import Command
from leto.replicated.heaps import is_installed, is_library
from leto.replicated.machine import Machine
from leto.replicated.mutable_parts import ATOMIC_TYPES, records_in
from leto.replicated.side_effects import (
    ELEMENTS_MAX,
    lazy_import_name,
    resolve_import,
    walk_code_objects,
)
from leto.replicated.type_hints import walk_type

# ruff: noqa: ANN401 - whatever a program may name

_METHODS: Final = (
    *("get", "setdefault", "values", "items", "copy", "pop", "popitem"),
    *("__getitem__", "__iter__", "__reversed__", "__add__", "__mul__", "__rmul__"),
    *("__or__", "__ror__"),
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
_VALUES_MAX: Final = 30_000  # examining more, as in a large table, would delay the start


def classes_in(annotations: Iterable[Type]) -> list[type]:
    """Return the classes whose instances a value of one of these types may contain."""
    origins = []
    for annotation in annotations:
        origins += [origin_of(part) for part, _ in walk_type(annotation)] + records_in(annotation)
    return list({id(each): each for each in origins if isinstance(each, type)}.values())


def may_read_directly(function: object, machine_class: type, stored_classes: list[type]) -> bool:
    """Return whether a method of a class, or any function that it may call, may read directly.

    `stored_classes` are those of the machine, its fields and the method's arguments.
    """
    own_packages = {str(cls.__module__).partition(".")[0] for cls in machine_class.__mro__}
    for count, value in enumerate(_reachable_from(function, stored_classes)):
        if count > _VALUES_MAX or id(value) in _DIRECT_READERS or _is_foreign(value, own_packages):
            return True
        if _is_own_function(value) and _reads_directly(value):
            return True
    return False


def _reads_directly(function: FunctionType) -> bool:
    variables = map(function.__globals__.get, _names_in(function))
    has_alias = any(each is dict or each is list for each in variables)
    return has_alias or any(map(_has_direct_read, walk_code_objects(function.__code__)))


def _reachable_from(function: object, stored_classes: list[type]) -> Iterator[Any]:
    """Yield each value that a function may use, before looking into it."""
    seen: dict[int, object] = {}  # the values keep their identities valid
    names: dict[str, None] = {}
    holders: dict[int, object] = {id(cls): cls for cls in stored_classes}  # of attributes
    pending: list[Any] = [function, *(cls for cls in stored_classes if issubclass(cls, Machine))]
    while pending:
        for value in pending:  # grows meanwhile
            if id(value) in seen:
                continue
            seen[id(value)] = value
            yield value
            pending += [part for part in _parts_of(value) if type(part) not in ATOMIC_TYPES]
            if value is dataclasses.replace or value is attrs.evolve:  # which call a constructor
                pending += stored_classes
            elif _is_class(value) or type(value) is ModuleType:
                holders[id(value)] = value
            elif _is_own_function(value):
                names |= _names_in(value)
                variables = value.__globals__.copy().values()
                holders |= {id(each): each for each in variables if _is_class(each)}
        namespaces = [each for holder in holders.values() for each in _namespaces_of(holder)]
        attributes = [each[name] for each in namespaces for name in names if name in each]
        pending = [value for value in attributes if id(value) not in seen]


def _parts_of(value: Any) -> list[object]:
    """Return what a function names, a class's special methods, or what another object holds."""
    cls = type(value)
    if cls in _CONTAINERS:
        return get_referents(value) if len(value) <= ELEMENTS_MAX else []
    if cls is FunctionType:  # the closure of a library's decorator has the program's function
        return [value.__closure__, *(_values_used_by(value) if _is_own_function(value) else ())]
    if cls is Command:
        return [value.function]
    if issubclass(cls, ModuleType):
        return []
    if _is_class(value):
        return [
            member
            for namespace in _namespaces_of(value)
            for name, member in namespace.items()
            if type(member) in (FunctionType, staticmethod)
            if name.startswith("__") and not name.startswith("__annotate")
        ]
    has_parts = cls in _WRAPPERS or callable(value) or not is_library(str(cls.__module__))
    return [cls, *get_referents(value)] if has_parts else []


def _values_used_by(function: FunctionType) -> list[object]:
    """Return a function's defaults, and the globals and modules that its names may stand for."""
    variables = function.__globals__
    return [function.__defaults__, function.__kwdefaults__] + [
        resolve_import(variables, name) if name in variables else sys.modules.get(name)
        for name in _names_in(function)
    ]


def _names_in(function: FunctionType) -> dict[str, None]:
    return {name: None for code in walk_code_objects(function.__code__) for name in code.co_names}


def _namespaces_of(holder: Any) -> list[Any]:
    """Return the globals of a module, or the attributes of a class and of its bases."""
    if type(holder) is ModuleType:
        return [vars(holder)]
    return [vars(base) for base in holder.__mro__ if not is_library(str(base.__module__))]


def _is_class(value: object) -> bool:
    return issubclass(type(value), type)  # `isinstance` would run the code of a lazy proxy


def _is_own_function(value: object) -> bool:
    return type(value) is FunctionType and not _is_examined(str(value.__globals__.get("__name__")))


def _is_examined(module_name: str) -> bool:
    return is_library(module_name) or module_name.partition(".")[0] in _EXAMINED_LIBRARIES


def _is_foreign(value: Any, own_packages: set[str]) -> bool:
    """Return whether a module, class or function has code that the search cannot examine."""
    if (name := lazy_import_name(value)) is not None:
        return not _is_examined(name)
    if type(value) is FunctionType:
        namespaces = [value.__globals__]
    elif type(value) is ModuleType:
        namespaces = [vars(value)]
    elif callable(value):  # a class, or a function in C
        definitions = value.__mro__ if _is_class(value) else [value]
        modules = [sys.modules.get(_module_name_of(each)) for each in definitions]
        namespaces = [vars(module) for module in modules if issubclass(type(module), ModuleType)]
    else:
        return False
    names = [
        str(each.get("__name__"))
        for each in namespaces
        if is_installed(each) or str(each.get("__file__")).endswith(tuple(EXTENSION_SUFFIXES))
    ]
    return any(
        name.partition(".")[0] not in own_packages and not _is_examined(name) for name in names
    )


def _module_name_of(value: Any) -> str:
    """Return `__module__`, without running the code of a lazy proxy."""
    get_attribute = getattr if _is_class(value) else object.__getattribute__
    try:
        return str(get_attribute(value, "__module__"))
    except AttributeError:
        return ""


def _has_direct_read(code: CodeType) -> bool:
    """Return whether code names a method as in `dict.get`, or calls what it has computed."""
    if not _COMPUTED_NAMES.isdisjoint(code.co_names):
        return True
    if code.co_filename.startswith("<attrs generated"):  # it keeps `setattr` in a variable
        return False
    steps = bytecode_of(code).steps
    for at, (first, second) in enumerate(pairwise(steps)):
        if second.name == "PUSH_NULL" and first.name in ("LOAD_FAST", "[]", "CALL", "CALL_KW"):
            return True
        if (second.name, second.argument) == ("special method", "__class__"):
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
