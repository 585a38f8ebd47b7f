"""An analysis that follows a collection through variables and through functions in Python.

A collection is *confined* if it is only used through its methods, wherever it goes. No direct read
can then reach it; see `direct_reads`.

Invariants:
    1. A use that this module does not know counts as not confined.
"""

import builtins
from functools import cache
from inspect import getattr_static
from itertools import islice
from types import CodeType, FrameType, FunctionType, MethodType, ModuleType
from typing import Any, Final
from weakref import ref

import attrs

from leto.replicated.bytecode import READING_OPERATIONS, UPDATING_OPERATIONS, Callee, bytecode_of
from leto.replicated.escapes import HARMLESS_FUNCTIONS, skip_own_frames
from leto.replicated.heaps import is_library
from leto.replicated.machine import Machine
from leto.replicated.side_effects import resolve_import, unwrap_function, walk_code_objects

_COMPARISONS: Final = ("POP_", "IS_OP", "COMPARE_OP")
_ITERATING: Final = (iter, reversed, enumerate, islice, sorted, list, tuple, set, frozenset, sum)
_READING_FUNCTIONS: Final = HARMLESS_FUNCTIONS | {*map(id, (*_ITERATING, bool, isinstance))}
_INTROSPECTIONS: Final = frozenset(["locals", "vars", "eval", "exec", "f_locals"])
_NEXT: Final = Callee("next", is_global=True, attributes=())
_ITERATORS: Final = [_NEXT._replace(variable=name) for name in ("iter", "reversed")]
_PREPARATIONS: Final = ("GET_ITER", "LOAD_FAST_AND_CLEAR", "SWAP", "LOAD_COMMON_CONSTANT")
_CACHING_WRAPPER: Final = type(cache(len))
_IN_DICT: Final = -1  # in place of a position
_PATH_LENGTH_MAX: Final = 3
_CACHED_RESULTS_MAX: Final = 10_000

type _Path = tuple[int, ...]
"""The collection's position in each tuple, list or dict that the program has put around it.

It is `(1,)` for `self.asks` in `for side in (self.bids, self.asks)`, and empty for `side`.
"""

# Where an inner collection is in the result of a function, and in the elements of a dict's view.
_LOOKUPS: Final[dict[str | None, _Path]] = {
    **dict.fromkeys(("getattr", "get", "setdefault", "pop"), ()),
    "popitem": (1,),
}
_VIEWS: Final[dict[str | None, _Path]] = {"values": (), "items": (1,)}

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


def is_confined(frame: FrameType | None) -> bool:
    """Return whether the collection that a frame is reading is confined, also in its callers."""
    paths: set[_Path] = {()}
    returned_by = None
    while frame is not None:
        returned: set[_Path] = set()
        for path in paths:
            if (result := _result_of(frame, path, returned_by)) is None:
                return False
            returned.update(result)
        if not returned:
            return True
        paths, returned_by = returned, frame.f_code.co_name
        frame = frame.f_back and skip_own_frames(frame.f_back)
    return False


def _result_of(frame: FrameType, path: _Path, returned_by: str | None) -> list[_Path] | None:
    """Return where the frame's result may have the collection, or None if it is not confined."""
    code, owner = frame.f_code, frame.f_locals.get("self")
    key = id(code), frame.f_lasti, ref(type(owner)), path, returned_by
    if (result := _RESULTS.get(key)) is None:
        if len(_RESULTS) > _CACHED_RESULTS_MAX:
            _RESULTS.clear()
        function = _Function(code, frame.f_globals, owner)
        place = _Place(function, code, bytecode_of(code).position_of(frame.f_lasti))
        result = _RESULTS[key] = _analyse(place, path, returned_by), code
    return result[0]


def _analyse(place: _Place, path: _Path, returned_by: str | None) -> list[_Path] | None:
    bytecode, function = bytecode_of(place.code), place.function
    step, callee = bytecode.steps[place.position], bytecode.callees.get(place.position)
    if returned_by is not None:
        name = "__getitem__" if step.name == "[]" else callee.name if callee else step.argument
        start = path if name == returned_by else None
    elif step.name == "FOR_ITER" or (callee == _NEXT and not step.is_jump_target):
        start = _path_in_view(place)
    elif callee is None:
        start = () if step.name in ("LOAD_ATTR", "[]") else None
    else:
        start = _LOOKUPS.get(callee.name)
    if start is None:
        return None  # C code such as `map` may be in between
    try:
        _Search().follow(place, start)
    except _NotConfinedError:
        return None
    return None if function.returned and _is_cached(function) else function.returned


def _path_in_view(place: _Place) -> _Path | None:
    """Return the collection's path in what a loop or `next` gets from a dict's view, or None."""
    bytecode = bytecode_of(place.code)
    for position in reversed(range(place.position)):
        step, callee = bytecode.steps[position], bytecode.callees.get(position)
        if callee is not None and callee.name in _VIEWS:
            method = _resolve(callee, place.function)  # the program's own may return anything
            return _VIEWS[callee.name] if method is None or _is_ready_made(method) else None
        # A comprehension prepares its variables and its result here, and `next` its default.
        is_empty = step.name.startswith("BUILD_") and not step.argument
        keeps_view = is_empty or step.name in _PREPARATIONS or callee in _ITERATORS
        if step.is_jump_target or not keeps_view:
            break
    return None


def _is_ready_made(method: object) -> bool:
    return type(method) is MethodType and is_library(str(method.__module__))


