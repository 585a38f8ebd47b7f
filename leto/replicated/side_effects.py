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
from leto.replicated.codec import format_type

Container: TypeAlias = Any  # one of these
_CONTAINERS: Final = (list, dict, set, deque, bytearray)
ELEMENTS_MAX: Final = 10_000  # copied and compared in about 0.2 ms
_STORE_OPCODES: Final = ("STORE_GLOBAL", "STORE_ATTR")
_WRAPPER_ATTRIBUTES: Final = (
    "function",
    "fget",
    "func",
    "__func__",
)  # of a command, a property, a class method


@attrs.frozen
class Variable:
    """A name that a command can reach, and that is not a field."""

    location: str
    name: str
    get: Callable[[], object]
    set: Callable[[object], object]


SavedValues: TypeAlias = list[tuple[Variable, object, list[tuple[Container, Container]]]]


@cache
def find_external_variables(
    method: object, owner: type[Any], fields: frozenset[str]
) -> list[Variable]:
    """What a method of that class can reach, all but these fields."""
    return list(_VariableFinder(owner, fields).search(method))


def save_values(reachable: list[Variable]) -> SavedValues:
    """Note what they hold, before a command."""
    return [
        (variable, value, [(one, one.copy()) for one in _containers_in(value, set())])
        for variable in reachable
        for value in (variable.get(),)
    ]


def restore_values(kept: SavedValues) -> list[tuple[Variable, str]]:
    """Have all variables hold what they held before; those that did not, and their types by then."""
    changed: list[tuple[Variable, str]] = []
    for variable, value, containers in kept:
        now = variable.get()
        if now is not value or any(one != before for one, before in containers):
            changed.append((variable, _suggest_annotation(now)))
            variable.set(value)
            for one, before in containers:
                one.clear()
                (one.update if isinstance(one, dict | set) else one.extend)(before)
    return changed


def raise_if_changed(changed: list[tuple[Variable, str]], owner: str) -> None:
    """Say how to write what a command has changed.

    Raises:
        ReadOnly: it has changed something.
    """
    for variable, hint in changed:
        name = variable.name
        raise ReadOnly(
            f"a command changes {variable.location}, which is not a field: that would be lost at a restart."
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


def _suggest_annotation(value: Any) -> str:  # noqa: ANN401 - anything
    """How a field that holds this is annotated."""
    if isinstance(value, dict):
        return f"dict[{_format_element_types(value)}, {_format_element_types(value.values())}]"
    if isinstance(value, list | set | deque):
        return f"{'set' if isinstance(value, set) else 'list'}[{_format_element_types(value)}]"
    return _format_immutable_type(value)


def _format_element_types(values: Collection[object]) -> str:
    return " | ".join(sorted({_format_immutable_type(value) for value in values})) or "str"


def _format_immutable_type(value: object) -> str:
    if isinstance(value, list | tuple | set | deque):
        return f"tuple[{_format_element_types(value)}, ...]"
    return "bytes" if isinstance(value, bytearray) else format_type(type(value))


class _VariableFinder:
    """Follows the names in a command's code."""

    def __init__(self, owner: type[Any], fields: Collection[str]) -> None:
        self._owner = owner
        self._fields = fields
        self._seen: set[object] = set()

    def search(self, function: Any) -> Iterator[Variable]:  # noqa: ANN401 - a function, or what holds one
        """What a function can reach."""
        for attribute in _WRAPPER_ATTRIBUTES:
            function = getattr(function, attribute, function)
        if not isinstance(function, FunctionType) or function in self._seen:
            return
        self._seen.add(function)
        codes = list(_walk_code_objects(function.__code__))
        names = {name: None for code in codes for name in code.co_names}
        stored = {
            step.argval
            for code in codes
            for step in dis.get_instructions(code)
            if step.opname in _STORE_OPCODES
        }
        yield from self._search_defaults_and_closure(function)
        variables = function.__globals__
        for name in names:
            value = variables.get(name)
            if isinstance(value, FunctionType) and value.__module__ == function.__module__:
                yield from self.search(value)
            elif isinstance(value, ModuleType | type) and value not in self._owner.__mro__:
                for one in names:
                    yield from self._search_attribute(value, one, is_stored=one in stored)
            elif name in variables:
                place = f"{name} of the module {function.__module__}"
                get, put = partial(variables.get, name), partial(variables.__setitem__, name)
                yield from self._yield_if_mutable(
                    Variable(place, name, get, put), is_stored=name in stored
                )
        for base in self._owner.__mro__:
            for name in names:
                if name not in self._fields:
                    yield from self._search_attribute(base, name, is_stored=name in stored)
                yield from self.search(base.__dict__.get(name))

    def _search_defaults_and_closure(self, function: FunctionType) -> Iterator[Variable]:
        """The defaults of its parameters, and variables of the function around it."""
        defaults = (*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values())
        names = function.__code__.co_freevars
        around = dict(zip(names, map(_cell_contents, function.__closure__ or ()), strict=True))
        for name, value in [*around.items(), *((function.__name__, value) for value in defaults)]:
            yield from self.search(value)
            place = f"{name}, a variable of the function around {function.__qualname__}"
            if name not in around:
                place = f"the default of a parameter of {function.__qualname__}"
            yield from self._yield_if_mutable(
                Variable(place, name, partial(_identity, value), _ignore), is_stored=False
            )

    def _search_attribute(self, place: Any, name: str, *, is_stored: bool) -> Iterator[Variable]:  # noqa: ANN401 - a module or class
        if name in vars(place) and not name.startswith("__"):
            where, put = f"{place.__name__}.{name}", partial(setattr, place, name)
            variable = Variable(where, name, partial(vars(place).get, name), put)
            yield from self._yield_if_mutable(variable, is_stored=is_stored)

    def _yield_if_mutable(self, variable: Variable, *, is_stored: bool) -> Iterator[Variable]:
        is_reached = is_stored or isinstance(variable.get(), _CONTAINERS)
        if is_reached and variable.location not in self._seen:
            self._seen.add(variable.location)
            yield variable


def _walk_code_objects(code: CodeType) -> Iterator[CodeType]:
    """A function's code, and that of functions and comprehensions in it."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _walk_code_objects(constant)


def _cell_contents(cell: Any) -> object:  # noqa: ANN401 - of a closure
    try:
        return cell.cell_contents
    except ValueError:  # it is not filled yet
        return None


def _identity(value: object) -> object:
    return value


def _ignore(_value: object) -> None:
    """A default cannot be exchanged."""
