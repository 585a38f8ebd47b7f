"""What a command can reach besides fields: variables of its class and of modules.

Responsible for one rule: what a command changes is replicated. What it changes elsewhere would be lost when its
node restarts, and other nodes would then come to other results.

What a command can reach is found in the names that its code mentions, and the code of the methods and functions
of its module that it calls. A list, dict or set is copied before the command, and compared behind it; one of more
than `ELEMENTS_MAX` elements is not. Other values are compared if the code gives their names new ones.
"""

import dis
from collections import deque
from collections.abc import Callable, Collection, Iterator
from functools import cache, partial
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final, TypeAlias

import attrs

from leto.replicated.changes import ReadOnly
from leto.replicated.codec import named

Container: TypeAlias = Any  # one of these
_CONTAINERS: Final = (list, dict, set, deque, bytearray)
ELEMENTS_MAX: Final = 10_000  # copied and compared in about 0.2 ms
_STORES: Final = ("STORE_GLOBAL", "STORE_ATTR")
_WRAPS: Final = ("function", "fget", "func", "__func__")  # of a command, a property, a class method


@attrs.frozen
class Variable:
    """A name that a command can reach, and that is not a field."""

    place: str
    name: str
    get: Callable[[], object]
    set: Callable[[object], object]


Kept: TypeAlias = list[tuple[Variable, object, list[tuple[Container, Container]]]]


@cache
def outside_of(method: object, owner: type[Any], fields: frozenset[str]) -> list[Variable]:
    """What a method of that class can reach, all but these fields."""
    return list(_Search(owner, fields).of(method))


def keep(reachable: list[Variable]) -> Kept:
    """Note what they hold, before a command."""
    return [
        (variable, value, [(one, one.copy()) for one in _containers_in(value, set())])
        for variable in reachable
        for value in (variable.get(),)
    ]


def take_back(kept: Kept) -> list[tuple[Variable, str]]:
    """Have all variables hold what they held before; those that did not, and their types by then."""
    changed: list[tuple[Variable, str]] = []
    for variable, value, containers in kept:
        now = variable.get()
        if now is not value or any(one != before for one, before in containers):
            changed.append((variable, _annotation(now)))
            variable.set(value)
            for one, before in containers:
                one.clear()
                (one.update if isinstance(one, dict | set) else one.extend)(before)
    return changed


def refuse(changed: list[tuple[Variable, str]], owner: str) -> None:
    """Say how to write what a command has changed.

    Raises:
        ReadOnly: it has changed something.
    """
    for variable, hint in changed:
        name = variable.name
        raise ReadOnly(
            f"a command changes {variable.place}, which is not a field: that would be lost at a restart."
            f" Write `{name}: {hint}` in the class {owner}, and change self.{name}"
        )


def _containers_in(value: Any, seen: set[int]) -> Iterator[Container]:  # noqa: ANN401 - anything
    """The value, if it is a container, and those in it."""
    if not isinstance(value, _CONTAINERS) or len(value) > ELEMENTS_MAX or id(value) in seen:
        return
    seen.add(id(value))
    yield value
    for one in value.values() if isinstance(value, dict) else value:
        yield from _containers_in(one, seen)


def _annotation(value: Any) -> str:  # noqa: ANN401 - anything
    """How a field that holds this is annotated."""
    if isinstance(value, dict):
        return f"dict[{_kinds(value)}, {_kinds(value.values())}]"
    if isinstance(value, list | set | deque):
        return f"{'set' if isinstance(value, set) else 'list'}[{_kinds(value)}]"
    return _kind(value)


def _kinds(values: Collection[object]) -> str:
    return " | ".join(sorted({_kind(value) for value in values})) or "str"


def _kind(value: object) -> str:
    if isinstance(value, list | tuple | set | deque):
        return f"tuple[{_kinds(value)}, ...]"
    return "bytes" if isinstance(value, bytearray) else named(type(value))


class _Search:
    """Follows the names in a command's code."""

    def __init__(self, owner: type[Any], fields: Collection[str]) -> None:
        self._owner = owner
        self._fields = fields
        self._seen: set[object] = set()

    def of(self, function: Any) -> Iterator[Variable]:  # noqa: ANN401 - a function, or what holds one
        """What a function can reach."""
        for attribute in _WRAPS:
            function = getattr(function, attribute, function)
        if not isinstance(function, FunctionType) or function in self._seen:
            return
        self._seen.add(function)
        codes = list(_codes(function.__code__))
        names = {name: None for code in codes for name in code.co_names}
        stored = {
            step.argval
            for code in codes
            for step in dis.get_instructions(code)
            if step.opname in _STORES
        }
        yield from self._in_itself(function)
        variables = function.__globals__
        for name in names:
            value = variables.get(name)
            if isinstance(value, FunctionType) and value.__module__ == function.__module__:
                yield from self.of(value)
            elif isinstance(value, ModuleType | type) and value not in self._owner.__mro__:
                for one in names:
                    yield from self._found(value, one, is_stored=one in stored)
            elif name in variables:
                place = f"{name} of the module {function.__module__}"
                get, put = partial(variables.get, name), partial(variables.__setitem__, name)
                yield from self._one(Variable(place, name, get, put), is_stored=name in stored)
        for base in self._owner.__mro__:
            for name in names:
                if name not in self._fields:
                    yield from self._found(base, name, is_stored=name in stored)
                yield from self.of(base.__dict__.get(name))

    def _in_itself(self, function: FunctionType) -> Iterator[Variable]:
        """The defaults of its parameters, and variables of the function around it."""
        defaults = (*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values())
        names = function.__code__.co_freevars
        around = dict(zip(names, map(_content, function.__closure__ or ()), strict=True))
        for name, value in [*around.items(), *((function.__name__, value) for value in defaults)]:
            yield from self.of(value)
            place = f"{name}, a variable of the function around {function.__qualname__}"
            if name not in around:
                place = f"the default of a parameter of {function.__qualname__}"
            yield from self._one(
                Variable(place, name, partial(_itself, value), _ignore), is_stored=False
            )

    def _found(self, place: Any, name: str, *, is_stored: bool) -> Iterator[Variable]:  # noqa: ANN401 - a module or class
        if name in vars(place) and not name.startswith("__"):
            where, put = f"{place.__name__}.{name}", partial(setattr, place, name)
            variable = Variable(where, name, partial(vars(place).get, name), put)
            yield from self._one(variable, is_stored=is_stored)

    def _one(self, variable: Variable, *, is_stored: bool) -> Iterator[Variable]:
        is_reached = is_stored or isinstance(variable.get(), _CONTAINERS)
        if is_reached and variable.place not in self._seen:
            self._seen.add(variable.place)
            yield variable


def _codes(code: CodeType) -> Iterator[CodeType]:
    """A function's code, and that of functions and comprehensions in it."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _codes(constant)


def _content(cell: Any) -> object:  # noqa: ANN401 - of a closure
    try:
        return cell.cell_contents
    except ValueError:  # it is not filled yet
        return None


def _itself(value: object) -> object:
    return value


def _ignore(_value: object) -> None:
    """A default cannot be exchanged."""