def _is_cached(function: _Function) -> bool:
    """Return whether `functools` keeps a function's result, and hands it out again unnoticed."""
    name = function.code.co_name
    definitions = getattr_static(type(function.owner), name, None), function.variables.get(name)
    return any(type(unwrap_function(each)) is _CACHING_WRAPPER for each in definitions)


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
        elif step.name in ("BUILD_TUPLE", "BUILD_LIST"):
            self.follow(place, (step.argument - 1 - above, *path))
        elif step.name == "BUILD_MAP":
            self.follow(place, (_IN_DICT, *path))
        elif path:
            self._follow_element(place, path, above)
        elif (step.name, above) in UPDATING_OPERATIONS:
            self.follow(place, path)
        elif (step.name, above) not in READING_OPERATIONS:
            raise _NotConfinedError

    def _follow_element(self, place: _Place, path: _Path, above: int) -> None:
        """Follow the collection out of the tuple, list or dict that a step uses."""
        steps = bytecode_of(place.code).steps
        before, step = steps[place.position - 1 : place.position + 1]
        is_number = before.name in ("LOAD_SMALL_INT", "LOAD_CONST") and type(before.argument) is int
        may_be_slice = path[0] != _IN_DICT and (step.is_jump_target or not is_number)
        if (step.name, above) == ("[]", 1) and not may_be_slice:
            self.follow(place, path[1:])
        elif step.name == "GET_ITER" and steps[place.position + 1].name == "FOR_ITER":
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
        is_first = arguments[index] == 0 and not path
        for target in _targets_of(callee, call.function):
            is_only_iterable = (target is min or target is max) and 1 not in arguments
            if not (is_first and (id(target) in _READING_FUNCTIONS or is_only_iterable)):
                self._follow_into(target, arguments[index], call, path)

    def _follow_into(self, target: object, argument: int | str, call: _Place, path: _Path) -> None:
        """Follow the collection into a function that gets it by position or by keyword."""
        owner, is_bound = None, type(target) is MethodType
        if type(target) is MethodType:
            owner, target = target.__self__, target.__func__
        if type(target) is FunctionType:
            new = _Function(target.__code__, target.__globals__, owner)
        elif type(target) is CodeType:  # of an inner function
            new = _Function(target, call.function.variables, call.function.owner)
        else:
            raise _NotConfinedError
        code = new.code
        parameters = code.co_varnames[is_bound : code.co_argcount]
        names = code.co_varnames[
            code.co_posonlyargcount : code.co_argcount + code.co_kwonlyargcount
        ]
        name = (dict(enumerate(parameters)) | dict(zip(names, names, strict=True))).get(argument)
        if name is None:  # `*arguments` or `**keywords`
            raise _NotConfinedError
        function = self._functions.setdefault((id(code), type(new.owner)), new)
        function.calls.append(call)
        for returned in function.returned:
            self.follow(call, returned)
        self._follow_variable(function, name, path)


def _targets_of(callee: Callee, function: _Function) -> list[object]:
    """Return all that a call may run. None stands for something unknown."""
    owner = function.owner
    if callee.variable == "super()":  # any of the definitions, which saves finding the next one
        [name] = callee.attributes
        members = [vars(base)[name] for base in type(owner).__mro__ if name in vars(base)]
        return [_bind(member, owner, type(owner)) for member in members] or [None]
    if callee.variable is not None and not callee.is_global and not callee.attributes:
        return _inner_functions(function.code, callee.variable) or [None]
    return [_resolve(callee, function)]


def _inner_functions(outer: CodeType, variable: str) -> list[object]:
    """Return the code of each function that a variable is assigned, and None for other values."""
    found: list[object] = [None] if variable in outer.co_freevars else []
    for code in walk_code_objects(outer):
        if variable in code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]:
            return [None]
        steps = [step for step in bytecode_of(code).steps if step.name != "SET_FUNCTION_ATTRIBUTE"]
        for constant, maker, store in zip(steps, steps[1:], steps[2:], strict=False):
            if store.name in ("STORE_FAST", "STORE_DEREF") and store.argument == variable:
                is_definition = maker.name == "MAKE_FUNCTION" and not store.is_jump_target
                found.append(constant.argument if is_definition else None)
    return found


def _resolve(callee: Callee, function: _Function) -> object:
    """Return what a name that begins with `self` or with a global stands for, or None."""
    name, is_global, attributes = callee
    value = function.owner if name == "self" else None
    if name is not None and is_global:
        is_builtin = name not in function.variables
        value = resolve_import(vars(builtins) if is_builtin else function.variables, name)
    for attribute in attributes:
        value = _attribute_of(value, attribute)
    return value


def _attribute_of(holder: Any, name: str) -> object:  # noqa: ANN401 - anything
    """Return a module's global, a method or a nested machine, and None for what may vary."""
    cls = type(holder)
    if cls is ModuleType:
        return resolve_import(vars(holder), name)
    if issubclass(cls, type):
        return _bind(getattr_static(holder, name, None), None, holder)
    member = getattr_static(holder, name, None)
    if issubclass(cls, Machine) and issubclass(type(member), Machine):
        return member
    return _bind(getattr_static(cls, name, None), holder, cls)


def _bind(member: Any, instance: object, cls: type) -> object:  # noqa: ANN401 - anything
    is_method = type(member) in (FunctionType, staticmethod, classmethod)
    return member.__get__(instance, cls) if is_method else None
