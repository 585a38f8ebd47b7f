"""The simulated network between hosts: names, bound ports and UDP, on top of simulated TCP."""

from collections.abc import Callable, Sequence
from itertools import count
from typing import TYPE_CHECKING, Final, TypeAlias

from leto.server.world import ServerEvent
from leto_sim.server_level.network import ConnectionEnd, Pipe, StreamNetwork
from leto_sim.world.randomness import stream
from leto_sim.world.time import Scheduler

if TYPE_CHECKING:
    from leto_sim.hosts.endpoints import DatagramEndpoint, Endpoint
    from leto_sim.hosts.process import Process

Address: TypeAlias = tuple[str, int]
Resolver: TypeAlias = Callable[[str, int], Sequence[Address]]
"""A name server: it returns the addresses to try for a name and a port, or none."""

ANY: Final = "0.0.0.0"  # noqa: S104 - a simulated address
LOOPBACK: Final = "127.0.0.1"
LOCAL_NAMES: Final = {"": ANY, ANY: ANY, "::": ANY} | dict.fromkeys(
    (LOOPBACK, "localhost", "::1"), LOOPBACK
)
"""The names by which a host refers to itself, and the IPv4 address that each stands for."""


class TrafficObserver:
    """An observer of what processes send and receive, which may also inject faults."""

    def on_send(self, process: "Process", end: ConnectionEnd, data: bytes) -> None:
        """Observe data before it is sent on a connection."""

    def on_event(self, process: "Process", event: ServerEvent) -> bool:  # noqa: ARG002
        """Observe a network event on a connection; return whether to deliver it."""
        return True

    def on_datagram_sent(self, number: int, source: str, target: str, data: bytes) -> None:
        """Observe a datagram between two IP addresses. `number` identifies it."""

    def on_datagram_arrived(self, number: int, process: "Process", data: bytes) -> None:
        """Observe the arrival of a datagram, or of a duplicate."""


class Network:
    """The connections, datagrams and ports of all hosts.

    Attributes:
        streams: The connections, and the links that datagrams share with them.
        bindings: The socket that is bound to each socket type, host and port.
        half_closed: The pipes whose last byte stands for the end of the stream, like TCP's FIN.
        loss: The probability that a datagram is lost.
        duplication: The probability that a datagram arrives twice.
    """

    def __init__(
        self,
        scheduler: Scheduler,
        seed: int,
        streams: StreamNetwork,
        resolve: Resolver,
        observer: TrafficObserver,
    ) -> None:
        """Start without bound ports, packet loss or duplication.

        `streams` simulates TCP, `resolve` looks up host names, and `observer` sees all traffic.
        `bindings` maps (socket type, host, port) to the bound socket. `half_closed` has the
        connections' directions whose sender has shut down writing.
        """
        self.streams, self.resolve, self.observer = streams, resolve, observer
        self.bindings: dict[tuple[int, str, int], Endpoint] = {}
        self.half_closed: set[Pipe] = set()
        self.loss = self.duplication = 0.0
        self._scheduler = scheduler
        self._rng = stream(seed, "datagrams")
        self._datagram_numbers = count()

    def send_datagram(self, sender: "DatagramEndpoint", target: Address, payload: bytes) -> None:
        """Send a datagram, which may be lost, duplicated, or overtaken by a later one."""
        host, datagram_id = sender.table.host, next(self._datagram_numbers)
        is_loopback = target[0] == LOOPBACK
        link = host, host if is_loopback else target[0]
        source = LOOPBACK if is_loopback else host, sender.local[1]
        self.observer.on_datagram_sent(datagram_id, *link, payload)
        if self.streams.is_blocked(link) or (not is_loopback and self._rng.random() < self.loss):
            return

        def arrive() -> None:
            receiver = self.bindings.get((sender.kind, link[1], target[1]))
            is_bound = receiver is not None and receiver.local[0] in {ANY, target[0]}
            if receiver is not None and is_bound and not self.streams.is_blocked(link):
                self.observer.on_datagram_arrived(datagram_id, receiver.table.process, payload)
                receiver.on_datagram(payload, source)

        for _ in range(1 + (not is_loopback and self._rng.random() < self.duplication)):
            self._scheduler.after(self.streams.draw_delay_us(link), arrive)
