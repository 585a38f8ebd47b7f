"""The divisions of a scenario, and the faults that wait for their moments."""

from enum import Enum

import attrs

from leto.raft.types import Micros
from leto_sim.faults import PlannedServerFault


class SplitPhase(Enum):
    """Something that each node of a division does once."""

    MARKED = "marked"  # it orders a write of the configuration with dividing members
    WRITTEN = "written"  # it orders a write of the dividing entry
    APPLIED = "applied"  # it has applied that entry
    MOVING = "moving"  # it orders the write in which it changes groups
    MOVED = "moved"  # that write is durable
    REMOVING = "removing"  # it orders a write of a configuration with fewer dividing members
    SWEEPING = "sweeping"  # it has applied a part of the sweep


@attrs.frozen(kw_only=True)
class PhaseFaults:
    """Faults whose times count from a moment."""

    moment: SplitPhase
    nth: int = 1  # the moment has come this often, at all nodes together
    hits_that_node: bool = False  # in place of the faults' own victims
    faults: tuple[PlannedServerFault, ...] = ()


@attrs.frozen(kw_only=True)
class PlannedSplit:
    """An operator repeats `RAFT DIVIDE` until the answer is OK."""

    after_us: Micros = 0  # from the beginning of the storm, or from the OK for the last division
    first_slot: int = 8192
    nodes: tuple[int, ...] = (0, 1, 2)  # further machines: 0 is the first behind the scenario's
    cues: tuple[PhaseFaults, ...] = ()
