"""Temporary replacement of Leto's threshold constants, for randomized test runs (walks).

Many thresholds are not settings, because no operator should change them: what counts as long work,
the size of a chunk, the capacity of a table. A walk replaces them with tiny values, so that tiny
inputs reach the code behind them.

A constant is identified by its name alone, and is replaced in every module of `leto` that defines
or imports it. Values that were derived from it at import time, such as default arguments, do not
change. The compiled build has its constants built in, so there the walk keeps them, and warns.
"""

import sys
import warnings
from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager
from functools import cache
from importlib import import_module
from importlib.machinery import EXTENSION_SUFFIXES
from pkgutil import walk_packages
from types import ModuleType
from typing import TypeAlias

import leto

_Assignment: TypeAlias = tuple[ModuleType, str, int]
_originals: list[_Assignment] = []  # of the constants that are replaced now


class ConstantsAreCompiled(UserWarning):
    """A warning that a walk runs with Leto's usual thresholds, because Leto is compiled."""


@contextmanager
def replaced_constants(values: Mapping[str, int]) -> Generator[None]:
    """Give constants of Leto's modules other values within a `with` block.

    This affects the whole process, so only one thread may run walks.

    Raises:
        KeyError: No module has a constant with one of the names.
    """
    places = [(module, name) for name in values for module in modules_by_constant()[name]]
    if places and is_compiled():
        # Replacing them only in the interpreted modules would make the modules disagree.
        warnings.warn(
            "Leto is compiled, so walks cannot lower its size and time limits. The walks"
            " therefore reach less code, and a seed gives a different walk than in the pure"
            " Python build",
            ConstantsAreCompiled,
            stacklevel=1,
        )
        places = []
    with _assigned([(module, name, values[name]) for module, name in places]) as previous:
        _originals[:] = previous
        try:
            yield
        finally:
            _originals.clear()


@contextmanager
def usual_constants() -> Generator[None]:
    """Restore the original constants within a `with` block, as a reference machine needs."""
    with _assigned(_originals):
        yield


@contextmanager
def _assigned(assignments: Sequence[_Assignment]) -> Generator[list[_Assignment]]:
    """Set attributes of modules within a `with` block. Yield their previous values."""
    previous = [(module, name, getattr(module, name)) for module, name, _ in assignments]
    try:
        for module, name, value in assignments:
            setattr(module, name, value)
        yield previous
    finally:
        for module, name, value in previous:
            setattr(module, name, value)


@cache
def modules_by_constant() -> Mapping[str, list[ModuleType]]:
    """Return the modules that define or import each integer constant, by its name."""
    modules: dict[str, list[ModuleType]] = {}
    for module in _leto_modules():
        for name, value in vars(module).items():
            if name.isupper() and type(value) is int:
                modules.setdefault(name, []).append(module)
    return modules


@cache
def is_compiled() -> bool:
    """Return whether any module of `leto` is a compiled extension module."""
    suffixes = tuple(EXTENSION_SUFFIXES)
    return any((module.__file__ or "").endswith(suffixes) for module in _leto_modules())


@cache
def _leto_modules() -> list[ModuleType]:
    """Import and return all modules of `leto`.

    A module that was imported during a walk would keep that walk's values for ever.
    """
    for module in walk_packages(leto.__path__, "leto."):
        import_module(module.name)
    return [module for name, module in sys.modules.items() if name.startswith("leto.")]
