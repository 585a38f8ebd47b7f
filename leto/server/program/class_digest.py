"""A digest of a replicated class, by which operators tell its versions apart during a deploy.

It covers the types, the methods, and the functions of the class's module that those name. It leaves
out global variables, which may be settings of one host. Nothing but the display depends on it.
"""

from collections.abc import Iterator
from hashlib import blake2b
from types import CodeType, FunctionType
from typing import Any, Final

from leto.replicated import Machine
from leto.replicated.commands import Command
from leto.replicated.machine import walk_machines

_WRAPPERS: Final = (
    (Command, "function"),
    (property, "fget"),
    (staticmethod, "__func__"),
    (classmethod, "__func__"),
)


def digest_class(machine: Machine, types_id: str) -> str:
    """Return eight hexadecimal digits for a machine, whose schema has this `types_id`."""
    functions = [
        function
        for _, owner in walk_machines(machine)
        for cls in type(owner).__mro__
        if not str(cls.__module__).startswith(("leto.", "leto_adapters."))
        for attribute in vars(cls).values()
        for function in _functions_in(attribute)
    ]
    digest = blake2b(types_id.encode(), digest_size=4)
    for function in functions:  # the list grows
        for code in _nested_code(function.__code__):
            constants = [_describe(each) for each in code.co_consts if type(each) is not CodeType]
            digest.update(code.co_code + ascii((code.co_names, constants)).encode())
            for named in map(function.__globals__.get, code.co_names):
                is_helper = type(named) is FunctionType and named not in functions
                if is_helper and named.__module__ == function.__module__:
                    functions.append(named)  # type: ignore[arg-type]
    return digest.hexdigest()


def _functions_in(attribute: Any) -> Iterator[FunctionType]:  # noqa: ANN401 - any attribute
    """Yield the function of a method, a command, a property or a static method."""
    # Only `type` runs no code of the program's objects, such as lazy proxies.
    for wrapper, name in _WRAPPERS:
        if issubclass(type(attribute), wrapper):
            attribute = getattr(attribute, name)
    if type(attribute) is FunctionType and attribute.__name__ != "__annotate__":
        yield attribute


def _nested_code(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _nested_code(constant)


def _describe(constant: object) -> str:
    """Return a constant as text that does not depend on the order of a set."""
    return repr(sorted(map(repr, constant)) if isinstance(constant, frozenset) else constant)
