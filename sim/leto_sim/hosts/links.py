"""The faults of the links between hosts, each with a line in the journal."""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final, Protocol

import attrs

from leto.raft.types import Micros
from leto_sim.hosts.journal import HostJournal
from leto_sim.hosts.network.base import Network
from leto_sim.nemesis.interpreter import Link, Undo
from leto_sim.world.time import format_duration

NETWORK: Final = "network"
"""The source of the journal's entries about links."""


class Addressable(Protocol):
    name: str
    address: str


class HostLinks:
    """The links of one world. Their ends are known by their names.

    Attributes:
        servers: The address of each machine that is not a host.
    """

    def __init__(
        self, hosts: Sequence[Addressable], network: Network, journal: HostJournal
    ) -> None:
        self.servers: dict[str, str] = {}
        self._hosts, self._network, self._streams = hosts, network, network.streams
        self._journal = journal
        self._usual_tail_us = network.streams.conditions.delay_tail_us
        self._is_degraded = self._may_be_slow = False

    @property
    def addresses(self) -> dict[str, str]:
        return {host.name: host.address for host in self._hosts} | self.servers

    def peers_of(self, name: str) -> list[str]:
        return [peer for peer in self.addresses if peer != name]

    def partition(
        self, side: Iterable[str], other_side: Sequence[str], *, one_way: bool = False
    ) -> Undo:
        """Cut the links between two groups."""
        links = [(source, target) for source in side for target in other_side]
        return self.cut(links if one_way else links + [link[::-1] for link in links])

    def cut(self, links: Sequence[Link]) -> Undo:
        self._change(links, self._streams.cut, "cuts {}")
        return partial(self._change, links, self._streams.restore, "restores {}")

    def clog(self, link: Link, for_us: Micros) -> None:
        self._may_be_slow, until_us = True, self._network.scheduler.now + for_us
        text = f"clogs {{}} for {format_duration(for_us)}"
        self._change([link], lambda ends: self._streams.clog(ends[0], until_us), text)

    def slow_down(self, links: Sequence[Link], factor: int) -> Undo:
        self._may_be_slow, apply = True, self._streams.slow_down
        self._change(links, partial(apply, factor=factor), f"makes {{}} {factor} times as slow")
        return partial(self._change, links, partial(apply, factor=1), "speeds up {} again")

    def throttle(self, links: Sequence[Link], bytes_per_second: int) -> Undo:
        self._may_be_slow, apply = True, self._streams.throttle
        text = f"limits {{}} to {bytes_per_second:,} bytes per second"
        self._change(links, lambda ends: apply(ends, bytes_per_second), text)
        return partial(self._change, links, lambda ends: apply(ends, 0), "stops limiting {}")

    def reset_connections(self, name: str) -> None:
        addresses, peers = self.addresses, self.peers_of(name)
        for peer in peers:
            self._streams.reset(addresses[name], addresses[peer])
        if peers:
            self._journal.record(name, "loses its connections to other hosts")

    def degrade(self, loss: float, duplication: float = 0.0, delay_tail_us: Micros = 0) -> None:
        """Lose and duplicate datagrams, delay TCP by retransmissions, and vary all delays."""
        self._is_degraded = bool(loss or duplication or delay_tail_us)
        self._network.loss, self._network.duplication = loss, duplication
        self._streams.conditions = attrs.evolve(
            self._streams.conditions,
            slow_chance=loss,
            delay_tail_us=delay_tail_us or self._usual_tail_us,
        )
        text = f"loses {loss:.0%} of packets" if self._is_degraded else "stops losing packets"
        self._journal.record(NETWORK, text)

    def end_degradation(self) -> None:
        if self._is_degraded:
            self.degrade(0)

    def heal(self) -> None:
        if self._streams.cut_links or self._may_be_slow:
            self._may_be_slow = False
            self._streams.heal()
            self._journal.record(NETWORK, "restores all links")
        self.end_degradation()

    def _change(
        self, links: Sequence[Link], apply: Callable[[Sequence[Link]], None], template: str
    ) -> None:
        if links:
            addresses = self.addresses
            apply([(addresses[source], addresses[target]) for source, target in links])
            self._journal.record(NETWORK, template.format(_describe(links)))


def _describe(links: Sequence[Link]) -> str:
    """Describe links briefly, as in `the links between n1 and n2 n3`."""
    sources_by_targets: dict[str, list[str]] = {}
    for name in dict.fromkeys(source for source, _ in links):
        targets = " ".join(sorted({target for source, target in links if source == name}))
        sources_by_targets.setdefault(targets, []).append(name)
    groups = [(" ".join(sorted(names)), targets) for targets, names in sources_by_targets.items()]
    if groups[1:] == [groups[0][::-1]]:
        return "the links between " + " and ".join(groups[0])
    return "the links " + ", ".join(f"from {sources} to {targets}" for sources, targets in groups)
