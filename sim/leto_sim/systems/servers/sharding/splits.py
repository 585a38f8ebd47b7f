"""The planned splits of a scenario, and the faults that their phases trigger."""

from enum import Enum

import attrs

from leto.raft.types import Micros
from leto_sim.faults import PlannedServerFault


class SplitPhase(Enum):
    """A step that each node goes through once during a split."""

    MARKED = "marked"  # it writes the configuration that marks the splitting members
    WRITTEN = "written"  # it writes the split entry
    APPLIED = "applied"  # it has applied the split entry
    MOVING = "moving"  # it issues the write that moves it to the new shard
    MOVED = "moved"  # that write is durable
    REMOVING = "removing"  # it writes a configuration with fewer splitting members
    SWEEPING = "sweeping"  # it has applied a step of deleting the other shard's keys


@attrs.frozen(kw_only=True)
class PhaseFaults:
    """Faults whose times are relative to a phase of a split."""

    moment: SplitPhase
    nth: int = 1  # which occurrence of the phase, counted over all nodes
    hits_that_node: bool = False  # the victim is the node that reached the phase
    faults: tuple[PlannedServerFault, ...] = ()


@attrs.frozen(kw_only=True)
class PlannedSplit:
    """A split that the operator requests repeatedly until the reply is OK."""

    after_us: Micros = 0  # from the start of the fault phase, or from the previous split's OK
    first_slot: int = 8192
    # Indexes into the extra machines, which become the new shard.
    nodes: tuple[int, ...] = (0, 1, 2)
    cues: tuple[PhaseFaults, ...] = ()
