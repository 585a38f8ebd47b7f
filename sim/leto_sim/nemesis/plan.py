"""Random fault plans for both simulation levels, drawn from a seed.

A plan lists faults with their times.

Each seed enables a random subset of the fault types (swarm testing). Some plans also contain
scripted sequences of faults that independent random choices would hardly ever produce.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from enum import Enum
from random import Random
from typing import Final, TypeAlias, cast, get_args, get_type_hints

import attrs

from leto.raft.messages import Message
from leto.raft.types import Micros
from leto.sessions import SESSION_TTL_MS
from leto_sim import faults as f
from leto_sim.world.time import SECOND

CLOCK_ERROR_MAX_MS: Final = SESSION_TTL_MS * 2 // 3
"""The largest wall clock error. An active session survives repeated jumps of this size."""
Interruption: TypeAlias = (
    f.Kill | f.CutPower | f.StopServer | f.ResetConnections | f.Pause | f.StallDisk
)
StaleLeaderFault: TypeAlias = (
    f.PauseTransferTarget
    | f.AddSlowVoter
    | f.IsolateDuringTransfer
    | f.SetLease
    | f.IsolateWithStoppedClock
)
"""Faults that may leave a stale leader; the plan sends reads to all leaders with each of them."""
type Planned[FaultT] = tuple[Micros, FaultT]
"""The time at which to inject a fault, and the fault."""

_HALF: Final = 0.5
_LEADER_VICTIM_PROBABILITY: Final = 0.4
_QUORUM_LOSS_PROBABILITY: Final = 0.2
_LAGGING_MACHINE_PROBABILITY: Final = 0.3
_BURST_GAP_FRACTION: Final = 0.02  # mean gap in a burst, as a fraction of the election timeout
_FAULTS_MAX: Final = 1_000  # far more than fit into a run of ten thousand events


@attrs.frozen(kw_only=True)
class PlanBounds:
    """The properties of a scenario that limit which faults are drawn for it."""

    nodes: int
    election_timeout_us: Micros  # the maximum election timeout
    duration_us: Micros
    clock_fault_max_us: Micros = SECOND  # the largest error that one clock fault may cause
    lease_us: Micros = 0  # the shortest lease; 0 if leases are not used
    allows_clock_drift: bool = True
    clients: int = 0  # clients with their own links; numbered after the nodes


def draw_plan(rng: Random, bounds: PlanBounds) -> tuple[f.PlannedFault, ...]:
    """Draw the fault plan of a node-level run (bare Raft nodes), sorted by time.

    Each fault that may leave a deposed leader running is paired with reads from all leaders, to
    expose stale reads. Some plans also make a node's state machine lag behind its log.
    """
    excluded = {
        f.LoseQuorum,
        f.RequestInvalidChange,
        f.CutPower,  # at this level, `Kill` does the same
        f.CutAllPower,
        *(() if bounds.allows_clock_drift else (f.DriftClock,)),
    }
    fault_types = [fault_type for fault_type in get_args(f.Fault) if fault_type not in excluded]
    plan = [*_draw_random_faults(rng, bounds, fault_types), *_draw_quorum_loss(rng, bounds)]
    read_times_us = [at_us for at_us, fault in plan if isinstance(fault, StaleLeaderFault)]
    plan += [(at_us, draw_fault(rng, bounds, f.ReadFromLeaders)) for at_us in read_times_us]
    if rng.random() < _LAGGING_MACHINE_PROBABILITY:
        plan += _draw_lagging_machine(rng, bounds)
    return tuple(f.PlannedFault(*planned) for planned in sorted(plan, key=_time_of))


def draw_server_plan(rng: Random, bounds: PlanBounds) -> tuple[f.PlannedServerFault, ...]:
    """Draw the fault plan of a server-level run, sorted by time."""
    # Silent corruption would excuse the nodes from being compared for the rest of the run.
    excluded = {f.AddNode, f.LoseQuorum, f.CorruptKey, f.CorruptResults}
    excluded |= {f.SlowDisk, f.ThrottleLinks}  # they need the checks of the walks
    fault_types = [
        fault_type for fault_type in get_args(f.ServerFault) if fault_type not in excluded
    ]
    plan = [*_draw_random_faults(rng, bounds, fault_types), *_draw_quorum_loss(rng, bounds)]
    return tuple(f.PlannedServerFault(*planned) for planned in sorted(plan, key=_time_of))


def draw_interruptions(rng: Random, bounds: PlanBounds) -> tuple[f.PlannedServerFault, ...]:
    """Draw a plan that makes servers need a snapshot, and then interrupts its transfer."""
    plan = sorted(_draw_snapshot_interruptions(rng, bounds), key=_time_of)
    return tuple(f.PlannedServerFault(*planned) for planned in plan)


def _time_of(planned: Planned[object]) -> Micros:
    return planned[0]


def _draw_random_faults[FaultT](
    rng: Random, bounds: PlanBounds, fault_types: Sequence[type[FaultT]]
) -> Iterator[Planned[FaultT]]:
    """Yield faults at random times, from a random weighted subset of `fault_types`.

    Some plans have bursts, because two faults close together find bugs that neither finds alone.
    """
    fault_types = [fault_type for fault_type in fault_types if rng.random() < _HALF]
    weights = [rng.randint(1, 100) for _ in fault_types]
    mean_gap_us, burst_probability = (
        bounds.election_timeout_us * rng.choice((0.3, 1, 3)),
        rng.choice((0.0, 0.0, 0.3)),
    )
    at_us = rng.choice((0, bounds.election_timeout_us))
    for _ in range(_FAULTS_MAX if fault_types else 0):
        mean_us = (
            bounds.election_timeout_us * _BURST_GAP_FRACTION
            if rng.random() < burst_probability
            else mean_gap_us
        )
        at_us += 1 + int(rng.expovariate(1 / mean_us))
        if at_us >= bounds.duration_us:
            break
        yield at_us, draw_fault(rng, bounds, *rng.choices(fault_types, weights))


def _draw_quorum_loss(rng: Random, bounds: PlanBounds) -> Iterator[Planned[f.LoseQuorum]]:
    """Yield one `LoseQuorum` fault early in the run for some seeds, and nothing for the rest.

    Its victims are `LEADER` (-1) and all node indexes, in random order. With `best_first`, the
    nodes with the longest logs are destroyed first instead.
    """
    if rng.random() < _QUORUM_LOSS_PROBABILITY:
        victims = tuple(rng.sample(range(f.LEADER, bounds.nodes), bounds.nodes + 1))
        at_us = rng.randrange(min(bounds.duration_us * 3 // 4, 20 * bounds.election_timeout_us))
        yield at_us, f.LoseQuorum(victims, best_first=rng.random() < _HALF)


def _draw_times(rng: Random, mean_gap_us: float, end_us: Micros) -> Iterator[Micros]:
    """Yield the times of a Poisson process, up to `end_us`."""
    at_us = 0
    while (at_us := at_us + 1 + int(rng.expovariate(1 / mean_gap_us))) < end_us:
        yield at_us


# --- Scripted sequences of faults ---


def _draw_lagging_machine(rng: Random, bounds: PlanBounds) -> Iterator[Planned[f.Fault]]:
    """Yield faults that make a node receive a snapshot while it has unapplied entries.

    Stall the victim's state machine, isolate the victim shortly afterwards, and let the leader take
    a snapshot before the isolation ends.
    """
    for at_us in _draw_times(rng, 6 * bounds.election_timeout_us, bounds.duration_us):
        victim, isolated_us = (
            _draw_victim(rng, bounds),
            int(bounds.election_timeout_us * rng.uniform(1, 8)),
        )
        stalled_us = min(
            isolated_us + 2 * bounds.election_timeout_us, 5 * SECOND
        )  # clients would not wait any longer
        yield at_us, f.StallMachine(victim, stalled_us)
        begin_us = at_us + int(bounds.election_timeout_us * rng.random() / 3)
        yield begin_us, f.Isolate(victim, f.Direction.BOTH, isolated_us)
        yield begin_us + isolated_us * 3 // 4, f.TakeSnapshotNow(f.LEADER)


def _draw_snapshot_interruptions(
    rng: Random, bounds: PlanBounds
) -> Iterator[Planned[f.ServerFault]]:
    """Yield faults that cause snapshot transfers, and faults that interrupt them.

    Nodes also take snapshots at unrelated times, so that a partly received snapshot may be useless
    once the leader changes.
    """
    timeout_us = bounds.election_timeout_us
    for at_us in _draw_times(rng, 2 * timeout_us, bounds.duration_us):
        yield at_us, f.Kill(rng.randrange(bounds.nodes), timeout_us)
        yield at_us + timeout_us * 3 // 4, f.TakeSnapshotNow(f.LEADER)
        damage = f.DamageDisk(f.LEADER, rng.choice(tuple(f.DiskDamage)), dies=False)
        yield at_us + timeout_us, damage
    for at_us in _draw_times(rng, 4 * timeout_us, bounds.duration_us):
        yield at_us, f.TakeSnapshotNow(rng.randrange(bounds.nodes))
    # With the longer gap few transfers are interrupted, so damaged snapshots arrive completely.
    for at_us in _draw_times(rng, rng.choice((0.5, 5)) * timeout_us, bounds.duration_us):
        fault_type: type[Interruption] = rng.choice(get_args(Interruption))
        victim = rng.choice((f.RECEIVER, f.SENDER))
        yield at_us, attrs.evolve(draw_fault(rng, bounds, fault_type), victim=victim)


# --- Drawing the fields of a fault ---


def draw_fault[FaultT](rng: Random, bounds: PlanBounds, fault_type: type[FaultT]) -> FaultT:
    """Return a fault of the given type with random fields, from very mild to very severe.

    A field's generator is looked up as `Class.field`, then as `field`, and is given the fields
    drawn so far. Enums and booleans need no generator.
    """
    fields: dict[str, object] = {}
    for field_name, field_type in get_type_hints(fault_type).items():
        generator = _FIELD_GENERATORS.get(
            f"{fault_type.__name__}.{field_name}"
        ) or _FIELD_GENERATORS.get(field_name)
        if generator is not None:
            fields[field_name] = generator(rng, bounds, fields)
        elif isinstance(field_type, type) and issubclass(field_type, Enum):
            fields[field_name] = rng.choice(tuple(field_type))
        else:
            assert field_type is bool, f"no way to draw {field_name} of {fault_type}"
            fields[field_name] = rng.random() < _HALF
    return fault_type(**fields)


def _draw_victim(rng: Random, bounds: PlanBounds) -> f.Victim:
    """Choose a random victim, biased towards the leader, where most bugs show."""
    return f.LEADER if rng.random() < _LEADER_VICTIM_PROBABILITY else rng.randrange(bounds.nodes)


def _draw_half_of_nodes(rng: Random, bounds: PlanBounds) -> tuple[f.Victim, ...]:
    return tuple(rng.sample(range(bounds.nodes), (bounds.nodes + 1) // 2))


def _up_to_victims(count_max: int) -> FieldGenerator:
    """Return a function that draws a tuple of at most `count_max` victims for a fault's field."""
    return lambda rng, bounds, _: _draw_half_of_nodes(rng, bounds)[: rng.randint(0, count_max)]


