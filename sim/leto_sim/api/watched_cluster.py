"""The cluster of `ClusterStateMachine`, in which a call that hangs fails the test."""

from collections.abc import Callable, Generator
from contextlib import contextmanager
from typing import Any

from leto.raft.types import Micros
from leto_sim.api.hypothesis_settings import adapt_calling_test
from leto_sim.api.simulated_cluster import SimulatedCluster
from leto_sim.world.result import PropertyViolated, SimulationFailed
from leto_sim.world.time import detect_stalled_time


class WatchedCluster(SimulatedCluster):
    """A `SimulatedCluster` with the time limit, which holds while virtual time advances."""

    def run_for(self, for_us: Micros) -> None:
        with self._watching():
            super().run_for(for_us)

    def run_until(self, condition: Callable[[], object], **options: Any) -> None:  # noqa: ANN401 - as inherited
        with self._watching():
            super().run_until(condition, **options)

    @contextmanager
    def _watching(self) -> Generator[None]:
        try:
            with detect_stalled_time(self._run.scheduler):
                yield
        except PropertyViolated as error:  # the cluster has converted all other violations
            adapt_calling_test(shrinks=False)
            raise SimulationFailed(self._run.result(error)) from error
