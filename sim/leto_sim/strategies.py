"""Hypothesis strategies for node-level scenarios and their parts.

Hypothesis draws only the scenario, never individual events, because a draw is slower than a
simulated event. What happens to a message depends only on the seed and the message, so removing a
fault leaves the rest of the run unchanged.
"""

from collections.abc import Mapping, Sequence
from enum import Enum
from typing import Final, get_args, get_origin, get_type_hints

import attrs

from leto_sim.dependencies import missing_dependency_error

try:
    from hypothesis import strategies as st
    from hypothesis.strategies import SearchStrategy
except ModuleNotFoundError as error:
    raise missing_dependency_error(error) from error

from leto.raft import Config
from leto.raft.config import MIB
from leto.raft.messages import Message
from leto.raft.types import Micros
from leto_sim.faults import LEADER, Fault, PlannedFault
from leto_sim.systems.cores.disk import DiskSpeed
from leto_sim.systems.cores.network import NetworkConditions
from leto_sim.systems.cores.scenario import Scenario
from leto_sim.workloads.profile import ClientProfile
from leto_sim.world.time import MS

DURATION_US: Final = 3_000 * MS
"""The default length of the period in which a plan's faults begin."""

EVENTS_MAX: Final = 2_000
"""The default for the largest number of events in a scenario."""

FAULTS_MAX: Final = 40
"""The default for the largest number of faults in a plan."""

LONGEST_US: Final = 1_000 * MS
"""The longest duration of a fault."""

FAULT_KINDS: Final[Sequence[type]] = get_args(Fault)
"""The classes of all built-in faults."""

_NODES: Final = 5


def faults(kinds: Sequence[type] = FAULT_KINDS) -> SearchStrategy[Fault]:
    """Return a strategy for single faults.

    Args:
        kinds: The classes of `leto_sim.faults` to choose from; by default all of node level.
    """
    return st.one_of([_fault_strategy(kind) for kind in kinds])


def plans(
    *,
    kinds: Sequence[type] = FAULT_KINDS,
    duration_us: Micros = DURATION_US,
    faults_max: int = FAULTS_MAX,
) -> SearchStrategy[tuple[PlannedFault, ...]]:
    """Return a strategy for fault plans: tuples of faults with their injection times.

    Args:
        kinds: The fault classes to choose from.
        duration_us: The latest injection time.
        faults_max: The most faults in a plan.
    """
    planned = st.builds(PlannedFault, _time_strategy(duration_us), faults(kinds))
    return st.lists(planned, max_size=faults_max).map(tuple)


def configs() -> SearchStrategy[Config]:
    """Return a strategy for Raft settings, with extremes that make rare situations frequent."""
    return st.builds(
        Config,
        election_timeout_min_us=st.just(100 * MS),
        election_timeout_max_us=st.sampled_from((200 * MS, 130 * MS)),
        heartbeat_interval_us=st.sampled_from((50 * MS, 20 * MS)),
        append_bytes_max=st.sampled_from((MIB, 200, 1)),
        appends_in_flight_max=st.sampled_from((64, 1)),
        snapshot_chunk_bytes=st.sampled_from((256 * 1024, 7)),
        snapshot_after_entries=st.sampled_from((100_000, 20, 3)),
        trailing_entries=st.sampled_from((10_000, 5, 0)),
    )


def scenarios(
    *,
    kinds: Sequence[type] = FAULT_KINDS,
    nodes: Sequence[int] = (3, 5, 4, 2, 1),
    events_max: int = EVENTS_MAX,
    duration_us: Micros = DURATION_US,
    faults_max: int = FAULTS_MAX,
) -> SearchStrategy[Scenario]:
    """Return a strategy for scenarios. It shrinks towards no faults and ordinary settings.

    Args:
        kinds: The fault classes to choose from.
        nodes: The cluster sizes to choose from; shrinks towards the first.
        events_max: The number of events after which the fault phase ends.
        duration_us: The virtual time after which the fault phase ends.
        faults_max: The most faults in a plan.
    """
    return st.builds(
        Scenario,
        seed=st.integers(0, 2**32 - 1),
        nodes=st.sampled_from(nodes),
        events_max=st.just(events_max),
        duration_us=st.just(duration_us),
        config=configs(),
        weather=st.builds(NetworkConditions, loss=st.sampled_from((0.0, 0.1))),
        disk=st.builds(DiskSpeed, sync_tail_us=st.sampled_from((700, 20 * MS))),
        clock_drift=st.sampled_from((0.0, 0.8)),
        breaks_clock_bound=st.just(value=True),  # a plan may drift clocks beyond what leases allow
        tells_deaths=st.booleans(),
        habits=st.builds(ClientProfile, keys=st.sampled_from((1, 20)), burst_max=st.integers(1, 4)),
        plan=plans(kinds=kinds, duration_us=duration_us, faults_max=faults_max),
    )


def _time_strategy(longest_us: Micros) -> SearchStrategy[Micros]:
    return st.integers(0, longest_us // MS).map(lambda milliseconds: milliseconds * MS)


_STRATEGY_BY_FIELD: Final[Mapping[str, SearchStrategy[object]]] = {
    "message": st.sampled_from([message.__name__ for message in get_args(Message)]),
    "victim": st.integers(LEADER, _NODES - 1),
    "left": st.integers(0, (1 << _NODES) - 1),
    "right": st.integers(0, (1 << _NODES) - 1),
    "rate": st.sampled_from((1_000_000, 950_000, 1_050_000)),  # millionths of true time
}


def _fault_strategy(fault_class: type) -> SearchStrategy[Fault]:
    """Return a strategy for one fault class, derived from its fields' names and types."""
    types = get_type_hints(fault_class)
    fields = [field.name for field in attrs.fields(fault_class)]
    return st.builds(fault_class, **{name: _field_strategy(name, types[name]) for name in fields})


def _field_strategy(name: str, field_type: object) -> SearchStrategy[object]:
    """Return a strategy for a fault's field, chosen by its name or else by its type."""
    if name in _STRATEGY_BY_FIELD:
        return _STRATEGY_BY_FIELD[name]
    if name.endswith("_us"):
        return _time_strategy(LONGEST_US)
    if field_type is bool:
        return st.booleans()
    if field_type is float:
        return st.floats(0, 0.5)
    if field_type is int:
        return st.integers(1, 4)
    if isinstance(field_type, type) and issubclass(field_type, Enum):
        return st.sampled_from(field_type)
    if get_origin(field_type) is tuple:
        first_type, *other_types = get_args(field_type)
        if other_types == [...]:
            return st.lists(_field_strategy(name, first_type), max_size=_NODES).map(tuple)
        return st.tuples(
            *(_field_strategy(name, item_type) for item_type in (first_type, *other_types))
        )
    raise NotImplementedError(f"no strategy for {name}: {field_type}")
