"""The interface through which applications use the run that they are part of."""

from collections.abc import Callable, Sequence
from typing import Protocol

from leto.resp import Reply, Request
from leto_sim.nemesis.cluster_view import ClusterView
from leto_sim.server_level.redis_client import RequestSupplier
from leto_sim.world.time import Scheduler


class World(Protocol):
    """A run of key-value servers. `KeyValueRun` implements and documents these methods."""

    scheduler: Scheduler

    @property
    def view(self) -> ClusterView: ...

    @property
    def node_names(self) -> Sequence[str]: ...

    def command(
        self, words: Sequence[bytes], name: str | None, on_reply: Callable[[Reply], None]
    ) -> Callable[[], None]: ...

    def execute(self, request: Request) -> Reply: ...

    def has_pending(self, name: str, request: Request) -> bool: ...

    def start_client(self, name: str, node: str, source: RequestSupplier) -> None: ...

    def run_briefly(self) -> None: ...

    def run_until(self, is_reached: Callable[[], bool], failure_text: str) -> None: ...