def _timeout_fraction(*fractions: float) -> FieldGenerator:
    """Return a function that draws a duration up to one of `fractions` of the election timeout."""
    return lambda rng, bounds, _: int(
        bounds.election_timeout_us * rng.choice(fractions) * (1 - rng.random())
    )


def _one_of(*values: object) -> FieldGenerator:
    """Return a function that draws one of `values` for a fault's field."""
    return lambda rng, _, __: rng.choice(values)


def _draw_left_mask(rng: Random, bounds: PlanBounds, _: Mapping[str, object]) -> int:
    """Draw the bit mask of one side of a partition; half of the time it may include clients."""
    endpoint_count = bounds.nodes + (bounds.clients if rng.random() < _HALF else 0)
    return rng.randrange(1, 1 << endpoint_count)


def _draw_right_mask(rng: Random, bounds: PlanBounds, fields: Mapping[str, object]) -> int:
    """Draw the bit mask of the other side of a partition, given the first side in `fields`.

    Some endpoints may be on neither side; they can reach both.
    """
    mask_limit = 1 << bounds.nodes + bounds.clients
    others = ~cast("int", fields["left"]) & (mask_limit - 1)
    return others & rng.randrange(mask_limit) if rng.random() < 0.3 else others  # noqa: PLR2004 - probability


