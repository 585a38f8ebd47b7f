"""An estimate of the memory that a source line reads and writes.

The line's bytecode gives expressions such as `self.cache.items`. They are evaluated just before the
line runs, without calling any code of the program, so a property or a call ends an expression.
The estimate only guides a search and its report. No verdict relies on it being right.
"""

import dis
import sys
import threading
import weakref
from collections import defaultdict, deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from enum import Enum
from functools import lru_cache, partial
from types import (
    BuiltinFunctionType,
    CodeType,
    FrameType,
    FunctionType,
    GetSetDescriptorType,
    MemberDescriptorType,
    MethodDescriptorType,
    MethodType,
    ModuleType,
)
from typing import Any, Final, NamedTuple, TypeAlias

import attrs

from leto_sim.hosts.stall_sites import WRITING_METHODS

Location: TypeAlias = tuple[int | str, str]
"""The number of an object, or the name of another scope, and an attribute or variable in it."""

Accesses: TypeAlias = dict[Location, bool]
"""The locations that a line uses, and whether it changes each."""

_CONTENT: Final = ""  # in place of an attribute: the items of a container, or an unknown attribute
_CHANGING_METHODS: Final = WRITING_METHODS | {
    *("cancel", "commit", "execute", "get_nowait", "move_to_end", "rollback", "seek"),
    *("set_exception", "set_result", "shutdown", "start", "truncate"),
}
_CHANGING_FUNCTIONS: Final = {"delattr", "heappop", "heappush", "insort", "next", "setattr"}
_ITEM_STORES: Final = {"DELETE_SUBSCR", "STORE_SLICE", "STORE_SUBSCR"}
_WITHOUT_EFFECT: Final = {"COPY", "EXTENDED_ARG", "NOP", "PUSH_NULL"}
_CONTAINERS: Final = (bytearray, deque, dict, list, set)
_NEVER_CHANGED: Final = (
    *(bytes, float, frozenset, int, range, str, tuple, type(None)),
    *(BuiltinFunctionType, FunctionType, MethodDescriptorType, MethodType),
    *(classmethod, property, staticmethod, threading.local),
)
_UNTRACED_PACKAGES: Final = sys.stdlib_module_names | {"leto_sim"}
# A metaclass cannot intercept these.
_MRO_OF: Final[Callable[[type], Sequence[type]]] = vars(type)["__mro__"].__get__
_VARS_OF: Final[Callable[[type], Mapping[str, Any]]] = vars(type)["__dict__"].__get__


class _Scope(Enum):
    LOCAL = "a variable of the function"
    CLOSURE = "a variable of an enclosing function"
    GLOBAL = "a variable of the module"


@attrs.define
class _Expression:
    """A variable and some attributes, such as `self.cache.items`.

    Attributes:
        column: Where it starts in its line, if that is known.
        is_stored: Whether the line assigns to it.
        is_changed: Whether the line seems to change the content of its value.
    """

    scope: _Scope
    variable: str
    column: int | None
    attributes: list[str] = attrs.Factory(list)
    is_stored: bool = False
    is_changed: bool = False


class _Class(NamedTuple):
    """The known facts about a class.

    Attributes:
        namespaces: The class and its bases, each with its attributes.
        is_opaque: Whether its instances change in code that has no lines, as containers do.
    """

    namespaces: Sequence[tuple[type, Mapping[str, Any]]]
    is_constant: bool
    is_opaque: bool


