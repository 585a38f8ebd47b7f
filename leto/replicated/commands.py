"""What a machine can be told to do: methods marked with `@command`.

Responsible for what a command is to its callers and to the type checkers. Outside, it is awaited: the
call is replicated, and done by every node. What does it is the method as it was written.
"""

import inspect
import typing
from collections.abc import Callable, Coroutine, Mapping
from functools import cached_property
from inspect import Parameter
from typing import (
    TYPE_CHECKING,
    Any,
    Concatenate,
    Generic,
    ParamSpec,
    Protocol,
    Self,
    TypeVar,
    cast,
    overload,
)

import attrs

from leto.replicated.machine import Machine, submit_command

if TYPE_CHECKING:
    from leto.replicated.codec import Type

P = ParamSpec("P")
R = TypeVar("R")
S = TypeVar("S")
_POSITIONAL_KINDS = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)


class Caller(Protocol):
    """What has commands replicated."""

    def submit(
        self,
        name: str,
        arguments: tuple[object, ...] | None,
        named: Mapping[str, object],
        call: str | None = None,
    ) -> object:
        """Have the command of that name replicated; what is awaited for its result.

        Without arguments: ask what became of the call of that name.
        """
        ...


class Command(Generic[S, P, R]):
    """A method that every node performs.

    Attributes:
        since: the first version of the program that has it.
    """

    def __init__(self, function: Callable[Concatenate[S, P], R], since: int = 1) -> None:
        if inspect.iscoroutinefunction(function) or inspect.isgeneratorfunction(function):
            raise TypeError(
                f"{function.__qualname__} cannot wait: every node does a command at once"
            )
        if type(since) is not int or since < 1:
            raise TypeError(f"since={since!r} is not a version of the program: they count from 1")
        self.function = function
        self.since = since
        self.name = function.__name__
        self.__doc__ = function.__doc__

    def __set_name__(self, owner: type[object], name: str) -> None:
        self.name = name

    @overload
    def __get__(self, machine: None, owner: type[object]) -> Self: ...
    @overload
    def __get__(self, machine: S, owner: type[object]) -> "BoundCommand[P, R]": ...
    def __get__(self, machine: S | None, owner: type[object]) -> "Self | BoundCommand[P, R]":
        if machine is None:
            return self
        return BoundCommand(cast("Machine", machine), self.name)

    @cached_property
    def signature(self) -> "Signature":
        """What it takes and returns."""
        return Signature(self.function)


@attrs.define(eq=False, repr=False)
class BoundCommand(Generic[P, R]):
    """A command of a machine that is replicated, as its callers see it."""

    _machine: Machine
    _name: str

    def __call__(self, *arguments: P.args, **named: P.kwargs) -> Coroutine[Any, Any, R]:
        """Have it done, once, and be told its result."""
        return cast(
            "Coroutine[Any, Any, R]", submit_command(self._machine, self._name, arguments, named)
        )

    def once(self, call: str, /, *arguments: P.args, **named: P.kwargs) -> Coroutine[Any, Any, R]:
        """Call the command under a name: another call with that name gets the first result.

        So a program that has died before it was told the result may call again.
        """
        return cast(
            "Coroutine[Any, Any, R]",
            submit_command(self._machine, self._name, arguments, named, call),
        )

    def outcome(self, call: str, /) -> Coroutine[Any, Any, R]:
        """What a call of that name has come to. If it was not done, it never will be."""
        return cast(
            "Coroutine[Any, Any, R]", submit_command(self._machine, self._name, None, {}, call)
        )


class Signature:
    """The types of a command's parameters, by place and by name, and of its result.

    Raises:
        TypeError: it takes any number of arguments.
    """

    def __init__(self, function: Callable[..., object]) -> None:
        hints = typing.get_type_hints(function)
        self.result: Type = hints.get("return", Any)
        self.by_name: dict[str, Type] = {}
        self.positional: list[Type] = []
        self._signature = inspect.signature(function)
        for name, parameter in list(self._signature.parameters.items())[1:]:
            if parameter.kind in (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD):
                raise TypeError(
                    f"{function.__qualname__} takes any number of arguments: let it take a list"
                )
            kind = self.by_name[name] = hints.get(name, Any)
            if parameter.kind in _POSITIONAL_KINDS:
                self.positional.append(kind)

    def check(self, arguments: tuple[object, ...], named: Mapping[str, object]) -> None:
        """Raise the TypeError that a call with these would raise."""
        self._signature.bind(None, *arguments, **named)


@overload
def command(function: Callable[Concatenate[S, P], R], /) -> Command[S, P, R]: ...
@overload
def command(*, since: int) -> Callable[[Callable[Concatenate[S, P], R]], Command[S, P, R]]: ...
def command(
    function: Callable[Concatenate[S, P], R] | None = None, /, *, since: int = 1
) -> Command[S, P, R] | Callable[[Callable[Concatenate[S, P], R]], Command[S, P, R]]:
    """Mark a method of a `Machine` that every node performs.

    Args:
        function: the method. Like all that is replicated it must not read a clock (`self.now_ms`
            is the log's time), throw dice, or do anything but change the machine.
        since: the version of the program that brings it. It is refused until every node runs
            that version.
    """
    if function is None:
        return lambda function: Command(function, since)
    return Command(function)
