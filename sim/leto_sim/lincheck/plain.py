"""An ordinary class as the model of a service: each operation calls the method of its name."""

import inspect
import pickle
from collections.abc import Callable, Hashable
from copy import deepcopy
from io import BytesIO
from typing import Final

import attrs

from leto_sim.lincheck.model import IMPOSSIBLE, Impossible, Model, Operation
from leto_sim.lincheck.values import consume, describe, describe_class_variables

_CHECKED_STEPS: Final = 1_000  # after each of the first, the class's variables must be unchanged


@attrs.frozen(cache_hash=True)
class MethodCall:
    """A command whose arguments need not be hashable. They are compared by their `text`."""

    name: str
    arguments: tuple[object, ...] = attrs.field(eq=False)
    text: str


@attrs.frozen(cache_hash=True)
class _State:
    """An object that no longer changes, which is compared by all that it contains."""

    instance: object = attrs.field(eq=False)
    content: bytes


class _ContentPickler(pickle.Pickler):
    """A pickler for comparisons, which also accepts local classes and lambdas."""

    def persistent_id(self, value: object) -> str | None:
        return getattr(value, "__qualname__", None)


def _freeze(instance: object) -> _State:
    try:
        _ContentPickler(content := BytesIO()).dump(instance)
    except TypeError as error:
        raise TypeError(
            f"the model {type(instance).__name__} cannot be copied ({error}); write a class that"
            " holds only data, without locks or files"
        ) from None
    return _State(instance, content.getvalue())


class PlainModel(Model[MethodCall, object]):
    """The model whose states are copies of what `create` returns.

    An operation cannot take effect in a state in which its method raises an exception.
    """

    def __init__(self, create: Callable[[], object]) -> None:
        self._initial = _freeze(create())
        self._class_variables = describe_class_variables(type(self._initial.instance))
        self._transitions: dict[tuple[_State, MethodCall], tuple[_State, object] | None] = {}

    def initial(self) -> Hashable:
        return self._initial

    def step(
        self, state: Hashable, operation: Operation[MethodCall, object]
    ) -> Hashable | Impossible:
        assert isinstance(state, _State), "the search passes this model's own states"
        key = state, operation.command
        if key not in self._transitions:
            self._transitions[key] = _apply(*key)
            if len(self._transitions) <= _CHECKED_STEPS:
                self._check_class_variables()
        if (transition := self._transitions[key]) is None:
            return IMPOSSIBLE
        next_state, result = transition
        is_possible = operation.returned is None or _are_equal(result, operation.result)
        return next_state if is_possible else IMPOSSIBLE

    def effect_key(self, operation: Operation[MethodCall, object]) -> Hashable:
        return operation.command

    def _check_class_variables(self) -> None:
        for name, value in describe_class_variables(type(self._initial.instance)).items():
            if value != self._class_variables.get(name):
                raise TypeError(
                    f"the model changes {name}, which all its instances share; make that an"
                    " attribute of self in __init__"
                )


def _are_equal(expected: object, actual: object) -> bool:
    if expected == actual:
        return True
    # Each process has its own copy of a class, and instances of two copies are never equal.
    one, other = describe(expected), describe(actual)
    if one.key == other.key and one.opaque_types:
        raise TypeError(
            f"results of the type {one.opaque_types[0]} cannot be compared; return plain data"
        )
    return one.key == other.key


def _apply(state: _State, call: MethodCall) -> tuple[_State, object] | None:
    instance = deepcopy(state.instance)
    try:
        result = consume(getattr(instance, call.name)(*deepcopy(call.arguments)))
    except AttributeError, NameError, TypeError:  # a mistake in the model
        raise
    except Exception:  # noqa: BLE001 - see `PlainModel`
        return None
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError(f"the model's method {call.name} must not be async")
    return _freeze(instance), result
