"""The base class of scenarios, and helpers that draw random settings.

Each level has its own scenario class (see `scenario` in each package of `systems`). Both use
swarm testing: each seed sets some settings to extremes, and enables only some features.
"""

from collections.abc import Callable, Hashable, Mapping, Sequence
from random import Random
from typing import Any, TypeAlias, cast

import attrs

from leto.raft import Config
from leto.raft.config import KIB, MIB
from leto.raft.types import Micros
from leto_sim.world.time import MS

Choices: TypeAlias = Mapping[str, Sequence[object]]
"""The candidate values of each field, by field name."""


@attrs.frozen(kw_only=True)
class AnyScenario:
    """The fields that the scenarios of both levels share."""

    seed: int
    """The seed of every random choice in the run."""
    nodes: int = 3
    """The initial number of nodes."""
    events_max: int = 10_000
    """The number of events after which the fault phase ends. The recovery phase is short."""
    duration_us: Micros = 60_000 * MS
    """The simulated time after which the fault phase ends."""
    config: Config = attrs.field(factory=Config)
    """The Raft settings of every node."""
    plan: tuple[Hashable, ...] = ()
    """The faults, with their times."""

    @property
    def constants(self) -> Mapping[str, int]:
        """The limits that replace constants of Leto's modules during the run, by name."""
        return {}


def draw_fields[ValueT](rng: Random, factory: Callable[..., ValueT], choices: Choices) -> ValueT:
    """Call `factory` with a randomly chosen value for each field in `choices`."""
    return factory(**{name: rng.choice(values) for name, values in choices.items()})


def evolve_nested[AttrsT: attrs.AttrsInstance](
    value: AttrsT, changes: Mapping[str, object]
) -> AttrsT:
    """Copy an attrs object with changed fields; a dict as a value changes a nested object."""
    fields: dict[str, object] = {
        name: evolve_nested(cast("attrs.AttrsInstance", getattr(value, name)), change)
        if isinstance(change, dict)
        else change
        for name, change in changes.items()
    }
    return cast("AttrsT", attrs.evolve(cast("Any", value), **fields))


def draw_config(rng: Random) -> Config:
    """Draw Raft settings, some at extremes that make otherwise rare situations frequent."""
    share_of_extremes = rng.choice((0.15, 0.5, 0.85))

    def usual_or_extreme[SettingT](usual: SettingT, *extremes: SettingT) -> SettingT:
        return rng.choice(extremes) if rng.random() < share_of_extremes else usual

    heartbeat_us = usual_or_extreme(50, 20, 100) * MS
    election_us = heartbeat_us * usual_or_extreme(5, 2, 3, 10)
    chunk_bytes = usual_or_extreme(256 * KIB, 7, 30)
    return Config(
        election_timeout_min_us=election_us,
        election_timeout_max_us=int(election_us * usual_or_extreme(2.0, 1.3, 3.0)),
        heartbeat_interval_us=heartbeat_us,
        append_bytes_max=usual_or_extreme(MIB, 1, 200),
        appends_in_flight_max=usual_or_extreme(64, 1, 2),
        bytes_in_flight_max=usual_or_extreme(8 * MIB, 1, 500),
        uncommitted_bytes_max=usual_or_extreme(64 * MIB, 300, 2_000),
        apply_bytes_max=usual_or_extreme(64 * KIB, 1, 300),
        snapshot_chunk_bytes=chunk_bytes,
        # If only one chunk fits, all followers but one must wait.
        snapshot_bytes_in_flight_max=chunk_bytes * usual_or_extreme(1, 3),
        snapshot_after_entries=usual_or_extreme(100, 1, 3, 20, 100_000),
        snapshot_after_bytes=usual_or_extreme(64 * MIB, 300, 1_000),
        trailing_entries=usual_or_extreme(20, 0, 1, 5, 10_000),
        trailing_bytes=usual_or_extreme(16 * MIB, 0, 300),
        # Derived rather than drawn, so that existing seeds keep their scenarios.
        commit_delay_us=int(heartbeat_us * (share_of_extremes - 0.15)),
        log_memory_bytes=int(400 * (share_of_extremes - 0.15)),  # 0 keeps all; else 1 or 2 entries
    )
