"""Support for `heapq` on the lists of a machine.

The functions of `heapq` are written in C, and change a list without calling its methods, so neither
the undo log nor a snapshot would notice. Copying each list before each command would make a push
cost as much as the heap. Instead, the program's own modules get versions of these functions that
record the O(log n) positions which they may change. For any other list, they call the original.

The standard library and installed packages keep the original functions.
"""

import dis
import heapq
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import repeat
from operator import gt, lt
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any, Final
from weakref import WeakKeyDictionary

from leto.levels import EXACT_EFFECTS_LEVEL
from leto.replicated.contents import SharedList
from leto.replicated.side_effects import unwrap_function, walk_code_objects
from leto.replicated.value_types import ValueType
from leto.replicated.working_copies import RUNNING_COMMAND, is_command_below

# ruff: noqa: ANN401 - a heap holds values of any type

_LIBRARY_PACKAGES: Final = sys.stdlib_module_names | {"leto", "leto_sim", "leto_adapters"}
_OPERATIONS: Final = ("heapify", "heappush", "heappop", "heapreplace", "heappushpop")
_UPDATED_MODULES: Final[dict[str, object]] = {}
_MODULE_COUNTS: Final = WeakKeyDictionary[type, int]()  # at the last update for each class


class _HeapFunction:
    """A function of `heapq` that records its changes. Like a builtin, it never becomes a method."""

    def __init__(self, name: str, operation: str) -> None:
        self.__name__ = name
        self._original = getattr(heapq, name)
        self._tracked: Callable[..., object] = getattr(self, f"_{operation}")
        self._precedes: Callable[[Any, Any], object] = gt if name.endswith("_max") else lt

    def __call__(self, heap: Any, /, *items: object) -> object:
        if isinstance(heap, SharedList):
            heap.undo_log.prepare_change(heap)
            if not is_command_below(EXACT_EFFECTS_LEVEL):
                return self._tracked(heap, *items)
        return self._original(heap, *items)

    def _heapify(self, heap: SharedList[Any]) -> None:
        heap.record_full_copy()
        self._original(heap)

    def _heappush(self, heap: SharedList[Any], item: object) -> None:
        element = _to_element(heap, item)
        leaf = len(heap) + 1
        _record(heap, [(leaf >> height) - 1 for height in range(1, leaf.bit_length())])
        self._original(heap, element)

    def _heappop(self, heap: SharedList[Any]) -> object:
        if heap:
            self._prepare_removal(heap, len(heap) - 1)
        return _note_removed(self._original(heap))

    def _heapreplace(self, heap: SharedList[Any], item: object) -> object:
        element = _to_element(heap, item)
        if heap:
            self._prepare_removal(heap, len(heap))
        return _note_removed(self._original(heap, element))

    def _heappushpop(self, heap: SharedList[Any], item: object) -> object:
        return self._heapreplace(heap, item) if heap and self._precedes(heap[0], item) else item

    def _prepare_removal(self, heap: SharedList[Any], new_length: int) -> None:
        """Record the last element, and the path on which `heapq` moves elements to the root."""
        heap[0]  # puts the working copy in place, so that the original is not returned
        get, precedes = list.__getitem__, self._precedes
        path, child = [len(heap) - 1, 0], 1
        while child < new_length:
            if child + 1 < new_length and not precedes(get(heap, child), get(heap, child + 1)):
                child += 1
            path.append(child)
            child = 2 * child + 1
        _record(heap, path)


def _to_element(heap: SharedList[Any], item: object) -> object:
    """Normalize an item. Unlike `append`, a heap without a type has always taken mutable ones."""
    element_type = heap.stored_type.element
    if isinstance(element_type, ValueType) and element_type.codec.kind is Any:
        return element_type.to_stored_untyped(item)
    return heap.to_element(item)


def _record(heap: SharedList[Any], positions: list[int]) -> None:
    elements = list(map(list.__getitem__, repeat(heap), positions))
    heap.undo_log.record(heap, _restore, heap, len(heap), positions, elements)


