"""Carries values between a test and its programs, which have modules of their own.

A function, class or enum of the user's is the same object nowhere else: `copy_across` finds the one of
this name in the modules that are loaded now, and copies what refers to it. Installed packages, the
world itself and mocks are shared.
"""

import pickle
import site
import sys
import sysconfig
from collections.abc import Sequence
from contextlib import suppress
from importlib import import_module
from importlib.machinery import EXTENSION_SUFFIXES
from io import BytesIO
from operator import attrgetter
from pathlib import Path
from types import CellType, FunctionType, ModuleType
from typing import Any, Final, TypeVar

import attrs

ValueT = TypeVar("ValueT")

_LETO_PACKAGES: Final = {"leto", "leto_adapters", "leto_sim"}
_PATHS: Final = sysconfig.get_paths()
_LIBRARY_PATHS: Final = tuple(  # an environment's folder may itself lie in the user's project
    {_PATHS[name] for name in ("stdlib", "platstdlib", "purelib", "platlib")}
    | {site.getusersitepackages()}
)
_SITE_DIRECTORIES: Final = {"dist-packages", "site-packages"}
_SHARED_MODULES: Final = ("leto_sim.", "unittest.mock")  # by the module of their class
SCALAR_TYPES: Final = (bool, int, float, str, bytes, type(None))
C_EXTENSION_SUFFIXES: Final = tuple(EXTENSION_SUFFIXES)
_user_module_cache: Final[dict[str, bool]] = {}
_adopted_packages: Final[set[str]] = set()


def is_user_module(name: str) -> bool:
    """Whether this module is part of the user's project, and not an installed package."""
    known = _user_module_cache.get(name)
    if known is None:
        module = sys.modules.get(name)
        if module is None:
            return False
        file = getattr(module, "__file__", None)
        places = [file] if file else [*getattr(module, "__path__", ())]
        package = name.partition(".")[0]
        known = _user_module_cache[name] = (
            package not in _LETO_PACKAGES
            and name != "__main__"
            and bool(places)
            and (package in _adopted_packages or not any(map(_is_installed, places)))
            and not places[0].endswith(C_EXTENSION_SUFFIXES)  # it may refuse to be imported again
        )
    return known


def adopt(package: str) -> None:
    """From now on this installed package counts as the user's own."""
    _adopted_packages.add(package)
    for name in [name for name in _user_module_cache if name.partition(".")[0] == package]:
        del _user_module_cache[name]


def is_stdlib_module(module: ModuleType) -> bool:
    """Whether this module comes with Python."""
    return module.__name__.partition(".")[0] in sys.stdlib_module_names


def _is_installed(place: str) -> bool:
    return place.startswith(_LIBRARY_PATHS) or not _SITE_DIRECTORIES.isdisjoint(Path(place).parts)


@attrs.frozen
class Packed:
    """A value as it was when it was packed; `unpack` makes a new copy each time."""

    data: bytes
    shared: Sequence[object]  # what the copies have in common


@attrs.frozen(eq=False)
class _Shared:
    value: object


def pack(value: object) -> Packed:
    """Raises whatever the value raises that cannot be copied."""
    file, shared = BytesIO(), list[object]()
    _Pickler(file, shared).dump(value)
    return Packed(file.getvalue(), shared)


def unpack(value: Packed) -> Any:  # noqa: ANN401 - whatever was packed
    return _Unpickler(BytesIO(value.data), value.shared).load()


def pack_each(values: Sequence[object]) -> Packed:
    """Values of which each is shared if it has no copy; `unpack_each` makes copies of the others."""
    cells = tuple(map(CellType, values))
    return pack((cells, tuple(map(_cell_content, cells))))


def unpack_each(values: Packed) -> Sequence[Any]:
    cells, contents = unpack(values)
    _fill_cells(cells, contents)
    return [cell.cell_contents for cell in cells]


def copy_across(value: ValueT) -> ValueT:
    """A copy that refers to the modules that are loaded now, or the value if it has no copy."""
    if type(value) in SCALAR_TYPES:
        return value
    try:
        copy: ValueT = unpack(pack(value))
    except Exception:  # noqa: BLE001 - its class may do anything
        return value
    return copy


