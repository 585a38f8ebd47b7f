"""Finds where loaded code holds a function, and puts another in its place.

Modules hold functions, and so do default arguments, class attributes, closures and objects:
`TTLCache(timer=time.monotonic)`. A method of a type that is written in C is replaced in the type.
"""

import ctypes
import gc
import sys
from collections.abc import Callable, Collection, Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager
from types import BuiltinMethodType, CellType, FunctionType
from typing import Any, Protocol

import attrs


class Replacement(Protocol):
    """What takes a function's place."""

    @property
    def real(self) -> Callable[..., Any]: ...


@attrs.frozen(eq=False)
class _Binding:
    """An attribute of an object, or an item of a dict or list."""

    owner: Any
    key: Any
    real: object
    replacement: object

    def swap(self, value: object, before: object) -> None:
        is_item = isinstance(self.owner, dict | list)
        try:
            now = self.owner[self.key] if is_item else getattr(self.owner, self.key)
        except (AttributeError, LookupError):
            return
        if now is not before:
            return  # it has been given another meaning
        if is_item:
            self.owner[self.key] = value
        else:
            setattr(self.owner, self.key, value)


class _BindingCache:
    """Finding them takes long, and few come without a new module."""

    replacements: Mapping[int, Replacement] = {}
    bindings: Sequence[_Binding] = ()
    modules: tuple[int, object] = (0, None)  # how many were loaded then, and the last one


@contextmanager
def patch_everywhere(
    find: Callable[[], Sequence[Replacement]], but: Mapping[str, object]
) -> Generator[None]:
    """Puts what `find` finds into all loaded code, until the block ends, `but` not into this."""
    modules = len(sys.modules), next(reversed(sys.modules.values()))
    if _BindingCache.modules != modules:
        gc.unfreeze()  # no search finds what a node of Leto in this process has frozen
        _BindingCache.replacements = {id(other.real): other for other in find()}
        _BindingCache.bindings = [
            place for place in _find_bindings(_BindingCache.replacements) if place.owner is not but
        ]
        _BindingCache.modules = modules
    others, places, loaded = _BindingCache.replacements, _BindingCache.bindings, set(sys.modules)
    for place in places:
        place.swap(place.replacement, place.real)
    try:
        yield
    finally:
        for place in places:
            place.swap(place.real, place.replacement)
        reals = {id(other): other.real for other in others.values()}
        for name in sys.modules.keys() - loaded:  # these have found nothing but the others
            names = vars(sys.modules[name])
            names.update(
                {key: reals[id(value)] for key, value in names.items() if id(value) in reals}
            )


def _find_bindings(others: Mapping[int, Replacement]) -> Iterator[_Binding]:
    reals = [other.real for other in others.values()]
    holders = gc.get_referrers(*reals)
    owners = gc.get_referrers(*holders)
    classes = {id(_type_dict(one)): one for one in owners if isinstance(one, type)}
    known = {id(reals), *(id(vars(other)) for other in others.values())}
    for function in owners:
        if isinstance(function, FunctionType) and (defaults := function.__defaults__):
            changed = tuple(others.get(id(value), value) for value in defaults)
            if changed != defaults:
                yield _Binding(function, "__defaults__", defaults, changed)
    for holder in holders:
        if id(holder) in known or isinstance(holder, tuple):
            continue
        if isinstance(holder, CellType):
            items: Any = [("cell_contents", holder.cell_contents)]
        elif isinstance(holder, list):
            items = enumerate(holder)
        else:  # since Python 3.13, an object may have its attributes without a dict
            items = (
                holder if isinstance(holder, dict) else getattr(holder, "__dict__", {})
            ).items()
        for key, value in list(items):
            if other := others.get(id(value)):
                yield _Binding(classes.get(id(holder), holder), key, value, other)


def _type_dict(kind: type) -> dict[str, Any]:
    """The dict behind `vars(kind)`, which shows it to readers only."""
    names: dict[str, Any] = gc.get_referents(vars(kind))[0]
    return names


@contextmanager
def patch_method(kind: type, name: str, method: object) -> Generator[None]:
    """Replaces a method of a type, also of one that is written in C."""
    names = _type_dict(kind)
    real = names[name]
    try:
        _set_method(kind, names, name, method)
        yield
    finally:
        _set_method(kind, names, name, real)


def _set_method(kind: type, names: dict[str, Any], name: str, method: object) -> None:
    names[name] = method
    ctypes.pythonapi.PyType_Modified(ctypes.py_object(kind))  # the interpreter remembers methods


def bound_methods(kind: type, names: Collection[str]) -> Iterator[Callable[..., Any]]:
    """What loaded code holds of a type's methods: `field(default_factory=datetime.now)`."""
    for one in gc.get_referrers(kind):
        if isinstance(one, BuiltinMethodType) and one.__self__ is kind and one.__name__ in names:
            yield one