def _restore(heap: list[object], length: int, positions: list[int], elements: list[object]) -> None:
    list.append(heap, None)  # the place of the last element, if one was popped
    list.__delitem__(heap, slice(length, None))
    for position, element in zip(positions, elements, strict=True):
        list.__setitem__(heap, position, element)


def _note_removed(element: object) -> object:
    if (running := RUNNING_COMMAND.get()) is not None:
        running.mark_removed(element)
    return element


_FUNCTIONS: Final = {
    name: _HeapFunction(name, operation)
    for operation in _OPERATIONS
    for name in (operation, f"{operation}_max", f"_{operation}_max")
    if hasattr(heapq, name)
}
_TRACKING_MODULE: Final = ModuleType("heapq")
vars(_TRACKING_MODULE).update(vars(heapq) | _FUNCTIONS)


def track_heaps(machine_class: type) -> None:
    """Replace `heapq` and its functions in the modules of the program that defines a class."""
    if _MODULE_COUNTS.get(machine_class) == len(sys.modules):
        return  # a simulation creates thousands of machines
    _MODULE_COUNTS[machine_class] = len(sys.modules)
    classes = [cls for cls in machine_class.__mro__ if not _is_library(cls.__module__)]
    namespaces: dict[int, dict[str, Any]] = {}
    for cls in classes:
        _update_class(cls)
        for function in _functions_among(vars(cls).values()):
            namespaces[id(function.__globals__)] = function.__globals__
    packages = {cls.__module__.partition(".")[0] for cls in classes}
    if classes:
        for namespace in (*namespaces.values(), *_new_modules(packages)):
            _update_module(namespace)


def _is_library(module_name: str) -> bool:
    return module_name.partition(".")[0] in _LIBRARY_PACKAGES


def _new_modules(own_packages: set[str]) -> Iterator[dict[str, Any]]:
    """Yield the globals of each module of the program, once in the life of the process."""
    for name, module in sys.modules.copy().items():
        if type(module) is ModuleType and _UPDATED_MODULES.get(name) is not module:
            is_installed = "-packages" in str(vars(module).get("__file__"))
            if name.partition(".")[0] in own_packages or not (is_installed or _is_library(name)):
                _UPDATED_MODULES[name] = module
                yield vars(module)


def _replacement(value: Any) -> Any:
    if type(value) is BuiltinFunctionType and value.__module__ == "_heapq":
        return _FUNCTIONS.get(value.__name__, value)
    return _TRACKING_MODULE if value is heapq else value


def _functions_among(values: Iterable[object]) -> list[FunctionType]:
    """Return the functions in a class, including those inside commands and properties."""
    # Asking any other object for an attribute could run code, as in a lazy proxy.
    descriptors = [value for value in values if hasattr(type(value), "__get__")]
    return [value for value in map(unwrap_function, descriptors) if type(value) is FunctionType]


def _update_module(namespace: dict[str, Any]) -> None:
    for name, value in namespace.copy().items():
        if _replacement(value) is not value:
            namespace[name] = _replacement(value)
        elif type(value) is FunctionType and value.__globals__ is namespace:
            _update_function(value)
        elif type(value) is type and value.__module__ == namespace.get("__name__"):
            _update_class(value)


def _update_class(cls: type) -> None:
    for name, value in vars(cls).copy().items():
        target = value.__func__ if type(value) is staticmethod else value
        if _replacement(target) is not target:
            setattr(cls, name, _replacement(target))
    for function in _functions_among(vars(cls).values()):
        _update_function(function)


def _update_function(function: FunctionType) -> None:
    """Replace what a function has in its defaults and its closure, and what it imports itself."""
    if function.__defaults__:
        function.__defaults__ = tuple(map(_replacement, function.__defaults__))
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # the variable is not assigned yet
            if _replacement(value := cell.cell_contents) is not value:
                cell.cell_contents = _replacement(value)
    for code in walk_code_objects(function.__code__):
        if "heapq" in code.co_names and any(
            step.opname == "IMPORT_NAME" and step.argval == "heapq"
            for step in dis.get_instructions(code)
        ):
            sys.modules["heapq"] = _TRACKING_MODULE
