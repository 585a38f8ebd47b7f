"""The part of a seed's faults that a run injects, which shrinking makes smaller."""

import attrs

from leto_sim.hosts.stalls import StallPlan


@attrs.frozen
class Selection:
    """The part of a seed's faults that a run injects.

    Attributes:
        faults: The numbers of the storms' faults to inject; None for all.
        spared: The hosts and paths at which a power loss loses nothing.
        stalls: Where threads may stall.
    """

    faults: frozenset[int] | None = None
    spared: frozenset[tuple[str, str]] = frozenset()
    stalls: StallPlan = attrs.Factory(StallPlan)
