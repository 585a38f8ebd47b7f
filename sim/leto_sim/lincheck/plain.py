"""An ordinary class as the model of a service: each operation calls the method of its name."""

import pickle
from collections.abc import Callable, Hashable
from copy import deepcopy
from io import BytesIO

import attrs

from leto_sim.lincheck.model import IMPOSSIBLE, Impossible, Model, Operation
from leto_sim.lincheck.values import describe_value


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
    _ContentPickler(content := BytesIO()).dump(instance)
    return _State(instance, content.getvalue())


class PlainModel(Model[MethodCall, object]):
    """The model whose states are copies of what `create` returns.

    An operation cannot take effect in a state in which its method raises an exception.
    """

    def __init__(self, create: Callable[[], object]) -> None:
        self._initial = _freeze(create())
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
        if (transition := self._transitions[key]) is None:
            return IMPOSSIBLE
        next_state, result = transition
        if operation.returned is None or result == operation.result:
            return next_state
        # Each process has its own copy of a class, and instances of two copies are never equal.
        return (
            next_state if describe_value(result) == describe_value(operation.result) else IMPOSSIBLE
        )

    def effect_key(self, operation: Operation[MethodCall, object]) -> Hashable:
        return operation.command


def _apply(state: _State, call: MethodCall) -> tuple[_State, object] | None:
    instance = deepcopy(state.instance)
    try:
        result = getattr(instance, call.name)(*deepcopy(call.arguments))
    except (AttributeError, NameError, TypeError):  # a mistake in the model
        raise
    except Exception:  # noqa: BLE001 - see `PlainModel`
        return None
    return _freeze(instance), result
