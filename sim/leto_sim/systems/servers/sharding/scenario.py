"""Random scenarios with shard splits.

The fault phase is short, and most faults are triggered by a phase of a split. The settings are
those of the seed's ordinary scenario, without the extremes that only make requests take many
events.
"""

from collections.abc import Iterator, Sequence
from random import Random
from typing import Final

import attrs

from leto.kv.sharding.slots import SLOT_COUNT, slot_of
from leto.server import WriteMode
from leto_sim import faults as f
from leto_sim.nemesis.plan import PlanBounds, draw_fault
from leto_sim.systems.servers.clients.workloads import RedisWorkload, persistent_keys
from leto_sim.systems.servers.scenario import ServerScenario, draw_server_scenario
from leto_sim.systems.servers.sharding.splits import PhaseFaults, PlannedSplit, SplitPhase
from leto_sim.world.randomness import stream
from leto_sim.world.scenario import evolve_nested
from leto_sim.world.time import MS

_EVENTS_DIVISOR: Final = 5  # the fault phase has a fifth of the usual number of events
_NODE_FAULT_KINDS: Final[Sequence[type[f.ServerFault]]] = (
    *(f.Kill, f.Kill, f.CutPower, f.CutPower, f.Pause, f.Isolate, f.StallDisk, f.FailDisk),
    *(f.StopServer, f.ResetConnections, f.TakeSnapshotNow, f.TransferLeadership, f.FillDisk),
)
_FAULT_KINDS: Final = (
    *_NODE_FAULT_KINDS,
    f.CutLinks,
    f.ClogLinks,
    f.SlowLinks,
    f.Freeze,
    f.IsolateLeaderAndRestart,
)
_ADMIN_COMMANDS: Final = (
    "RAFT ROLE {} VOTER",
    "RAFT ROLE {} LEARNER",
    "RAFT TRANSFER {}",
    "LEAVE {}",
)
_DELAYS_US: Final = (0, 0, 100, MS, 10 * MS)
_CHUNK_BYTES: Final = 2_000  # a lower bound for chunk and window sizes
_SHARE_OF_SECOND_SPLITS: Final = 0.2
_SHARE_AT_THAT_NODE: Final = 0.6


