"""What one life of a program remembers: variables of its modules, environment, logging.

Each life imports the modules of the user's project again, under the simulated clock, and forgets
them when it ends. `with memory:` puts them in the place of the test's, which come back behind the
block. Two things pass between the test and its programs:

1. What a program adds to a variable of a module, class or closure is added to the test's, too.
   The next life of the program does not find it.
2. Functions, classes, mocks and CONSTANTS that the test has replaced (`monkeypatch`) are replaced
   in its programs.
"""

import sys
from collections.abc import Iterator, Mapping, Sequence
from copy import copy
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from traceback import walk_tb
from types import BuiltinMethodType, FunctionType, ModuleType
from typing import Any, Final, Self

import attrs

from leto_sim.programs.marshalling import (
    SCALAR_TYPES,
    Packed,
    adopt,
    copy_across,
    is_user_module,
    unpack_each,
    unpacked_cells,
)
from leto_sim.programs.settings import Settings
from leto_sim.programs.variables import TRACKED_TYPES, MirroredVariable, Owner

_MOCK_MODULE: Final = "unittest.mock"
_CODE_TYPES: Final = (FunctionType, BuiltinMethodType, type)
_MISSING: Final = object()


class IsolatedModules:
    def __init__(self) -> None:
        self._modules: Mapping[str, ModuleType] = {}
        self._test_modules: Mapping[str, ModuleType] = {}
        self._settings: Settings | None = None
        self._test_settings = Settings()
        self._variables: list[MirroredVariable] = []
        self._watched: dict[int, object] = {}  # collections, by id
        self._finder = _Finder(self)

    def __enter__(self) -> Self:
        self._test_modules = _remove_user_modules()
        _install_modules(self._modules)
        sys.meta_path.insert(0, self._finder)
        self._test_settings = Settings()
        if self._settings is not None:
            self._settings.restore(self._test_settings)
        return self

    def __exit__(self, *_: object) -> None:
        added = [
            (one, change) for one in self._variables if (change := one.take_change()) is not None
        ]
        self._settings = Settings()
        self._test_settings.restore(self._settings)
        sys.meta_path.remove(self._finder)
        self._modules = _remove_user_modules()
        _install_modules(self._test_modules)
        for variable, change in added:
            value = variable.apply_to_test(change)
            if variable.name in (known := _original_variables.get(id(variable.test_owner), {})):
                known[variable.name] = value  # the test has not replaced it

    def load(self, program: Packed) -> Sequence[Any]:
        """What the program is started with; the modules that this names are imported now."""
        unpacked_cells.clear()
        loaded = unpack_each(program)
        for tests, mine in unpacked_cells:
            self._watch(tests, mine, ["cell_contents"])
        unpacked_cells.clear()
        return loaded

    def clear_modules(self) -> None:
        """The program was killed: its tasks are kept, and are not to keep its modules, too."""
        for module in self._modules.values():
            vars(module).clear()

    def adopt(self, package: str) -> bool:
        """Has an installed package imported again, too. Returns False if it is written in C."""
        adopt(package)
        names = [name for name in sys.modules if name.partition(".")[0] == package]
        taken = {name: sys.modules.pop(name) for name in names if is_user_module(name)}
        self._test_modules = {**taken, **self._test_modules}
        _LoadedModules.count = 0
        return bool(taken)

    def test_module(self, name: str) -> ModuleType | None:
        return self._test_modules.get(name)

    def on_imported(self, module: ModuleType) -> None:
        """A module that the test has, too."""
        for tests, mine in _paired_namespaces(self._test_modules[module.__name__], module):
            for name, value in _patched_variables(tests):
                setattr(mine, name, value)
            self._watch(tests, mine, list(vars(mine)))

    def _watch(self, tests: Owner, mine: Owner, names: Sequence[str]) -> None:
        for name in names:
            value = getattr(mine, name, _MISSING)
            if (
                name.startswith("__")
                or type(value) not in TRACKED_TYPES
                or id(value) in self._watched
            ):
                continue
            if type(value) not in SCALAR_TYPES:  # several modules may have imported the same one
                self._watched[id(value)] = value
            self._variables.append(MirroredVariable(tests, mine, name))


