"""Which links between nodes are cut, clogged and slow, at both levels."""

from collections.abc import Callable, Hashable, Iterable
from typing import Generic, TypeVar

from leto.raft.types import Micros
from leto_sim.world.time import Scheduler

EndT = TypeVar("EndT", bound=Hashable)


class Links(Generic[EndT]):
    def __init__(self, scheduler: Scheduler) -> None:
        # For a recording: told of all links that are cut, whenever that changes.
        self.on_cut: Callable[[list[tuple[EndT, EndT]]], None] = lambda _: None
        self._scheduler = scheduler
        self._cuts: dict[tuple[EndT, EndT], int] = {}  # and how often it was cut
        self._clogged: dict[tuple[EndT, EndT], Micros] = {}  # until then
        self._slow: dict[tuple[EndT, EndT], int] = {}  # times as long

    @property
    def cut_links(self) -> list[tuple[EndT, EndT]]:
        return list(self._cuts)

    def cut(self, links: Iterable[tuple[EndT, EndT]]) -> None:
        """Lets nothing pass on these links, until `restore` was called as often."""
        for link in links:
            self._cuts[link] = self._cuts.get(link, 0) + 1
        self.on_cut(self.cut_links)

    def restore(self, links: Iterable[tuple[EndT, EndT]]) -> None:
        for link in links:
            times = self._cuts.pop(link, 0)
            if times > 1:
                self._cuts[link] = times - 1
        self.on_cut(self.cut_links)

    def clog(self, link: tuple[EndT, EndT], until: Micros) -> None:
        self._clogged[link] = max(until, self._clogged.get(link, 0))

    def slow_down(self, links: Iterable[tuple[EndT, EndT]], factor: int) -> None:
        """Lets everything take so many times longer on these links; 1 is as before."""
        self._slow.update(dict.fromkeys(links, factor))

    def heal(self) -> None:
        for faults in (self._cuts, self._clogged, self._slow):
            faults.clear()
        self.on_cut([])

    def delayed_us(self, link: tuple[EndT, EndT], delay_us: Micros) -> Micros:
        clogged_us = self._clogged.get(link, 0) - self._scheduler.now
        return delay_us * self._slow.get(link, 1) + max(0, clogged_us)
