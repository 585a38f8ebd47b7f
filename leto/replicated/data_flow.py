"""An analysis that follows a collection through variables and through functions in Python.

A collection is *confined* if it is only used through its methods, wherever it goes. No direct read
can then reach it; see `direct_reads`.

Invariants:
    1. A use that this module does not know counts as not confined.
"""

import builtins
from inspect import getattr_static
from itertools import islice
from types import CodeType, FrameType, FunctionType, MethodType, ModuleType
from typing import Any, Final

import attrs

from leto.replicated.bytecode import READING_OPERATIONS, UPDATING_OPERATIONS, Callee, bytecode_of
from leto.replicated.escapes import HARMLESS_FUNCTIONS, skip_own_frames
from leto.replicated.side_effects import resolve_import, walk_code_objects

_COMPARISONS: Final = ("POP_", "IS_OP", "COMPARE_OP")
_ITERATING: Final = (iter, reversed, enumerate, islice, sorted, list, tuple, set, frozenset, sum)
_READING_FUNCTIONS: Final = HARMLESS_FUNCTIONS | {*map(id, (*_ITERATING, bool, isinstance))}
_LOOKUPS: Final = ("getattr", "get", "setdefault", "pop", "popitem")
_INTROSPECTIONS: Final = frozenset(["locals", "vars", "eval", "exec", "f_locals"])
_PATH_LENGTH_MAX: Final = 3
_CACHED_RESULTS_MAX: Final = 10_000

type _Path = tuple[int, ...]
"""The collection's position in each tuple, list or dict that the program has put around it.

It is `(1,)` for `self.asks` in `for side in (self.bids, self.asks)`, and empty for `side`.
"""

# What a function returns, or None if the collection is not confined; and code for the identity.
_RESULTS: Final[dict[tuple[object, ...], tuple[list[_Path] | None, CodeType]]] = {}


class _NotConfinedError(Exception):
    pass


@attrs.define(eq=False)
class _Function:
    """A function that gets the collection, with the calls that pass it and the ways back."""

    code: CodeType
    variables: dict[str, Any]  # the globals
    owner: object  # its `self`
    calls: list[_Place] = attrs.Factory(list)
    returned: list[_Path] = attrs.Factory(list)


@attrs.frozen
class _Place:
    """A step of a function, or of one of its inner functions."""

    function: _Function
    code: CodeType
    position: int


def is_confined(frame: FrameType | None, path: _Path = (), returned_by: str | None = None) -> bool:
    """Return whether a frame reads a confined collection, or gets one from the named function."""
    if frame is None:
        return False
    code, owner = frame.f_code, frame.f_locals.get("self")
    key = id(code), frame.f_lasti, type(owner), path, returned_by
    if (result := _RESULTS.get(key)) is None:
        if len(_RESULTS) > _CACHED_RESULTS_MAX:
            _RESULTS.clear()
        function = _Function(code, frame.f_globals, owner)
        place = _Place(function, code, bytecode_of(code).position_of(frame.f_lasti))
        result = _RESULTS[key] = _analyse(place, path, returned_by), code
    if not (paths := result[0]):
        return paths is not None
    caller = frame.f_back and skip_own_frames(frame.f_back)
    return all(is_confined(caller, each, code.co_name) for each in paths)


def _analyse(place: _Place, path: _Path, returned_by: str | None) -> list[_Path] | None:
    """Return where the function's result may have the collection, or None if it is not confined."""
    bytecode = bytecode_of(place.code)
    step, callee = bytecode.steps[place.position], bytecode.callees.get(place.position)
    name = step.argument if callee is None else callee.name
    if returned_by is not None:
        is_direct = name == returned_by
    elif callee is None:
        is_direct = step.name in ("LOAD_ATTR", "[]")
    else:
        is_direct, path = name in _LOOKUPS, (1,) if name == "popitem" else ()
    if not is_direct:
        return None  # C code such as `map` is in between
    try:
        _Search().follow(place, path)
    except _NotConfinedError:
        return None
    return place.function.returned


