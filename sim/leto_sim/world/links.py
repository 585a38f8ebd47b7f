"""The faults of network links, shared by both simulation levels."""

from collections.abc import Callable, Hashable, Iterable

from leto.raft.types import Micros
from leto_sim.world.time import Scheduler


class Links[EndT: Hashable]:
    """The set of directed links that are cut, clogged or slow.

    `EndT` identifies an endpoint. A clogged link holds back its traffic until a given time.
    """

    def __init__(self, scheduler: Scheduler) -> None:
        # A hook for recordings, called with all cut links whenever they change.
        self.on_cut: Callable[[list[tuple[EndT, EndT]]], None] = lambda _: None
        self._scheduler = scheduler
        self._cuts: dict[tuple[EndT, EndT], int] = {}  # the number of active cuts of each link
        self._clogged: dict[tuple[EndT, EndT], Micros] = {}  # the time at which each clog ends
        self._slow: dict[tuple[EndT, EndT], int] = {}  # latency multipliers

    @property
    def cut_links(self) -> list[tuple[EndT, EndT]]:
        return list(self._cuts)

    def cut(self, links: Iterable[tuple[EndT, EndT]]) -> None:
        """Cut the links. Cuts nest: each needs its own call of `restore`."""
        for link in links:
            self._cuts[link] = self._cuts.get(link, 0) + 1
        self.on_cut(self.cut_links)

    def restore(self, links: Iterable[tuple[EndT, EndT]]) -> None:
        """Undo one cut of each link."""
        for link in links:
            cut_count = self._cuts.pop(link, 0)
            if cut_count > 1:
                self._cuts[link] = cut_count - 1
        self.on_cut(self.cut_links)

    def clog(self, link: tuple[EndT, EndT], until: Micros) -> None:
        """Hold back the link's traffic until the given time, or later if already clogged."""
        self._clogged[link] = max(until, self._clogged.get(link, 0))

    def slow_down(self, links: Iterable[tuple[EndT, EndT]], factor: int) -> None:
        """Multiply the latency of the links by `factor`; 1 restores it."""
        self._slow.update(dict.fromkeys(links, factor))

    def heal(self) -> None:
        for faults in (self._cuts, self._clogged, self._slow):
            faults.clear()
        self.on_cut([])

    def latency_with_faults_us(self, link: tuple[EndT, EndT], delay_us: Micros) -> Micros:
        """Return a message's latency on a link: `delay_us`, adjusted for slowdown and clog."""
        if not (self._clogged or self._slow):
            return delay_us
        clogged_us = self._clogged.get(link, 0) - self._scheduler.now
        return delay_us * self._slow.get(link, 1) + max(0, clogged_us)
