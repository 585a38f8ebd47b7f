"""Support for `leto.replicated.Machine` classes in tests that expect a bytes state machine.

This module generates random calls from the type annotations of commands.
"""

from collections.abc import Callable, Mapping
from functools import cache, partial, wraps
from typing import Final, TypeAlias, cast

from hypothesis import strategies as st
from hypothesis.errors import UnsatisfiedAssumption
from hypothesis.strategies import SearchStrategy

from leto.machine import StateMachine
from leto.replicated import CommandTable, Machine, NotPlain
from leto.replicated.type_hints import unwrap
from leto_sim.api.machine_check.log_time import TimedAdapter
from leto_sim.workloads.classes import AnyFactory, Outcomes, cluster_commands, public_commands
from leto_sim.workloads.random_calls import draw_valid_values

Factory: TypeAlias = Callable[[], StateMachine]
ClassFactory: TypeAlias = Callable[[], Machine]

# Small domains make it likely that different calls use the same values.
_SMALL_DOMAINS: Final[Mapping[object, SearchStrategy[object]]] = {
    int: st.integers(-2, 9),
    str: st.sampled_from(("", "a", "b")) | st.text(max_size=3),
}


def as_bytes_factory(factory: AnyFactory, seed: int = 0) -> Factory:
    """Return a factory of `StateMachine`s, which wraps any `Machine` in an adapter.

    `seed` decides how the time of a `Machine` advances.
    """
    outcomes: Outcomes = {}

    @wraps(factory)  # so that a subprocess can import it by name
    def make() -> StateMachine:
        machine = factory()
        return TimedAdapter(machine, seed, outcomes) if isinstance(machine, Machine) else machine

    return make


def as_class_factory(factory: AnyFactory) -> ClassFactory | None:
    """Return the factory if it creates `Machine` objects, else None."""
    return cast("ClassFactory", factory) if isinstance(factory(), Machine) else None


def call_strategy(factory: ClassFactory, *, since: int | None = None) -> SearchStrategy[bytes]:
    """Return a strategy for encoded calls of the public commands that exist in version `since`.

    If `since` is None, include the commands of all versions of the state machine.
    """
    table = cluster_commands(factory())
    command_names = public_commands(table, since)
    if not command_names:
        raise ValueError(f"{type(factory()).__name__} has no @command to test")
    return st.one_of(
        [_command_call_strategy(table, command_name) for command_name in command_names]
    )


def _command_call_strategy(table: CommandTable, name: str) -> SearchStrategy[bytes]:
    """Return a strategy for encoded calls of one command, with arguments of its declared types."""
    arguments = {
        parameter: _value_strategy(annotation, f"{name}({parameter})")
        for parameter, annotation in table.parameters(name).items()
    }

    signature = table.signature(name)
    optional = {parameter: arguments.pop(parameter) for parameter in signature.defaults}

    def encode_call(values: dict[str, object]) -> bytes | None:
        try:
            return table.build_call(
                name, tuple(signature.take_positional_only(values)), values
            ).body
        except NotPlain:  # such as NaN inside a tuple
            return None

    calls = st.fixed_dictionaries(arguments, optional=optional).map(encode_call)
    return cast("SearchStrategy[bytes]", calls.filter(lambda call: call is not None))


def _value_strategy(annotation: object, place: str) -> SearchStrategy[object]:
    """Return a strategy for values of a type. Integers and strings come from small domains.

    Hypothesis cannot generate every type, such as `Any`, and does not know what a validator
    accepts. Where it fails, the value is one of those that the simulator's own workload draws.
    """
    annotation = unwrap(annotation)
    if annotation in _SMALL_DOMAINS:
        return _SMALL_DOMAINS[annotation]
    fallback_values = cache(partial(draw_valid_values, annotation, place))

    @st.composite
    def values(draw: st.DrawFn) -> object:
        try:
            return draw(st.from_type(cast("type[object]", annotation)))
        except UnsatisfiedAssumption:
            raise
        except Exception:  # noqa: BLE001, S110 - a validator may raise anything
            pass
        return draw(st.sampled_from(fallback_values()))

    return values()