class _Search:
    """The search from one step. Its methods raise `_NotConfinedError`."""

    def __init__(self) -> None:
        self._functions: dict[tuple[int, type], _Function] = {}
        self._seen: set[tuple[_Place, _Path, int]] = set()

    def follow(self, place: _Place, path: _Path, above: int = 0) -> None:
        """Follow the collection from the step that pushes it, below that many other results."""
        if len(path) > _PATH_LENGTH_MAX:
            raise _NotConfinedError
        if (place, path, above) not in self._seen:
            self._seen.add((place, path, above))
            for position, then_above in bytecode_of(place.code).uses_of(place.position, above):
                self._follow_use(attrs.evolve(place, position=position), path, then_above)

    def _follow_use(self, place: _Place, path: _Path, above: int) -> None:
        step, function = bytecode_of(place.code).steps[place.position], place.function
        if step.name.startswith(_COMPARISONS):
            return
        if step.name in ("STORE_FAST", "STORE_DEREF"):
            self._follow_variable(function, step.argument, path)
        elif step.name == "RETURN_VALUE" and place.code is function.code:
            function.returned.append(path)
            for call in function.calls:
                self.follow(call, path)
        elif step.name in ("CALL", "CALL_KW"):
            self._follow_argument(place, path, above)
        elif step.name in ("BUILD_TUPLE", "BUILD_LIST", "BUILD_MAP"):
            self.follow(place, (step.argument - 1 - above, *path))
        elif path:
            self._follow_element(place, path, above)
        elif (step.name, above) in UPDATING_OPERATIONS:
            self.follow(place, path)
        elif (step.name, above) not in READING_OPERATIONS:
            raise _NotConfinedError

    def _follow_element(self, place: _Place, path: _Path, above: int) -> None:
        """Follow the collection out of the tuple, list or dict that a step uses."""
        before, step, after = bytecode_of(place.code).steps[place.position - 1 :][:3]
        is_slice = before.name == "BUILD_SLICE" or type(before.argument) is slice
        if (step.name, above) == ("[]", 1) and not is_slice:
            self.follow(place, path[1:])
        elif (step.name, after.name) == ("GET_ITER", "FOR_ITER"):
            self.follow(attrs.evolve(place, position=place.position + 1), path[1:])
        elif step.name == "UNPACK_SEQUENCE" and 0 <= path[0] < step.argument:
            self.follow(place, path[1:], above=path[0])
        else:
            raise _NotConfinedError

    def _follow_variable(self, function: _Function, name: str, path: _Path) -> None:
        """Follow every read of a variable, whether or not it has the collection at that time."""
        if name in function.code.co_freevars:  # `nonlocal`
            raise _NotConfinedError
        for code in walk_code_objects(function.code):
            if not _INTROSPECTIONS.isdisjoint(code.co_names):
                raise _NotConfinedError
            # `LOAD_FAST` of a cell only gives it to an inner function.
            load = "LOAD_DEREF" if name in code.co_cellvars + code.co_freevars else "LOAD_FAST"
            for position, step in enumerate(bytecode_of(code).steps):
                if (step.name, step.argument) == (load, name):
                    self.follow(_Place(function, code, position), path)

    def _follow_argument(self, call: _Place, path: _Path, above: int) -> None:
        bytecode = bytecode_of(call.code)
        before, step = bytecode.steps[call.position - 1 : call.position + 1]
        keywords = before.argument if step.name == "CALL_KW" else ()
        arguments = [*range(step.argument - len(keywords)), *keywords]
        index = step.argument - 1 - above + bool(keywords)
        callee = bytecode.callees.get(call.position)
        if index == -1 and not path:  # a generator expression iterates over it
            return
        if index < 0 or callee is None:
            raise _NotConfinedError
        target = _resolve(callee, call.function)
        is_only_iterable = (target is min or target is max) and 1 not in arguments
        if (
            path
            or arguments[index] != 0
            or not (id(target) in _READING_FUNCTIONS or is_only_iterable)
        ):
            self._follow_into(target, arguments[index], call, path)

    def _follow_into(self, target: object, argument: int | str, call: _Place, path: _Path) -> None:
        """Follow the collection into a function that gets it by position or by keyword."""
        owner, is_bound = None, isinstance(target, MethodType)
        if isinstance(target, MethodType):
            owner, target = target.__self__, target.__func__
        if not isinstance(target, FunctionType):
            raise _NotConfinedError
        code = target.__code__
        parameters = code.co_varnames[is_bound : code.co_argcount]
        names = code.co_varnames[
            code.co_posonlyargcount : code.co_argcount + code.co_kwonlyargcount
        ]
        name = (dict(enumerate(parameters)) | dict(zip(names, names, strict=True))).get(argument)
        if name is None:  # `*arguments` or `**keywords`
            raise _NotConfinedError
        new = _Function(code, target.__globals__, owner)
        function = self._functions.setdefault((id(code), type(owner)), new)
        function.calls.append(call)
        for returned in function.returned:
            self.follow(call, returned)
        self._follow_variable(function, name, path)


def _resolve(callee: Callee, function: _Function) -> object:
    """Return what a global name or a method of `self` stands for, or None."""
    name, is_global, attributes = callee
    if name == "self" and len(attributes) == 1:
        owner = function.owner
        method = getattr_static(type(owner), attributes[0], None)
        is_method = isinstance(method, (FunctionType, staticmethod, classmethod))
        return method.__get__(owner, type(owner)) if is_method else None
    if name is None or not is_global:
        return None
    is_builtin = name not in function.variables
    value = resolve_import(vars(builtins) if is_builtin else function.variables, name)
    for attribute in attributes:
        value = resolve_import(vars(value), attribute) if type(value) is ModuleType else None
    return value
