"""UDP sockets. A datagram may be lost, duplicated, or overtaken by a later one."""

import errno
from collections import deque
from socket import SOCK_DGRAM
from typing import Any, Final

from leto_sim.hosts.errors import os_error
from leto_sim.hosts.network.base import (
    ANY,
    FAILED,
    HUNG_UP,
    INPUT_ENDED,
    LOCAL_NAMES,
    LOOPBACK,
    READABLE,
    UNBOUND,
    WRITABLE,
    Address,
    Endpoint,
    SocketTable,
    check_address,
)
from leto_sim.hosts.points import SEND
from leto_sim.hosts.threads import PointKind
from leto_sim.world.time import SECOND

_DATAGRAM_BYTES_MAX: Final = 65_507
_DATAGRAMS_QUEUED_MAX: Final = 1_000
_LINK_QUEUE_MAX_US: Final = SECOND  # a throttled link drops datagrams that would wait longer


class DatagramEndpoint(Endpoint):
    """The queue of arrived datagrams, which UDP and Unix sockets have in common."""

    kind = SOCK_DGRAM

    def __init__(self, table: SocketTable) -> None:
        super().__init__(table)
        self.queue: deque[tuple[bytes, object]] = deque()
        self.is_read_shut = self.is_write_shut = False

    @property
    def is_full(self) -> bool:
        return len(self.queue) >= _DATAGRAMS_QUEUED_MAX

    def events(self) -> int:
        return (
            WRITABLE
            | READABLE * bool(self.queue)
            | FAILED * bool(self.error)
            | (READABLE | INPUT_ENDED) * self.is_read_shut
            | HUNG_UP * (self.is_read_shut and self.is_write_shut)
        )

    def receive(self, size: int, *, peek: bool) -> tuple[bytes, object]:
        self.raise_pending_error()
        if not self.queue:
            if self.is_read_shut and not self.is_nonblocking:
                return b"", None
            raise os_error(errno.EAGAIN)
        data, source = self.queue[0] if peek else self.queue.popleft()
        return data[:size], source

    def readable_bytes(self) -> int:
        return len(self.queue[0][0]) if self.queue else 0

    def shut_down(self, *, reading: bool, writing: bool) -> None:
        self.is_read_shut |= reading
        self.is_write_shut |= writing
        self.notify()


class UdpEndpoint(DatagramEndpoint):
    """A UDP socket."""

    _remote: Address | None = None

    def peer_address(self) -> object:
        return self._remote or super().peer_address()

    def connect(self, address: Any) -> None:  # noqa: ANN401
        """Set the default destination, and bind to a free port if the socket is not bound yet."""
        self._remote = self._resolve(address)
        if self.local == UNBOUND:
            self.bind((LOOPBACK if self._remote[0] == LOOPBACK else self.table.host, 0))

    def shut_down(self, *, reading: bool, writing: bool) -> None:
        super().shut_down(reading=reading, writing=writing)
        self.peer_address()  # Linux reports `ENOTCONN` only afterwards

    def send(self, data: bytes, address: Any = None) -> int:  # noqa: ANN401
        """Send a datagram, binding to a free port if necessary, and return its size."""
        if self.local == UNBOUND:
            self.bind(UNBOUND)
        target = self._remote if address is None else self._resolve(address)
        if target is None:
            raise os_error(errno.EDESTADDRREQ)
        if len(data) > _DATAGRAM_BYTES_MAX:
            raise os_error(errno.EMSGSIZE)
        self.raise_pending_error()
        if self.is_write_shut:
            raise os_error(errno.EPIPE)
        self.table.process.reach(PointKind.EFFECT, SEND, peer=target[0])
        self._transmit(data, target)
        return len(data)

    def _transmit(self, data: bytes, target: Address) -> None:
        network, host = self.table.network, self.table.host
        number, rng = next(network.datagram_numbers), network.datagram_rng
        is_loopback = target[0] == LOOPBACK
        link = host, host if is_loopback else target[0]
        source = LOOPBACK if is_loopback else host, self.local[1]
        network.observer.on_datagram_sent(number, *link, data)
        if network.streams.is_blocked(link) or (not is_loopback and rng.random() < network.loss):
            return

        def arrive() -> None:
            if network.streams.is_blocked(link):
                return
            receiver = network.bindings.get((self.kind, link[1], target[1]))
            if not isinstance(receiver, UdpEndpoint) or not receiver.accepts(source, target):
                if self._remote == target and not network.streams.is_blocked(link[::-1]):
                    self.error = errno.ECONNREFUSED  # by ICMP, which only a connected socket gets
                    self.notify()
            elif not receiver.is_full:
                network.observer.on_datagram_arrived(number, receiver.table, data)
                receiver.queue.append((data, source))
                receiver.notify()

        sent_at_us = network.scheduler.now
        if bytes_per_second := network.streams.bandwidth_of(link):
            sent_at_us = max(sent_at_us, network.datagrams_sent_at_us.get(link, 0))
            if sent_at_us - network.scheduler.now > _LINK_QUEUE_MAX_US:
                return
            sent_at_us += len(data) * SECOND // bytes_per_second
            network.datagrams_sent_at_us[link] = sent_at_us
        for _ in range(1 + (not is_loopback and rng.random() < network.duplication)):
            network.scheduler.at(sent_at_us + network.streams.draw_delay_us(link), arrive)

    def accepts(self, source: Address, target: Address) -> bool:
        """Return whether the socket is bound to `target`, and is not connected to another peer."""
        return self.local[0] in {ANY, target[0]} and self._remote in {None, source}

    def _resolve(self, address: object) -> Address:
        """Return the IP address and port to which a datagram for the named host is sent."""
        name, port = check_address(address)
        return (LOOPBACK, port) if name in LOCAL_NAMES else self.table.resolve(name, port)[0]
