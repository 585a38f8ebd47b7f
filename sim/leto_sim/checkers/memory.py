"""What a program holds is bounded: every container that can be reached from it, and how full it is.

A new container is found by itself, and must be empty when its owner is at rest unless a bound is
stated: for `leto.raft` here, for servers in `leto_sim.server_level.bounds`.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Sized
from typing import Final, NamedTuple, Protocol, TypeAlias, cast

import attrs

from leto.raft import Node
from leto.raft.configuration import Configuration
from leto_sim.checkers.observed_node import ObservedNode
from leto_sim.result import PropertyViolated

BOUNDED_MEMORY: Final = "what a node holds is bounded"
DEFAULT_SIZE_MAX: Final = 1_000  # more than few clients, few nodes and small windows give it to do

# Not looked into: the log, which snapshots bound, and a table that never changes.
CORE_SKIPPED_FIELDS: Final = frozenset(
    {"Log._entries", "Log._term_starts", "Log._cumulative_bytes", "Node._handler_of"}
)
CORE_BUSY_BOUNDS: Final = {
    "State.actions": 0,  # nothing is left of an event
    "State.proposals": 10_000,  # bounded by their bytes: very small ones are very many
}
_CONTAINERS: Final = (dict, list, deque, set, bytearray)
_LEAF_TYPES: Final = frozenset({int, str, bytes, bool, float, type(None), tuple, frozenset})


class ContainerSize(NamedTuple):
    path: str  # from the object where the walk began
    field: str  # `Class.attribute`; `[]` behind it for what is in another container
    size: int


Bounds: TypeAlias = Mapping[str, int]  # by place
Excess: TypeAlias = tuple[str, str, int]  # which node holds it, where, and how much


class ObjectWalker:
    """The way through the objects of a package, but for some places; others are leaves."""

    def __init__(self, package: str, closed: frozenset[str]) -> None:
        self._package = package
        self._skipped_fields = closed
        self._fields: dict[type, Sequence[tuple[str, str]]] = {}

    def container_sizes(self, root: object, name: str) -> Iterator[ContainerSize]:
        seen = {id(root)}
        ahead = deque([(root, name, name)])
        while ahead:
            thing, path, place = ahead.popleft()
            if isinstance(thing, _CONTAINERS):
                yield ContainerSize(path, place, len(cast("Sized", thing)))
                inside = [(one, path + "[]", place + "[]") for one in _elements_of(thing)]
            else:
                inside = [
                    (getattr(thing, attribute, None), f"{path}.{attribute}", where)
                    for attribute, where in self._fields_of(thing)
                ]
            for found in inside:
                if self._should_visit(found[0]) and id(found[0]) not in seen:
                    seen.add(id(found[0]))
                    ahead.append(found)

    def _should_visit(self, thing: object) -> bool:
        if type(thing) in _LEAF_TYPES:
            return False
        return bool(thing if isinstance(thing, _CONTAINERS) else self._fields_of(thing))

    def _fields_of(self, thing: object) -> Sequence[tuple[str, str]]:
        kind = type(thing)
        fields = self._fields.get(kind)
        if fields is None:
            # Of a value that never changes its holder is asked how many it has.
            is_value = attrs.has(kind) and attrs.inspect(kind).is_frozen
            names: Iterable[str] = ()
            if kind.__module__.startswith(self._package) and not is_value:
                names = dict.fromkeys(
                    (*_declared_attributes(kind), *getattr(thing, "__dict__", ()))
                )
            places = [(name, f"{kind.__name__}.{name}") for name in names]
            fields = self._fields[kind] = [
                one for one in places if one[1] not in self._skipped_fields
            ]
        return fields


def _elements_of(container: object) -> Iterable[object]:
    if isinstance(container, dict):
        return [*cast("dict[object, object]", container).values()]
    if isinstance(container, list | deque):
        return [*cast("Iterable[object]", container)]
    return ()  # of sets and bytearrays nothing is reached that could hold anything


def _declared_attributes(kind: type) -> list[str]:
    """The slots of a class and its bases; of a compiled one its attributes, which is the same."""
    declared: list[str | Sequence[str]] = [
        vars(base).get("__slots__", vars(base).get("__mypyc_attrs__", ()))
        for base in reversed(kind.__mro__)
    ]
    names = [name for one in declared for name in ([one] if isinstance(one, str) else one)]
    return [name for name in names if name != "__weakref__"]


def find_excess(
    name: str, holdings: Iterable[ContainerSize], bounds: Bounds, otherwise: int = 0
) -> Iterator[Excess]:
    for path, place, size in holdings:
        if size > bounds.get(place, otherwise):
            yield name, path, size


def check_bounds(name: str, holdings: Iterable[ContainerSize], bounds: Bounds) -> None:
    for _, path, size in find_excess(name, holdings, bounds, DEFAULT_SIZE_MAX):
        raise PropertyViolated(BOUNDED_MEMORY, f"{name} holds {size} in {path}", node=name)


class IdleMemoryCheck:
    """Waits until each container has held nothing more, though never all at the same time."""

    def __init__(self, find: Callable[[], Iterator[Excess]]) -> None:
        self._find_excess = find
        self._overfull: dict[tuple[str, str], int] | None = None  # by node and path

    def poll(self) -> None:
        found = {(name, path): size for name, path, size in self._find_excess()}
        before = found if self._overfull is None else self._overfull
        self._overfull = {place: size for place, size in found.items() if place in before}

    @property
    def has_passed(self) -> bool:
        return self._overfull is not None and not self._overfull

    def raise_violation(self) -> None:
        """There was time enough: what holds something still will keep it."""
        for (name, path), size in (self._overfull or {}).items():
            what = f"{name} holds {size} in {path} while nothing is to be done"
            raise PropertyViolated(BOUNDED_MEMORY, what, node=name)


# --- the core of a node ------------------------------------------------------------------------

_CORE_WALKER: Final = ObjectWalker("leto.", CORE_SKIPPED_FIELDS)


class ObservedCore(ObservedNode, Protocol):
    @property
    def node(self) -> Node: ...


def core_idle_bounds(core: ObservedNode) -> Bounds:
    log = core.memory_log.entries
    changes = sum(isinstance(entry.payload, Configuration) for entry in log)
    return {
        "ConfigurationHistory._history": 1 + changes,
        "Leader.progress": len(core.status.configuration.members),
        "Leader.leased_rounds": 1,  # the latest one that a quorum has promised
    }


def core_container_sizes(core: ObservedCore) -> Iterator[ContainerSize]:
    return _CORE_WALKER.container_sizes(core.node, "node")


def check_busy_memory(core: ObservedCore) -> None:
    check_bounds(core.name, core_container_sizes(core), CORE_BUSY_BOUNDS)


def make_idle_check(cores: Callable[[], Sequence[ObservedCore]]) -> IdleMemoryCheck:
    """To be awaited once these are not asked for anything more."""

    def find() -> Iterator[Excess]:
        for core in cores():
            yield from find_excess(core.name, core_container_sizes(core), core_idle_bounds(core))

    return IdleMemoryCheck(find)