def draw_split_scenario(
    seed: int, *, nodes: int | None = None, events_max: int = 10_000
) -> ServerScenario:
    """Draw a scenario with one or two splits, and with faults timed by their phases.

    Each split is given by the first hash slot of the new shard, and by the indexes of the extra
    machines that form it. In the scenario, `divisions` are the splits, `cues` their faults,
    `manners` the clients' behaviour and `weather` the network conditions.
    """
    rng = stream(seed, "division")
    size = rng.choice((1, 2, 3, 3))
    base = draw_server_scenario(seed, nodes=nodes or size, events_max=events_max // _EVENTS_DIVISOR)
    workload = attrs.evolve(
        RedisWorkload(),
        clients=3,
        keys=rng.choice((2, 4, 8)),
        reads=base.workload.reads,
        ordered=rng.choice((0.0, 0.1)),
        counters=rng.randint(0, 2),
    )
    slots = [slot_of(key) + rng.randrange(2) for key in persistent_keys(workload)]
    first_slot = rng.choice((SLOT_COUNT // 2, rng.choice(slots), rng.randrange(2, SLOT_COUNT - 1)))
    split_nodes = tuple(range(rng.choice((1, 2, 3, 3, 3))))
    split_specs = [(first_slot, split_nodes)]
    if rng.random() < _SHARE_OF_SECOND_SPLITS:
        # Either the old shard splits again, or a node of the new shard starts a third one.
        lower_slot, upper_slot = (
            rng.randrange(1, first_slot),
            rng.randrange(first_slot + 1, SLOT_COUNT),
        )
        split_specs.append(
            rng.choice(
                [
                    (lower_slot, (len(split_nodes),)),
                    *[(upper_slot, (index,)) for index in split_nodes[1:]],
                ]
            )
        )
    machine_count = base.nodes + 1 + max(max(node_indexes) for _, node_indexes in split_specs)
    bounds = PlanBounds(
        nodes=machine_count, election_timeout_us=base.config.election_timeout_max_us, duration_us=0
    )
    splits = tuple(
        PlannedSplit(
            after_us=rng.randrange(rng.choice((20, 100, 300)) * MS),
            first_slot=slot,
            nodes=node_indexes,
            cues=tuple(
                _draw_phase_faults(
                    rng,
                    bounds,
                    [base.nodes + index for index in node_indexes],
                    len(split_specs) == 1,
                )
            ),
        )
        for slot, node_indexes in split_specs
    )
    times_us = sorted(
        rng.randrange(2 * bounds.election_timeout_us) for _ in range(rng.choice((0, 1, 3)))
    )
    plan = [
        f.PlannedServerFault(at_us, draw_fault(rng, bounds, rng.choice(_FAULT_KINDS)))
        for at_us in times_us
    ]
    return evolve_nested(
        base,
        {
            "divisions": splits,
            "plan": tuple(plan),
            "duration_us": 10 * bounds.election_timeout_us,
            "workload": workload,
            "writes": rng.choice((WriteMode.REFUSE, WriteMode.MOVED, *[WriteMode.FORWARD] * 3)),
            "replicates_registers": False,
            "older_level": 0,
            "joins_all": False,
            "manners": {
                "think_us": rng.choice((5, 20)) * MS,
                "retry_us": 20 * MS,
                "idle_us": 50 * MS,
            },
            "weather": {"window_bytes": max(base.network_conditions.window_bytes, _CHUNK_BYTES)},
            "config": {
                "snapshot_chunk_bytes": _CHUNK_BYTES,
                "snapshot_bytes_in_flight_max": 3 * _CHUNK_BYTES,
                "snapshot_after_entries": max(base.config.snapshot_after_entries, 20),
                "snapshot_after_bytes": max(base.config.snapshot_after_bytes, _CHUNK_BYTES),
            },
            "limits": {"snapshot_chunk_bytes": _CHUNK_BYTES, "snapshot_piece_bytes": _CHUNK_BYTES},
        },
    )


def _draw_phase_faults(
    rng: Random,
    bounds: PlanBounds,
    split_nodes: Sequence[int],
    allows_admin_commands: bool,  # noqa: FBT001
) -> Iterator[PhaseFaults]:
    """Yield up to four groups of faults, each triggered by a phase of the split.

    A group is triggered the `nth` time that any node reaches the phase `moment`; with
    `hits_that_node`, that node is the victim. `split_nodes` has the indexes of the nodes that move
    to the new shard. With `allows_admin_commands`, a fault may also be a membership command for one
    of them.
    """
    for _ in range(rng.choice((0, 1, 2, 2, 3, 4))):
        phase, at_us = (
            rng.choice((*SplitPhase, SplitPhase.MOVING)),
            rng.randint(0, rng.choice(_DELAYS_US)),
        )
        nth = rng.choice((1, rng.randint(1, len(split_nodes))))
        fault = draw_fault(rng, bounds, rng.choice(_NODE_FAULT_KINDS))
        hits_that_node = rng.random() < _SHARE_AT_THAT_NODE
        faults: list[f.ServerFault] = [fault]
        match rng.randrange(8):
            case 0:  # hit all splitting nodes, or all nodes
                victims = rng.choice((split_nodes, range(bounds.nodes)))
                faults, hits_that_node = [with_victim(fault, item) for item in victims], False
            case 1:  # a learner misses the split entry, while the leader takes a snapshot
                down_us = rng.randint(1, 3 * bounds.election_timeout_us)
                outage = rng.choice((f.Kill, f.Pause))(rng.choice(split_nodes), down_us)
                snapshot = f.PlannedServerFault(down_us * 3 // 4, f.TakeSnapshotNow(f.LEADER))
                yield PhaseFaults(
                    moment=SplitPhase.WRITTEN, faults=(f.PlannedServerFault(0, outage), snapshot)
                )
                continue
            case 2 if allows_admin_commands:
                command = rng.choice(_ADMIN_COMMANDS).format(f"id{rng.choice(split_nodes) + 1}")
                faults = [f.SendCommand(tuple(command.split()))]
            case 3:
                faults = [draw_fault(rng, bounds, rng.choice(_FAULT_KINDS))]
            case _:
                pass
        planned = tuple(f.PlannedServerFault(at_us, item) for item in faults)
        yield PhaseFaults(moment=phase, nth=nth, hits_that_node=hits_that_node, faults=planned)


def with_victim(fault: f.ServerFault, victim: f.Victim) -> f.ServerFault:
    """Return a copy of `fault` that hits the node `victim`."""
    return evolve_nested(fault, {"victim": victim})
