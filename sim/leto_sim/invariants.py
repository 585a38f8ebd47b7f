"""What users bring besides their machine: what must always hold, and faults of their own.

Both act on `ClusterView`; the faults that Leto knows itself are in `leto_sim.faults`.
"""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Protocol

import attrs

from leto.raft.types import Micros
from leto_sim.result import PropertyViolated
from leto_sim.world.randomness import stream

if TYPE_CHECKING:
    from leto_sim.cluster_view import ClusterView
    from leto_sim.nemesis.operator import World


@attrs.frozen
class Invariant:
    """Something that must hold at every moment.

    `holds` may `assert`, return False, or return a text that says what is wrong; None and True
    mean that it holds. With `every`, it is asked only once in so many events.
    """

    name: str
    holds: "Callable[[ClusterView], bool | str | None]"
    every: int = 1


class InvariantChecker:
    """Checks each of the user's invariants as often as the invariant asks for."""

    def __init__(self, invariants: Sequence[Invariant], cluster: "ClusterView") -> None:
        self._cluster = cluster
        self._next_check_event = dict.fromkeys(
            invariants, 0
        )  # the event from which on to look again

    def check_due(self) -> None:
        events = self._cluster.events
        for invariant, due in self._next_check_event.items():
            if events >= due:
                self._next_check_event[invariant] = events + invariant.every
                check_invariant(invariant, self._cluster)

    def check_all(self) -> None:
        for invariant in self._next_check_event:
            check_invariant(invariant, self._cluster)


def check_invariant(invariant: Invariant, cluster: "ClusterView") -> None:
    try:
        verdict = invariant.holds(cluster)
    except AssertionError as failed:
        raise PropertyViolated(invariant.name, str(failed) or "it does not hold") from failed
    if verdict is False or (isinstance(verdict, str) and verdict):
        raise PropertyViolated(invariant.name, verdict or "it does not hold")


class CustomFault(Protocol):
    """Something that goes wrong. Its `repr` is what a trace shows."""

    def strike(self, cluster: "ClusterView") -> None:
        """Goes wrong."""

    def mend(self, cluster: "ClusterView") -> None:
        """Is right again. Also called when the storm is over, if it has not been before."""


@attrs.frozen(kw_only=True)
class ScheduledFault:
    """A fault of a user's, and when it strikes."""

    fault: CustomFault
    for_us: Micros  # then it is mended
    at_us: Micros | None = None  # None: at a time that the seed decides
    times: int = 1  # at so many times; of a given time only at that


class CustomFaultRunner:
    """Starts each of the user's faults at its time, and mends the fault afterwards."""

    def __init__(
        self, strikes: Sequence[ScheduledFault], cluster: "World", view: "ClusterView"
    ) -> None:
        self._cluster = cluster
        self._view = view
        self._active_faults: list[CustomFault] = []
        self._is_over = False
        for number, strike in enumerate(strikes):
            rng = stream(cluster.scenario.seed, "custom fault", number)
            drawn = [rng.randrange(cluster.scenario.duration_us) for _ in range(strike.times)]
            for at_us in drawn if strike.at_us is None else [strike.at_us]:
                cluster.scheduler.at(at_us, self._inject, strike)

    def heal(self) -> None:
        """Mend the faults that are active, and start no more faults."""
        self._is_over = True
        while self._active_faults:
            self._active_faults.pop().mend(self._view)

    def _inject(self, strike: ScheduledFault) -> None:
        if not self._is_over:
            self._cluster.log_event(str(strike.fault))
            self._active_faults.append(strike.fault)
            strike.fault.strike(self._view)
            self._cluster.scheduler.after(strike.for_us, self._heal_fault, strike.fault)

    def _heal_fault(self, fault: CustomFault) -> None:
        if not self._is_over:
            self._active_faults.remove(fault)
            self._cluster.log_event(f"mended: {fault}")
            fault.mend(self._view)


# Names from earlier releases.
Strike = ScheduledFault