class _LoadedModules:
    """The user's own modules that are loaded now, as long as nothing else is imported."""

    modules: Mapping[str, ModuleType] = {}
    count = 0  # of all modules that were loaded then
    last: ModuleType | None = None  # of them


def _install_modules(modules: Mapping[str, ModuleType]) -> None:
    sys.modules.update(modules)
    _LoadedModules.modules, _LoadedModules.count = modules, len(sys.modules)
    _LoadedModules.last = next(reversed(sys.modules.values()))


def _remove_user_modules() -> Mapping[str, ModuleType]:
    """The user's own modules, which are no longer loaded then."""
    own = _LoadedModules.modules
    if (len(sys.modules), next(reversed(sys.modules.values()))) != (
        _LoadedModules.count,
        _LoadedModules.last,
    ):
        own = {name: module for name, module in sys.modules.items() if is_user_module(name)}
    for name in own:
        del sys.modules[name]
    return own


class _Finder(MetaPathFinder):
    """Finds a module of the test's where the test has found it, whatever `sys.path` is now."""

    def __init__(self, memory: IsolatedModules) -> None:
        self._isolated = memory

    def find_spec(
        self,
        fullname: str,
        path: Sequence[str] | None,  # noqa: ARG002 - as importlib has it
        target: ModuleType | None = None,  # noqa: ARG002
    ) -> ModuleSpec | None:
        known = getattr(self._isolated.test_module(fullname), "__spec__", None)
        if known is None or known.loader is None:
            return None
        spec: ModuleSpec = copy(known)
        spec.loader = _Loader(known.loader, self._isolated)
        return spec


@attrs.define(eq=False)
class _Loader(Loader):
    _loader: Any  # importlib's or pytest's
    _isolated: IsolatedModules

    def create_module(self, spec: ModuleSpec) -> ModuleType | None:
        module: ModuleType | None = self._loader.create_module(spec)
        return module

    def exec_module(self, module: ModuleType) -> None:
        assert module.__spec__ is not None, "importlib has set it"
        module.__spec__.loader = module.__loader__ = self._loader
        try:
            self._loader.exec_module(module)
        except Exception as error:
            # A registry for the process, such as prometheus_client's, knows the module's objects.
            package = _package_that_raised(error, module)
            if package is None or not self._isolated.adopt(package):
                raise
            self._loader.exec_module(module)
        self._isolated.on_imported(module)


def _package_that_raised(error: Exception, module: ModuleType) -> str | None:
    """The installed package that the module had called when the error came."""
    frames = [frame.f_globals.get("__name__", "") for frame, _ in walk_tb(error.__traceback__)]
    if module.__name__ not in frames:
        return None
    called = frames[frames.index(module.__name__) :]
    packages = [name.partition(".")[0] for name in called if not is_user_module(name)]
    is_importlib = not packages or packages[0] in sys.stdlib_module_names
    return None if is_importlib else packages[0]


# --- what the test has replaced -------------------------------------------------------------


_original_variables: Final[dict[int, dict[str, object]]] = {}
"""The variables of the user's modules and classes when all tests had been imported, by id."""


def record_original_variables() -> None:
    """All tests have been imported, and none has run."""
    for name, module in list(sys.modules.items()):
        if is_user_module(name):
            for owner, _ in _paired_namespaces(module, module):
                _original_variables[id(owner)] = dict(vars(owner))


def _patched_variables(tests: Owner) -> Iterator[tuple[str, object]]:
    before = _original_variables.get(id(tests))
    for name, value in list(vars(tests).items()):
        if type(value).__module__ == _MOCK_MODULE:
            yield name, value
        elif before is None or before.get(name, _MISSING) is value:
            continue
        elif issubclass(type(value), _CODE_TYPES) or (
            name.isupper() and type(value) in SCALAR_TYPES
        ):
            yield name, copy_across(value)


def _paired_namespaces(tests: ModuleType, mine: ModuleType) -> Iterator[tuple[Owner, Owner]]:
    """The module, its classes and the objects that it has made of these, each behind the test's."""
    yield tests, mine
    for name, value in list(vars(mine).items()):
        # Not isinstance: a lazy object, such as Django's settings, would load itself.
        kind = value if issubclass(type(value), type) else type(value)
        its = vars(tests).get(name)
        if kind.__module__ == mine.__name__ and hasattr(value, "__dict__") and its is not None:
            yield its, value