class AccessFinder:
    """The objects that the lines of one run use, numbered so that no address affects a result."""

    def __init__(self) -> None:
        self._objects: dict[int, tuple[Callable[[], object], int]] = {}  # by ID
        self._object_count = 0
        self._classes: dict[int, _Class] = {}
        self._lines: dict[int, tuple[CodeType, Mapping[int, Sequence[_Expression]]]] = {}

    def find(self, frame: FrameType) -> Accesses:
        """Return the accesses of the line that a frame is about to execute."""
        code, accesses = frame.f_code, Accesses()
        if id(code) not in self._lines:  # comparing code is slow
            self._lines[id(code)] = code, _analyze(code)
        if not (expressions := self._lines[id(code)][1].get(frame.f_lineno)):
            return accesses
        variables = frame.f_locals
        for expression in expressions:
            name, scope = expression.variable, expression.scope
            is_assigned = expression.is_stored and not expression.attributes
            if scope is _Scope.GLOBAL:
                _add(accesses, (self._number(frame.f_globals), name), is_write=is_assigned)
            elif scope is _Scope.CLOSURE:  # a frame does not show its cells
                _add(accesses, (code.co_filename, name), is_write=is_assigned)
            if not is_assigned:
                value = (frame.f_globals if scope is _Scope.GLOBAL else variables).get(name)
                self._follow(accesses, value, expression)
        return accesses

    def close(self) -> None:
        """Release the program's objects."""
        for table in (self._objects, self._classes, self._lines):
            table.clear()

    def _follow(self, accesses: Accesses, value: object, expression: _Expression) -> None:
        for position, name in enumerate(expression.attributes, 1):
            if (cls := self._describe(type(value))).is_constant:
                return
            number = self._number(value)
            if name == "__dict__":
                _add(accesses, (number, _CONTENT), is_write=expression.is_changed)
                return
            owner, value = self._look_up(value, name)
            if type(value) is property:  # its own lines show what it does
                return
            is_stored = expression.is_stored and position == len(expression.attributes)
            _add(accesses, (number, name), is_write=is_stored)
            if is_stored:
                return
            if owner is not None and cls.is_opaque:  # a method
                _add(accesses, (number, _CONTENT), is_write=name in _CHANGING_METHODS)
            elif owner is not None and type(value) is not FunctionType:
                _add(accesses, (self._number(owner), name), is_write=False)
        cls = self._describe(type(value))
        if not cls.is_constant and (cls.is_opaque or expression.is_changed):
            _add(accesses, (self._number(value), _CONTENT), is_write=expression.is_changed)

    def _look_up(self, target: Any, name: str) -> tuple[type | None, object]:  # noqa: ANN401
        """Return the class that has an attribute, if any, and its value; None if it is unknown."""
        if issubclass(type(target), type):
            return _find_in(self._describe(target), name)
        cls = self._describe(type(target))
        owner, value = _find_in(cls, name)
        _, dictionary = _find_in(cls, "__dict__")
        with suppress(Exception):  # a slot may be empty, and a proxy in C may raise anything
            if type(value) is MemberDescriptorType:  # a slot
                return None, value.__get__(target)
            if type(dictionary) in {GetSetDescriptorType, MemberDescriptorType}:
                own = dictionary.__get__(target)  # it may be of a subclass, such as `defaultdict`
                if dict.__contains__(own, name):
                    return None, dict.__getitem__(own, name)
        return owner, value

    def _describe(self, cls: type) -> _Class:
        if (known := self._classes.get(id(cls))) is None:
            package = str(_VARS_OF(cls).get("__module__", "builtins")).partition(".")[0]
            is_namespace = issubclass(cls, ModuleType | type)
            known = self._classes[id(cls)] = _Class(
                [(base, _VARS_OF(base)) for base in _MRO_OF(cls)],
                is_constant=issubclass(cls, _NEVER_CHANGED),
                is_opaque=issubclass(cls, _CONTAINERS)
                or (package in _UNTRACED_PACKAGES and not is_namespace),
            )
        return known

    def _number(self, value: object) -> int:
        if type(value) is ModuleType:
            value = vars(value)
        known = self._objects.get(id(value))
        if known is None or known[0]() is not value:
            reference: Callable[[], object]
            try:  # so that its finalizer runs when it would without the search
                reference = weakref.ref(value)
            except TypeError:
                reference = partial(_identity, value)
            self._object_count += 1
            known = self._objects[id(value)] = reference, self._object_count
        return known[1]


def _identity(value: object) -> object:
    return value


def _add(accesses: Accesses, location: Location, *, is_write: bool) -> None:
    accesses[location] = is_write or accesses.get(location, False)


def _find_in(cls: _Class, name: str) -> tuple[type | None, Any]:
    for owner, namespace in cls.namespaces:
        if name in namespace:
            return owner, namespace[name]
    return None, None


@lru_cache(maxsize=8_192)
def _analyze(code: CodeType) -> Mapping[int, Sequence[_Expression]]:
    """Return the expressions of each line."""
    lines = defaultdict[int, list[_Expression]](list)
    current: _Expression | None = None  # the one whose value is on top of the stack
    for instruction in dis.get_instructions(code):
        operation, name, at = instruction.opname, instruction.argval, instruction.positions
        if at is None or not at.lineno or operation in _WITHOUT_EFFECT:
            continue
        line, previous, current = lines[at.lineno], current, None
        is_stored, is_attribute = _is_store(operation), operation.endswith(("_ATTR", "_METHOD"))
        if variables := _find_variables(code, instruction, at.col_offset):
            variables[0].is_changed = bool(line) and _changes_its_argument(line[-1])
            line += variables
            current = None if line[-1].is_stored else line[-1]
        elif is_attribute and previous is not None:
            previous.attributes.append(name)
            previous.is_stored, current = is_stored, None if is_stored else previous
        elif operation == "STORE_ATTR":  # as in `self.count += 1`
            for expression in line:
                expression.is_stored |= expression.attributes[-1:] == [name]
        elif operation in _ITEM_STORES or (is_attribute and name in _CHANGING_METHODS):
            for expression in line:  # as in `self.rows[key] = row` or `self.rows[key].append(row)`
                expression.is_changed |= expression.column in {None, at.col_offset}
    return dict(lines)


def _find_variables(
    code: CodeType, instruction: dis.Instruction, column: int | None
) -> list[_Expression]:
    """Return the variables that an instruction loads, or stores where other threads see them."""
    operation, name = instruction.opname, instruction.argval
    if operation.endswith("_GLOBAL"):
        return [_Expression(_Scope.GLOBAL, name, column, is_stored=_is_store(operation))]
    if operation.endswith("_DEREF"):
        scope = _Scope.CLOSURE if name in code.co_freevars else _Scope.LOCAL
        return [_Expression(scope, name, column, is_stored=_is_store(operation))]
    if "LOAD_FAST" not in operation:
        return []
    if type(name) is str:
        return [_Expression(_Scope.LOCAL, name, column)]
    # Python has joined two instructions. Only the first has a column.
    first = _Expression(_Scope.LOCAL, name[0], column)
    second = _Expression(_Scope.LOCAL, name[1], None)
    return [second] if _is_store(operation) else [first, second]


def _is_store(operation: str) -> bool:
    return operation.startswith(("DELETE_", "STORE_"))


def _changes_its_argument(function: _Expression) -> bool:
    return [function.variable, *function.attributes][-1] in _CHANGING_FUNCTIONS
