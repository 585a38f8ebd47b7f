"""An analysis that follows a collection through variables and through functions in Python.

A draft copies an element when a command reads it through the methods of its collection. A *direct
read* gets the machine's own element instead, and a change to that would be lost. `dict.get(field,
key)` is one, and so is the way in which pydantic's C code reads a list.

A collection is *confined* if it is only used through its methods, wherever it goes. The draft
copies all elements of any other collection that escapes, which takes linear time.

Invariants:
    1. A use that this module does not know counts as not confined.
    2. A result is used again only while each name that it depends on stands for the same function.
"""

from collections.abc import ItemsView, ValuesView
from contextlib import suppress
from functools import cache
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE, CO_GENERATOR, getattr_static
from itertools import batched, chain, dropwhile, filterfalse, islice, takewhile
from types import CodeType, FrameType, FunctionType, MethodType
from typing import Final

import attrs

from leto.replicated.bytecode import (
    CONSTANT_LOADS,
    READING_OPERATIONS,
    UPDATING_OPERATIONS,
    Callee,
    Step,
    bytecode_of,
)
from leto.replicated.callees import Resolver, Scope, is_library_method
from leto.replicated.class_cache import cache_of
from leto.replicated.escapes import HARMLESS_FUNCTIONS, skip_own_frames
from leto.replicated.indexes import expired_keys, lowest_key, next_expiry_ms
from leto.replicated.machine import Machine
from leto.replicated.side_effects import unwrap_function, walk_code_objects

_ITERATING: Final = (iter, reversed, enumerate, islice, sorted, list, tuple, set, frozenset, sum)
_INDEXING: Final = (expired_keys, lowest_key, next_expiry_ms)  # they hand out no element
_READING_FUNCTIONS: Final = HARMLESS_FUNCTIONS | frozenset(
    map(id, (*_ITERATING, *_INDEXING, bool, isinstance, repr, str))
)
# These only iterate over each positional argument that is no function.
_ITERATING_ALL: Final = frozenset(
    map(id, (all, any, batched, chain, dropwhile, filter, filterfalse, map, takewhile, zip))
)
_BOUND_METHODS: Final = ("get", "__getitem__", "__contains__")  # as in `key=self.scores.get`
_RESUMABLE: Final = CO_GENERATOR | CO_COROUTINE | CO_ASYNC_GENERATOR
_INTROSPECTIONS: Final = frozenset(["locals", "vars", "eval", "exec", "f_locals"])
_NEXT: Final = Callee("next", is_global=True, attributes=())
_GETATTR: Final = _NEXT._replace(variable="getattr")
_ITERATORS: Final = [_NEXT._replace(variable=name) for name in ("iter", "reversed")]
_PREPARATIONS: Final = ("GET_ITER", "LOAD_FAST_AND_CLEAR", "SWAP", "LOAD_COMMON_CONSTANT")
_CACHING_WRAPPER: Final = type(cache(len))
_ITERABLE: Final = ".0"  # the hidden parameter of a generator expression
_IN_DICT: Final = -1  # in place of a position
_PATH_LENGTH_MAX: Final = 3
_CACHED_RESULTS_MAX: Final = 10_000

type _Path = tuple[int, ...]
"""The collection's position in each tuple, list or dict that the program has put around it.

It is `(1,)` for `self.asks` in `for side in (self.bids, self.asks)`, and empty for `side`.
"""

# Where an inner collection is in the result of a method, and in the elements of a dict's view.
_LOOKUPS: Final[dict[str | None, _Path]] = {
    **dict.fromkeys(("get", "setdefault", "pop"), ()),
    "popitem": (1,),
}
_VIEWS: Final[dict[str | None, _Path]] = {"values": (), "items": (1,)}

type _Results = dict[tuple[object, ...], _Result]

_RESULTS_OUTSIDE_OF_MACHINES: Final[_Results] = {}


class _NotConfinedError(Exception):
    pass


@attrs.frozen
class _Result:
    """The cached result of the search from one step, with the data that validates it."""

    returned: list[_Path] | None  # None if the collection is not confined
    identified: tuple[object, ...]  # the objects whose identities are in its key
    resolver: Resolver
    view: Callee | None  # the method that the search has taken for a dict's `values` or `items`


@attrs.define(eq=False)
class _Function:
    """A function that gets the collection, with the calls that pass it and the ways back."""

    scope: Scope
    calls: list[_Place] = attrs.Factory(list)
    returned: list[_Path] = attrs.Factory(list)

    @property
    def code(self) -> CodeType:
        return self.scope.code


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
    variables = frame.f_locals
    owner = variables.get("self")
    identified = frame.f_code, type(owner), type(variables.get(_ITERABLE))
    results = _results_for(type(owner))
    key = *map(id, identified), frame.f_lasti, path, returned_by
    if (result := results.get(key)) is None or not result.resolver.is_up_to_date():
        if len(results) > _CACHED_RESULTS_MAX:
            results.clear()
        resolver = Resolver()
        returned, view = _analyse(frame, resolver, path, returned_by)
        result = results[key] = _Result(returned, identified, resolver, view)
    return result.returned if result.view is None or is_library_method(result.view, frame) else None


def _results_for(owner_class: type) -> _Results:
    """Return the cache for the methods of a class. That of a machine is freed with its class."""
    if not issubclass(owner_class, Machine):
        return _RESULTS_OUTSIDE_OF_MACHINES
    results: _Results = cache_of(owner_class, {}).setdefault(_Result, {})
    return results