def rebind_error_class(error: BaseException) -> BaseException:
    """Give the error the class that `except` looks for here; its traceback stays."""
    kind = type(error)
    if is_user_module(kind.__module__):
        with suppress(AttributeError, ImportError, TypeError):
            error.__class__ = _import_name(kind.__module__, kind.__qualname__)
    return error


class _Pickler(pickle.Pickler):
    def __init__(self, file: BytesIO, shared: list[object]) -> None:
        super().__init__(file, pickle.HIGHEST_PROTOCOL)
        self._shared = shared

    def persistent_id(self, value: object) -> int | None:
        if type(value) is not _Shared:
            return None
        self._shared.append(value.value)
        return len(self._shared) - 1

    def reducer_override(self, value: Any) -> Any:  # noqa: ANN401 - as pickle has it
        match value:
            case FunctionType() if value.__module__ == __name__:
                return NotImplemented
            case FunctionType() | type() if not is_user_module(value.__module__):
                return _identity, (_Shared(value),)
            case FunctionType() if "<" in value.__qualname__:  # within another, or a lambda
                cells = value.__closure__ or ()
                state = tuple(map(_cell_content, cells)), value.__defaults__, value.__kwdefaults__
                return (
                    _rebuild_function,
                    (_Shared(value), cells),
                    state,
                    None,
                    None,
                    _set_function_state,
                )
            case FunctionType() | type():
                if "<" in value.__qualname__:
                    return _identity, (_Shared(value),)
                return _import_name, (value.__module__, value.__qualname__)
            case ModuleType():
                name = value.__name__
                return (
                    (import_module, (name,))
                    if is_user_module(name)
                    else (_identity, (_Shared(value),))
                )
            case CellType():
                return _rebuild_cell, (_Shared(value),)
        if type(value).__module__.startswith(_SHARED_MODULES):
            return _identity, (_Shared(value),)
        return NotImplemented


class _Unpickler(pickle.Unpickler):
    def __init__(self, file: BytesIO, shared: Sequence[object]) -> None:
        super().__init__(file)
        self._shared = shared

    def persistent_load(self, number: int) -> object:
        return self._shared[number]


def _identity(value: object) -> object:
    return value


def _import_name(module: str, name: str) -> Any:  # noqa: ANN401 - a function or class
    return attrgetter(name)(import_module(module))


# --- functions within functions, and the variables that these have in common ----------------


unpacked_cells: Final[list[tuple[CellType, CellType]]] = []
"""Each cell of a closure that was unpacked: the original and its copy."""
_cells_being_packed: Final[set[int]] = set()  # cells whose content is being packed, by id


def _rebuild_cell(original: CellType) -> CellType:
    cell = CellType()
    unpacked_cells.append((original, cell))
    return cell


def _rebuild_function(original: FunctionType, cells: tuple[CellType, ...]) -> FunctionType:
    names = vars(import_module(original.__module__))
    copy = FunctionType(original.__code__, names, original.__name__, None, cells)
    copy.__qualname__, copy.__doc__ = original.__qualname__, original.__doc__
    return copy


def _set_function_state(function: FunctionType, state: tuple[Any, ...]) -> None:
    contents, function.__defaults__, function.__kwdefaults__ = state
    _fill_cells(function.__closure__ or (), contents)


def _fill_cells(cells: Sequence[CellType], contents: Sequence[Sequence[object]]) -> None:
    for cell, content in zip(cells, contents, strict=True):
        if content:
            (cell.cell_contents,) = content


def _cell_content(cell: CellType) -> tuple[object, ...]:
    """What the cell holds, or what stands for a thing that has no copy; nothing if it is empty."""
    try:
        content = cell.cell_contents
    except ValueError:
        return ()
    if type(content) in SCALAR_TYPES or id(cell) in _cells_being_packed:
        return (content,)
    _cells_being_packed.add(id(cell))
    try:
        pack(content)
    except Exception:  # noqa: BLE001 - its class may do anything
        return (_Shared(content),)
    finally:
        _cells_being_packed.remove(id(cell))
    return (content,)
