"""Plans of faults, drawn from a seed, for either level.

Each seed enables some kinds of faults and leaves others out (swarm testing). Some have a story
besides: faults in an order that chance hardly ever finds.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from enum import Enum
from random import Random
from typing import Final, TypeAlias, TypeVar, cast, get_args, get_type_hints

import attrs

from leto.raft.messages import Message
from leto.raft.types import Micros
from leto.sessions import SESSION_TTL_MS
from leto_sim import faults as f
from leto_sim.world.time import SECOND

CLOCK_ERROR_MAX_MS: Final = SESSION_TTL_MS * 2 // 3
"""By so much wall clocks may be wrong: a session in use outlives one such jump after the other."""
Interruption: TypeAlias = (
    f.Crash | f.CutPower | f.StopServer | f.ResetStreams | f.Pause | f.StallDisk
)
StaleLeaderFault: TypeAlias = f.AskInVain | f.BareQuorum | f.Oust | f.SetLease | f.Strand
"""Faults after which leaders are asked to read: they may think too much of themselves."""
FaultT = TypeVar("FaultT")
Planned: TypeAlias = tuple[Micros, FaultT]
"""When a fault strikes, and the fault."""

_HALF: Final = 0.5
_SHARE_AT_LEADER: Final = 0.4
_SHARE_OF_QUORUM_LOSSES: Final = 0.2
_SHARE_OF_SLOW_MACHINES: Final = 0.3
_BURST_GAP_FRACTION: Final = 0.02  # of the longest election timeout: on the heels of another fault
_FAULTS_MAX: Final = 1_000  # far more than ten thousand events have room for


@attrs.frozen(kw_only=True)
class PlanBounds:
    nodes: int
    election_timeout_us: Micros  # the longest election timeout
    duration_us: Micros
    clock_fault_max_us: Micros = SECOND  # how far a clock may be wrong at once
    lease_us: Micros = 0  # the shortest lease; 0: there are none
    allows_clock_drift: bool = True  # of clocks
    clients: int = 0  # that have links of their own, after the nodes' in number


def draw_plan(rng: Random, stage: PlanBounds) -> tuple[f.PlannedFault, ...]:
    left_out = {f.LoseQuorum, f.Blunder, *(() if stage.allows_clock_drift else (f.DriftClock,))}
    kinds = [kind for kind in get_args(f.Fault) if kind not in left_out]
    plan = [*_draw_random_faults(rng, stage, kinds), *_draw_quorum_loss(rng, stage)]
    asked = [at_us for at_us, fault in plan if isinstance(fault, StaleLeaderFault)]
    plan += [(at_us, draw_fault(rng, stage, f.AskLeaders)) for at_us in asked]
    if rng.random() < _SHARE_OF_SLOW_MACHINES:
        plan += _draw_lagging_machine(rng, stage)
    return tuple(f.PlannedFault(*planned) for planned in sorted(plan, key=_time_of))


def draw_server_plan(rng: Random, stage: PlanBounds) -> tuple[f.PlannedServerFault, ...]:
    left_out = {f.AddNode, f.LoseQuorum, f.ChangeKey}  # the last one comes after the storm
    kinds = [kind for kind in get_args(f.ServerFault) if kind not in left_out]
    plan = [*_draw_random_faults(rng, stage, kinds), *_draw_quorum_loss(rng, stage)]
    return tuple(f.PlannedServerFault(*planned) for planned in sorted(plan, key=_time_of))


def draw_interruptions(rng: Random, stage: PlanBounds) -> tuple[f.PlannedServerFault, ...]:
    """Servers are away until they need a snapshot; then its receiver or sender is struck."""
    plan = sorted(_draw_snapshot_interruptions(rng, stage), key=_time_of)
    return tuple(f.PlannedServerFault(*planned) for planned in plan)


def _time_of(planned: Planned[object]) -> Micros:
    return planned[0]


def _draw_random_faults(
    rng: Random, stage: PlanBounds, kinds: Sequence[type[FaultT]]
) -> Iterator[Planned[FaultT]]:
    """Often one comes on the heels of another: what either does alone is survived."""
    kinds = [kind for kind in kinds if rng.random() < _HALF]
    weights = [rng.randint(1, 100) for _ in kinds]
    mean_gap_us, heels = (
        stage.election_timeout_us * rng.choice((0.3, 1, 3)),
        rng.choice((0.0, 0.0, 0.3)),
    )
    at_us = rng.choice((0, stage.election_timeout_us))
    for _ in range(_FAULTS_MAX if kinds else 0):
        mean_us = (
            stage.election_timeout_us * _BURST_GAP_FRACTION if rng.random() < heels else mean_gap_us
        )
        at_us += 1 + int(rng.expovariate(1 / mean_us))
        if at_us >= stage.duration_us:
            break
        yield at_us, draw_fault(rng, stage, *rng.choices(kinds, weights))


def _draw_quorum_loss(rng: Random, stage: PlanBounds) -> Iterator[Planned[f.LoseQuorum]]:
    if rng.random() < _SHARE_OF_QUORUM_LOSSES:
        victims = tuple(rng.sample(range(f.LEADER, stage.nodes), stage.nodes + 1))
        at_us = rng.randrange(min(stage.duration_us * 3 // 4, 20 * stage.election_timeout_us))
        yield at_us, f.LoseQuorum(victims, best_first=rng.random() < _HALF)


def _draw_times(rng: Random, mean_gap_us: float, end_us: Micros) -> Iterator[Micros]:
    at_us = 0
    while (at_us := at_us + 1 + int(rng.expovariate(1 / mean_gap_us))) < end_us:
        yield at_us


# --- stories --------------------------------------------------------------------------


def _draw_lagging_machine(rng: Random, stage: PlanBounds) -> Iterator[Planned[f.Fault]]:
    """A node is cut off, and is sent a snapshot, while its machine is behind with entries."""
    for at_us in _draw_times(rng, 6 * stage.election_timeout_us, stage.duration_us):
        victim, apart_us = (
            _draw_victim(rng, stage),
            int(stage.election_timeout_us * rng.uniform(1, 8)),
        )
        stalled_us = min(
            apart_us + 2 * stage.election_timeout_us, 5 * SECOND
        )  # clients do not wait for it
        yield at_us, f.StallMachine(victim, stalled_us)
        begin_us = at_us + int(stage.election_timeout_us * rng.random() / 3)
        yield begin_us, f.Isolate(victim, f.Direction.BOTH, apart_us)
        yield begin_us + apart_us * 3 // 4, f.TakeSnapshotNow(f.LEADER)


def _draw_snapshot_interruptions(
    rng: Random, stage: PlanBounds
) -> Iterator[Planned[f.ServerFault]]:
    """Snapshots are taken at other times, too: a part of one is of no use to the next leader."""
    patience_us = stage.election_timeout_us
    for at_us in _draw_times(rng, 2 * patience_us, stage.duration_us):
        yield at_us, f.Crash(rng.randrange(stage.nodes), patience_us)
        yield at_us + patience_us * 3 // 4, f.TakeSnapshotNow(f.LEADER)
        damage = f.DamageDisk(f.LEADER, rng.choice(tuple(f.DiskDamage)), dies=False)
        yield at_us + patience_us, damage
    for at_us in _draw_times(rng, 4 * patience_us, stage.duration_us):
        yield at_us, f.TakeSnapshotNow(rng.randrange(stage.nodes))
    # Where hardly anything is interrupted, what was damaged is sent to its end.
    for at_us in _draw_times(rng, rng.choice((0.5, 5)) * patience_us, stage.duration_us):
        kind: type[Interruption] = rng.choice(get_args(Interruption))
        victim = rng.choice((f.RECEIVER, f.SENDER))
        yield at_us, attrs.evolve(draw_fault(rng, stage, kind), victim=victim)


# --- what a fault is like ----------------------------------------------------------------


def draw_fault(rng: Random, stage: PlanBounds, kind: type[FaultT]) -> FaultT:
    """One of that kind: from hardly anything to more than a cluster can bear."""
    fields: dict[str, object] = {}
    for name, field_type in get_type_hints(kind).items():
        draw = _FIELD_GENERATORS.get(f"{kind.__name__}.{name}") or _FIELD_GENERATORS.get(name)
        if draw is not None:
            fields[name] = draw(rng, stage, fields)
        elif isinstance(field_type, type) and issubclass(field_type, Enum):
            fields[name] = rng.choice(tuple(field_type))
        else:
            assert field_type is bool, f"no way to draw {name} of {kind}"
            fields[name] = rng.random() < _HALF
    return kind(**fields)


def _draw_victim(rng: Random, stage: PlanBounds) -> f.Victim:
    """Often the leader: most of what can go wrong does so around it."""
    return f.LEADER if rng.random() < _SHARE_AT_LEADER else rng.randrange(stage.nodes)


def _draw_half_of_nodes(rng: Random, stage: PlanBounds) -> tuple[f.Victim, ...]:
    return tuple(rng.sample(range(stage.nodes), (stage.nodes + 1) // 2))


def _up_to_victims(number_max: int) -> "FieldGenerator":
    return lambda rng, stage, _: _draw_half_of_nodes(rng, stage)[: rng.randint(0, number_max)]


def _timeout_fraction(*parts: float) -> "FieldGenerator":
    """A part of the longest election timeout, or less."""
    return lambda rng, stage, _: int(
        stage.election_timeout_us * rng.choice(parts) * (1 - rng.random())
    )


def _one_of(*values: object) -> "FieldGenerator":
    return lambda rng, _, __: rng.choice(values)


def _draw_left_mask(rng: Random, stage: PlanBounds, _: Mapping[str, object]) -> int:
    """One side of a partition; half of the time clients have a side, too."""
    ends = stage.nodes + (stage.clients if rng.random() < _HALF else 0)
    return rng.randrange(1, 1 << ends)


def _draw_right_mask(rng: Random, stage: PlanBounds, fields: Mapping[str, object]) -> int:
    """The other side; a node that is on neither is a bridge between them."""
    ends = 1 << stage.nodes + stage.clients
    others = ~cast("int", fields["left"]) & (ends - 1)
    return others & rng.randrange(ends) if rng.random() < 0.3 else others  # noqa: PLR2004 - a share


FieldGenerator: TypeAlias = Callable[[Random, PlanBounds, Mapping[str, object]], object]
_FIELD_GENERATORS: Final[Mapping[str, FieldGenerator]] = {
    "victim": lambda rng, stage, _: _draw_victim(rng, stage),
    "left": _draw_left_mask,
    "right": _draw_right_mask,
    "victims": lambda rng, stage, _: _draw_half_of_nodes(rng, stage),
    "healed": lambda rng, stage, _: _draw_half_of_nodes(rng, stage),
    "down_us": _timeout_fraction(0.05, 0.3, 1, 3),
    "for_us": _timeout_fraction(0.05, 0.3, 1, 3, 6),
    "event_us": _timeout_fraction(0.001, 0.01, 0.1),
    "delay_us": _timeout_fraction(0.01, 0.05, 0.2),
    "delay_tail_us": _timeout_fraction(0.01, 0.1, 0.5),
    "period_us": _timeout_fraction(0.1, 0.5, 1.5),
    "step_us": _timeout_fraction(0.1, 0.5, 1.5),
    "mean_us": _timeout_fraction(0.05, 0.3, 1, 3),
    "every_us": _timeout_fraction(0.003, 0.01, 0.03),
    "by_us": lambda rng, stage, _: int(stage.clock_fault_max_us * rng.random()),
    "StopClock.for_us": lambda rng, stage, _: int(stage.clock_fault_max_us * rng.random()),
    "rate": _one_of(100_000, 700_000, 1_500_000, 5_000_000),
    "times": _one_of(2, 4, 6),
    "AskLeaders.times": _one_of(5, 20, 40),
    "by_ms": _one_of(-86_400_000, -700, 700, CLOCK_ERROR_MAX_MS, 86_400_000),
    "words": _one_of(
        ("RAFT", "PRIORITY", "id1", "2"), ("RAFT", "LEASE", "0"), ("RAFT", "LEASE", "50")
    ),
    "factor": _one_of(3, 30, 300),
    "starts": _one_of(1, 2, 3),
    "chunks": _one_of(1, 2, 3),
    "leaders": _one_of(1, 2, 3, 4),
    "elections": _one_of(0, 0, 0, 1, 4),
    "by_lease": lambda _, stage, __: bool(stage.lease_us),
    "lease_us": lambda rng, stage, _: stage.lease_us * rng.choice((0, 1, 2)),
    "loss": _one_of(0.0, 0.2, 0.5),
    "duplication": _one_of(0.0, 0.3),
    "message": _one_of(*(message.__name__ for message in get_args(Message))),
    "joining": _one_of(0, 1, 2),
    "learning": _one_of(0, 1),
    "leaving": _up_to_victims(2),
    "demoted": _up_to_victims(1),
    "moving": _up_to_victims(1),
    "priorities": lambda rng, stage, _: ((rng.randrange(stage.nodes), rng.randint(0, 3)),),
}