def _analyse(
    frame: FrameType, resolver: Resolver, path: _Path, returned_by: str | None
) -> tuple[list[_Path] | None, Callee | None]:
    """Search from a frame's current step, and return the `returned` and `view` of its result."""
    code, bytecode, owner = frame.f_code, bytecode_of(frame.f_code), frame.f_locals.get("self")
    # Other objects of one class may differ in their attributes, so the result would not fit all.
    machine = owner if issubclass(type(owner), Machine) else None
    function = _Function(Scope(code, frame.f_globals, machine))
    place = _Place(function, code, bytecode.position_of(frame.f_lasti))
    step, callee = bytecode.steps[place.position], bytecode.callees.get(place.position)
    view = None
    if returned_by is not None:
        name = "__getitem__" if step.name == "[]" else callee.name if callee else step.argument
        start = path if name == returned_by else None
    elif _is_first_loop_of_generator_expression(place):
        start = _path_in(type(frame.f_locals[_ITERABLE]))
    elif step.name == "FOR_ITER" or (callee == _NEXT and not step.is_jump_target):
        view = _view_before(place)
        start = None if view is None else _VIEWS[view.name]
    elif callee is None or callee == _GETATTR:
        start = () if callee or step.name in ("LOAD_ATTR", "[]") else None
    else:
        start = _LOOKUPS.get(callee.name) if callee.attributes else None
    # Without a start, C code such as `map` may be in between.
    if start is not None:
        with suppress(_NotConfinedError):
            _Search(resolver).follow(place, start)
            if not (function.returned and _is_cached(frame, owner)):
                return function.returned, view
    return None, None


def _is_first_loop_of_generator_expression(place: _Place) -> bool:
    names = [step.name for step in bytecode_of(place.code).steps[: place.position + 1]]
    is_first_loop = names[-1] == "FOR_ITER" and names.count("FOR_ITER") == 1
    return is_first_loop and _ITERABLE in place.code.co_varnames


def _path_in(view_class: type) -> _Path | None:
    """Return the collection's path in the elements of a view of Leto's dicts, or else None."""
    if view_class.__module__.startswith("leto.") and issubclass(view_class, ValuesView | ItemsView):
        return _VIEWS["values" if issubclass(view_class, ValuesView) else "items"]
    return None


def _view_before(place: _Place) -> Callee | None:
    """Return the method `values` or `items` whose result a loop or `next` iterates over, if any."""
    bytecode = bytecode_of(place.code)
    for position in reversed(range(place.position)):
        step, callee = bytecode.steps[position], bytecode.callees.get(position)
        if callee is not None and callee.name in _VIEWS:
            return callee
        # A comprehension prepares its variables and its result here, and `next` its default.
        keeps_view = _is_empty_literal(step) or step.name in _PREPARATIONS or callee in _ITERATORS
        if step.is_jump_target or not keeps_view:
            break
    return None


def _is_empty_literal(step: Step) -> bool:
    return step.name.startswith("BUILD_") and not step.argument


def _is_cached(frame: FrameType, owner: object) -> bool:
    """Return whether `functools` keeps a frame's result, and hands it out again unnoticed."""
    name = frame.f_code.co_name
    definitions = getattr_static(type(owner), name, None), frame.f_globals.get(name)
    return any(type(unwrap_function(each)) is _CACHING_WRAPPER for each in definitions)


def _is_harmless_use(place: _Place, path: _Path, above: int) -> bool:
    """Return whether a step drops, compares or formats the collection, or takes a bound method."""
    before, step = bytecode_of(place.code).steps[place.position - 1 : place.position + 1]
    if step.name == "LOAD_ATTR":
        return not path and step.argument in _BOUND_METHODS
    if step.name == "COMPARE_OP":  # any other operand might pass it on in its `__eq__`
        is_literal = _is_empty_literal(before) or before.name in CONSTANT_LOADS
        return above == 1 and is_literal and not step.is_jump_target
    return step.name.startswith(("POP_", "IS_OP", "FORMAT_SIMPLE", "CONVERT_VALUE"))


class _Search:
    """The search from one step. Its methods raise `_NotConfinedError`."""

    def __init__(self, resolver: Resolver) -> None:
        self._resolver = resolver
        self._functions: dict[tuple[int, int], _Function] = {}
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
        if _is_harmless_use(place, path, above):
            return
        if step.name in ("STORE_FAST", "STORE_DEREF"):
            self._follow_variable(function, step.argument, path)
        elif step.name == "RETURN_VALUE" and place.code is function.code:
            if place.code.co_flags & _RESUMABLE:  # the value is not the result of the call
                raise _NotConfinedError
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
        for target in self._resolver.targets_of(callee, call.function.scope):
            if path or not _only_uses_methods(target, arguments[index], arguments):
                self._follow_into(target, arguments[index], call, path)

    def _follow_into(self, target: object, argument: int | str, call: _Place, path: _Path) -> None:
        """Follow the collection into a function that gets it by position or by keyword."""
        owner, is_bound = None, type(target) is MethodType
        if type(target) is MethodType:
            owner, target = target.__self__, target.__func__
        if type(target) is FunctionType:
            new = _Function(Scope(target.__code__, target.__globals__, owner))
        elif type(target) is CodeType:  # of an inner function
            new = _Function(call.function.scope._replace(code=target))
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
        function = self._functions.setdefault((id(code), id(new.scope.owner)), new)
        function.calls.append(call)
        for returned in function.returned:
            self.follow(call, returned)
        self._follow_variable(function, name, path)


def _only_uses_methods(function: object, argument: int | str, arguments: list[int | str]) -> bool:
    """Return whether a function is known to use one of its arguments only through its methods."""
    if id(function) in _ITERATING_ALL:
        return isinstance(argument, int)
    is_only_iterable = (function is min or function is max) and 1 not in arguments
    return argument == 0 and (id(function) in _READING_FUNCTIONS or is_only_iterable)