type FieldGenerator = Callable[[Random, PlanBounds, Mapping[str, object]], object]
_FIELD_GENERATORS: Final[Mapping[str, FieldGenerator]] = {
    "victim": lambda rng, bounds, _: _draw_victim(rng, bounds),
    "left": _draw_left_mask,
    "right": _draw_right_mask,
    "victims": lambda rng, bounds, _: _draw_half_of_nodes(rng, bounds),
    "healed": lambda rng, bounds, _: _draw_half_of_nodes(rng, bounds),
    "down_us": _timeout_fraction(0.05, 0.3, 1, 3),
    "for_us": _timeout_fraction(0.05, 0.3, 1, 3, 6),
    "event_us": _timeout_fraction(0.001, 0.01, 0.1),
    "entry_us": _timeout_fraction(0.001, 0.01),
    "delay_us": _timeout_fraction(0.01, 0.05, 0.2),
    "delay_tail_us": _timeout_fraction(0.01, 0.1, 0.5),
    "period_us": _timeout_fraction(0.1, 0.5, 1.5),
    "step_us": _timeout_fraction(0.1, 0.5, 1.5),
    "mean_us": _timeout_fraction(0.05, 0.3, 1, 3),
    "every_us": _timeout_fraction(0.003, 0.01, 0.03),
    "by_us": lambda rng, bounds, _: int(bounds.clock_fault_max_us * rng.random()),
    "StopClock.for_us": lambda rng, bounds, _: int(bounds.clock_fault_max_us * rng.random()),
    "rate": _one_of(100_000, 700_000, 1_500_000, 5_000_000),
    "times": _one_of(2, 4, 6),
    "ReadFromLeaders.times": _one_of(5, 20, 40),
    "by_ms": _one_of(-86_400_000, -700, 700, CLOCK_ERROR_MAX_MS, 86_400_000),
    "words": _one_of(
        ("RAFT", "PRIORITY", "id1", "2"), ("RAFT", "LEASE", "0"), ("RAFT", "LEASE", "50")
    ),
    "factor": _one_of(3, 30, 300),
    "bytes_per_second": _one_of(100, 2_000, 20_000),
    "starts": _one_of(1, 2, 3),
    "chunks": _one_of(1, 2, 3),
    "leaders": _one_of(1, 2, 3, 4),
    "elections": _one_of(0, 0, 0, 1, 4),
    "by_lease": lambda _, bounds, __: bool(bounds.lease_us),
    "lease_us": lambda rng, bounds, _: bounds.lease_us * rng.choice((0, 1, 2)),
    "loss": _one_of(0.0, 0.2, 0.5),
    "duplication": _one_of(0.0, 0.3),
    "message": _one_of(*(message.__name__ for message in get_args(Message))),
    "joining": _one_of(0, 1, 2),
    "learning": _one_of(0, 1),
    "leaving": _up_to_victims(2),
    "demoted": _up_to_victims(1),
    "moving": _up_to_victims(1),
    "priorities": lambda rng, bounds, _: ((rng.randrange(bounds.nodes), rng.randint(0, 3)),),
}
