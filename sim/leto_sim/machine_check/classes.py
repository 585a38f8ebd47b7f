"""Classes with fields and commands (`leto.replicated.Machine`), where machines of bytes are tried.

Responsible for calls by chance, made of the types that commands name, and for two versions of a program in one
cluster: as in a rolling upgrade, and back.
"""

from collections.abc import Callable, Iterable, Mapping
from functools import wraps
from itertools import cycle
from typing import Final, TypeAlias, cast

from hypothesis import strategies as st
from hypothesis.strategies import SearchStrategy

from leto.machine import StateMachine
from leto.replicated import BytesAdapter, CommandTable, Machine, NotPlain
from leto.replicated.encoding import from_bytes
from leto.replicated.state import freeze

Factory: TypeAlias = Callable[[], StateMachine]
ClassFactory: TypeAlias = Callable[[], Machine]
AnyFactory: TypeAlias = Factory | ClassFactory

# Few values meet more often than many.
_SMALL_DOMAINS: Final[Mapping[object, SearchStrategy[object]]] = {
    int: st.integers(-2, 9),
    str: st.sampled_from(("", "a", "b")) | st.text(max_size=3),
}


def as_bytes_factory(factory: AnyFactory) -> Factory:
    """A factory of machines of bytes; a class with commands is made into one."""

    @wraps(factory)  # another process finds it by its name
    def make() -> StateMachine:
        machine = factory()
        return BytesAdapter(machine) if isinstance(machine, Machine) else machine

    return make


def as_class_factory(factory: AnyFactory) -> ClassFactory | None:
    """Return the factory if it makes machines with commands, else None."""
    return cast("ClassFactory", factory) if isinstance(factory(), Machine) else None


def call_strategy(factory: ClassFactory, *, since: int | None = None) -> SearchStrategy[bytes]:
    """Calls of all its commands; of those that a version of the program has, if one is given."""
    table = CommandTable(factory())
    names = [name for name in table.names(since) if not name.rpartition(".")[2].startswith("_")]
    if not names:
        raise ValueError(f"{type(factory()).__name__} has no @command that could be tried")
    return st.one_of([_command_call_strategy(table, name) for name in names])


def _command_call_strategy(table: CommandTable, name: str) -> SearchStrategy[bytes]:
    arguments = {key: _value_strategy(kind) for key, kind in table.parameters(name).items()}

    def written(values: Mapping[str, object]) -> bytes | None:
        try:
            return table.build_call(name, (), values).body
        except NotPlain:  # a number that is none, in a tuple
            return None

    calls = st.fixed_dictionaries(arguments).map(written)
    return cast("SearchStrategy[bytes]", calls.filter(lambda call: call is not None))


def _value_strategy(kind: object) -> SearchStrategy[object]:
    return (
        _SMALL_DOMAINS[kind] if kind in _SMALL_DOMAINS else st.from_type(cast("type[object]", kind))
    )


class MixedVersionMachine(BytesAdapter):
    """A machine of one version, whose snapshots can be compared with the other's."""

    def __init__(self, machine: Machine, known: frozenset[str]) -> None:
        super().__init__(machine)
        self._common_fields = known  # the fields that both have

    def snapshot_lines(self) -> Iterable[bytes]:
        """Without fields that the other version lacks, as long as they hold what they began as."""
        return [line for line in super().snapshot_lines() if self._is_compared(from_bytes(line))]

    def _is_compared(self, parts: list[object]) -> bool:
        return parts[0] in self._common_fields or len(parts) == _UNMARKED_LENGTH


_UNMARKED_LENGTH: Final = 2


def alternating_versions(newer: ClassFactory, earlier: ClassFactory) -> Factory:
    """Make machines of both versions in turn."""
    known = frozenset(_field_paths(newer)) & frozenset(_field_paths(earlier))
    factories = cycle((earlier, newer))
    return lambda: MixedVersionMachine(next(factories)(), known)


def _field_paths(factory: ClassFactory) -> Iterable[str]:
    return [path for path, _, _ in freeze(factory())]
