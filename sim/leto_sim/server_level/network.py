"""The network between whole servers: streams in order, cut anywhere, slow, half-open, reset.

A cut link loses no bytes of a connection that outlives it, only the news that one has ended.
Chance on a link does not depend on faults: without one of them, the others strike as before.
"""

from collections import deque
from collections.abc import Callable, Iterable
from itertools import count
from random import Random
from typing import Final, TypeAlias

import attrs

from leto.raft.types import Micros
from leto.server import world
from leto_sim.world.links import Links
from leto_sim.world.randomness import Draws, exponential_us, probability_threshold
from leto_sim.world.time import Scheduler

DIAL_TIMEOUT_US: Final = 2_000_000
RESET_AT_EXIT_PROBABILITY: Final = 0.5
END_OF_STREAM: Final = b""  # travels behind the last byte of a connection closed in good order
_REFUSED: Final = "connection refused"

Link: TypeAlias = tuple[str, str]  # from one host to another


@attrs.frozen(kw_only=True)
class StreamConditions:
    delay_least_us: int = 100
    delay_tail_us: int = 200
    slow_chance: float = 0.0  # of a piece to be as late as a lost packet makes it
    slow_us: int = 200_000
    cut_chance: float = 0.1  # of a piece to be cut at a random place
    window_bytes: int = 256 * 1024  # under way or unread; more waits in the sender
    # Until a dial along a link that is cut fails: a router may say so soon.
    unreachable_us: int = DIAL_TIMEOUT_US


class _LinkRng:
    def __init__(self, seed: int, link: Link) -> None:
        self._delay_draws = Draws(seed, "stream", *link)
        self._chunk_draws = Draws(seed, "cuts", *link)
        self._delay_count = self._chunk_count = 0

    def draw_delays(self, weather: StreamConditions) -> tuple[Micros, Micros]:
        """How long the next thing that travels takes, and how much later it is by bad luck."""
        self._delay_count += 1
        roll = self._delay_draws.roll(self._delay_count)
        is_late = weather.slow_chance and roll[1] < probability_threshold(weather.slow_chance)
        delay_us = weather.delay_least_us + exponential_us(weather.delay_tail_us, roll[0])
        return delay_us, roll[2] % (weather.slow_us + 1) if is_late else 0

    def draw_chunk_bytes(self, weather: StreamConditions, size: int) -> int:
        self._chunk_count += 1
        if weather.cut_chance:
            roll = self._chunk_draws.roll(self._chunk_count)
            if roll[0] < probability_threshold(weather.cut_chance):
                return 1 + roll[1] % size
        return size


class Sockets:
    def __init__(self, host: str, deliver: Callable[[world.Fact], None]) -> None:
        self.host = host
        self.deliver = deliver
        self.is_frozen = False  # the process is stopped: it reads nothing
        self.is_closed = False  # the process has ended
        self.ends: dict[world.ConnectionId, ConnectionEnd] = {}
        self.connection_ids = count(1)  # of connections


@attrs.define(eq=False)
class Pipe:
    source: "ConnectionEnd"
    target: "ConnectionEnd"
    link: Link
    last_arrival: Micros
    unsent: bytearray = attrs.field(factory=bytearray)
    in_flight: int = 0  # bytes under way, waiting, or unread
    waiting: deque[bytes] = attrs.field(factory=deque[bytes])  # behind a blocked link
    is_source_dead: bool = False  # with its source's host: what is under way is sent only once
    is_broken: bool = False  # something was lost, so that nothing behind it arrives
    is_closing: bool = False  # nothing is transmitted any more; what is unsent still leaves


@attrs.define(eq=False)
class ConnectionEnd:
    sockets: Sockets
    connection: world.ConnectionId = attrs.field(init=False)
    incoming: Pipe = attrs.field(init=False)
    outgoing: Pipe = attrs.field(init=False)
    unread: deque[bytes] = attrs.field(factory=deque[bytes])
    is_announced: bool = True  # its owner knows of it
    is_paused: bool = False
    is_gone: bool = False

    def __attrs_post_init__(self) -> None:
        self.connection = world.ConnectionId(next(self.sockets.connection_ids))
        self.sockets.ends[self.connection] = self

    @property
    def peer(self) -> "ConnectionEnd":
        return self.outgoing.target


@attrs.frozen
class _Dial:
    id: world.DialId
    sockets: Sockets
    local: str
    address: str
    forward_link: Link

    @property
    def return_link(self) -> Link:
        return self.forward_link[::-1]


class StreamNetwork(Links[str]):
    def __init__(self, scheduler: Scheduler, seed: int, conditions: StreamConditions) -> None:
        super().__init__(scheduler)
        self.conditions = conditions
        self.on_reset: Callable[[str, str], None] = lambda _one, _other: None  # for a recording
        self._seed = seed
        self._link_rngs: dict[Link, _LinkRng] = {}
        self._powered_off: dict[str, None] = {}  # hosts without power
        self._listeners: dict[str, tuple[Sockets, world.Port]] = {}
        self._pipes: dict[Link, list[Pipe]] = {}
        self._dial_count = 0

    # --- what a process orders -----------------------------------------------------------

    def listen(self, sockets: Sockets, port: world.Port, address: str) -> None:
        self._listeners[address] = (sockets, port)

    def dial(self, sockets: Sockets, dial: world.DialId, address: str) -> None:
        self._dial_count += 1
        local = f"{sockets.host}:{40_000 + self._dial_count}"
        forth = (sockets.host, address.rpartition(":")[0])
        self._send_dial_packet(
            _Dial(dial, sockets, local, address, forth), forth, self._on_dial_arrived
        )

    def transmit(self, sockets: Sockets, connection: world.ConnectionId, data: bytes) -> None:
        """Sends bytes; in vain if the connection has ended and its owner does not know yet."""
        end = sockets.ends.get(connection)
        if end is None or end.outgoing.is_closing or not data:
            return
        pipe = end.outgoing
        has_waited = bool(pipe.unsent)  # it may leave now: the weather has changed
        pipe.unsent += data
        self._pump(pipe)
        if pipe.unsent or has_waited:
            self._scheduler.after(0, self._report_backlog, end)

    def pause(self, sockets: Sockets, connection: world.ConnectionId) -> None:
        if end := sockets.ends.get(connection):
            end.is_paused = True

    def resume(self, sockets: Sockets, connection: world.ConnectionId) -> None:
        if end := sockets.ends.get(connection):
            end.is_paused = False
            self._scheduler.after(0, self._read, end)

    def close(self, sockets: Sockets, connection: world.ConnectionId, *, abort: bool) -> None:
        """Ends the connection at once, or when what was transmitted has left."""
        end = sockets.ends.get(connection)
        if end is None:
            return
        end.is_paused = True
        if abort:
            end.outgoing.is_closing = True
            self._reset_peer(end)
            self._scheduler.after(0, self._close_and_notify, end, "aborted here")
        elif not end.outgoing.is_closing:
            end.outgoing.is_closing = True
            self._pump(end.outgoing)

    # --- what happens to a process -------------------------------------------------------

    def thaw(self, sockets: Sockets) -> None:
        sockets.is_frozen = False
        for end in list(sockets.ends.values()):
            self._read(end)

    def end_process(self, sockets: Sockets, rng: Random) -> None:
        """The process has ended; its operating system says so to each peer, well or badly."""
        self._stop_listening(sockets)
        for end in list(sockets.ends.values()):
            if end.unread or rng.random() < RESET_AT_EXIT_PROBABILITY:
                self._reset_peer(end)
            else:  # what the operating system holds still leaves, and then the end
                end.outgoing.unsent.clear()
                self._send(end.outgoing, END_OF_STREAM)
            self._discard_end(end)

    def cut_power(self, sockets: Sockets | None, host: str) -> None:
        """The host is gone with all that its operating system held; no peer is told."""
        self._powered_off[host] = None
        if sockets is not None:
            self._stop_listening(sockets)
            for end in list(sockets.ends.values()):
                self._drop_unsent(end.outgoing)
                end.outgoing.is_source_dead = True
                self._discard_end(end)

    def restore_power(self, host: str) -> None:
        self._powered_off.pop(host, None)
        self._resend(lambda link: host in link)

    # --- what happens to links -----------------------------------------------------------

    def restore(self, links: Iterable[Link]) -> None:
        for link in links:
            was_cut = link in self._cuts
            super().restore([link])
            if was_cut and link not in self._cuts:
                self._resend({link, link[::-1]}.__contains__)

    def heal(self) -> None:
        links = self.cut_links
        super().heal()
        for link in links:
            self._resend({link, link[::-1]}.__contains__)

    def reset(self, one: str, other: str) -> None:
        """Breaks every connection between two hosts; each end loses what it has not read."""
        for pipe in [*self._pipes.get((one, other), ()), *self._pipes.get((other, one), ())]:
            delay = self._delay_us((one, other))
            self._scheduler.after(
                delay, self._close_and_notify, pipe.target, "connection reset by the network"
            )
        self.on_reset(one, other)

    def _is_blocked(self, link: Link) -> bool:
        return link in self._cuts or link[0] in self._powered_off or link[1] in self._powered_off

    def _rng_for(self, link: Link) -> _LinkRng:
        if link not in self._link_rngs:
            self._link_rngs[link] = _LinkRng(self._seed, link)
        return self._link_rngs[link]

    def _delay_us(self, link: Link) -> Micros:
        delay_us, late_us = self._rng_for(link).draw_delays(self.conditions)
        return self.delayed_us(link, delay_us) + late_us

    def _resend(self, concerns: Callable[[Link], bool]) -> None:
        for link, pipes in list(self._pipes.items()):
            if concerns(link):
                for pipe in pipes:
                    delay = self._delay_us(pipe.link)
                    self._scheduler.after(delay, self._deliver_waiting, pipe)

    def _deliver_waiting(self, pipe: Pipe) -> None:
        for _ in range(len(pipe.waiting)):
            if self._is_blocked(pipe.link):
                return
            self._deliver(pipe, pipe.waiting.popleft())

    # --- connecting ----------------------------------------------------------------------

    def _send_dial_packet(self, dial: _Dial, link: Link, perform: Callable[[_Dial], None]) -> None:
        """Something travels on which a dial waits, unless it takes longer than that."""
        delay = self._delay_us(link)
        if delay < DIAL_TIMEOUT_US:
            self._scheduler.after(delay, perform, dial)
        else:
            self._scheduler.after(DIAL_TIMEOUT_US, self._fail_dial, dial)

    def _on_dial_arrived(self, dial: _Dial) -> None:
        if self._is_blocked(dial.forward_link):
            self._scheduler.after(self.conditions.unreachable_us, self._fail_dial, dial)
            return
        if dial.sockets.is_closed:
            return
        if dial.address not in self._listeners:
            self._send_dial_packet(dial, dial.return_link, self._on_refusal_arrived)
            return
        accepting, port = self._listeners[dial.address]
        accepted, dialled = (
            ConnectionEnd(accepting),
            ConnectionEnd(dial.sockets, is_announced=False, is_paused=True),
        )
        now = self._scheduler.now
        known_at = now + self._delay_us(dial.return_link)
        dialled.outgoing = accepted.incoming = Pipe(dialled, accepted, dial.forward_link, now)
        accepted.outgoing = dialled.incoming = Pipe(accepted, dialled, dial.return_link, known_at)
        for pipe in (dialled.outgoing, accepted.outgoing):
            self._pipes.setdefault(pipe.link, []).append(pipe)
        fact = world.ConnectionAccepted(accepted.connection, port, dial.address, dial.local)
        accepting.deliver(fact)
        arrival = accepted.outgoing.last_arrival  # behind what was transmitted at once
        if arrival < now + DIAL_TIMEOUT_US:
            self._scheduler.at(arrival, self._on_accept_arrived, dial, dialled)
        else:
            self._scheduler.after(DIAL_TIMEOUT_US, self._on_dial_timeout, dial, dialled)

    def _on_accept_arrived(self, dial: _Dial, end: ConnectionEnd) -> None:
        if end.is_gone:  # reset, or its process has ended
            self._fail_dial(dial, "connection reset")
        elif self._is_blocked(end.incoming.link):
            self._discard_end(end)
            self._scheduler.after(self.conditions.unreachable_us, self._fail_dial, dial)
        else:
            end.is_announced = True
            end.is_paused = False
            fact = world.ConnectionDialled(dial.id, end.connection, dial.local, dial.address)
            end.sockets.deliver(fact)
            self._read(end)

    def _on_refusal_arrived(self, dial: _Dial) -> None:
        if self._is_blocked(dial.return_link):
            self._scheduler.after(self.conditions.unreachable_us, self._fail_dial, dial)
        else:
            self._fail_dial(dial, _REFUSED)

    def _on_dial_timeout(self, dial: _Dial, end: ConnectionEnd) -> None:
        if not end.is_gone:
            self._reset_peer(end)
            self._discard_end(end)
        self._fail_dial(dial)

    def _fail_dial(self, dial: _Dial, reason: str = "timed out") -> None:
        if not dial.sockets.is_closed:
            dial.sockets.deliver(world.DialFailed(dial.id, reason, refused=reason == _REFUSED))

    def _stop_listening(self, sockets: Sockets) -> None:
        sockets.is_closed = True
        for address, (listening, _) in list(self._listeners.items()):
            if listening is sockets:
                del self._listeners[address]

    # --- carrying ------------------------------------------------------------------------

    def _pump(self, pipe: Pipe) -> None:
        while pipe.unsent and pipe.in_flight < self.conditions.window_bytes:
            room = self.conditions.window_bytes - pipe.in_flight
            size = self._rng_for(pipe.link).draw_chunk_bytes(
                self.conditions, min(len(pipe.unsent), room)
            )
            piece = bytes(pipe.unsent[:size])
            del pipe.unsent[:size]
            self._send(pipe, piece)
        if pipe.is_closing and not pipe.unsent:
            self._send(pipe, END_OF_STREAM)
            self._scheduler.after(0, self._close_locally, pipe.source)

    def _send(self, pipe: Pipe, piece: bytes) -> None:
        pipe.in_flight += len(piece)
        arrival = self._scheduler.now + self._delay_us(pipe.link)
        pipe.last_arrival = arrival = max(arrival, pipe.last_arrival)
        self._scheduler.at(arrival, self._on_chunk_arrived, pipe, piece)

    def _on_chunk_arrived(self, pipe: Pipe, piece: bytes) -> None:
        if pipe.is_broken:
            return
        if not (pipe.waiting or self._is_blocked(pipe.link)):
            self._deliver(pipe, piece)
        elif pipe.is_source_dead:
            pipe.is_broken = True
        else:
            pipe.waiting.append(piece)

    def _deliver(self, pipe: Pipe, piece: bytes) -> None:
        target = pipe.target
        if not target.is_gone:
            target.unread.append(piece)
            self._read(target)
        elif self._is_blocked(target.outgoing.link):
            pipe.waiting.append(piece)  # the answer "there is no such connection" is lost
        else:
            self._reset_peer(target)

    def _read(self, end: ConnectionEnd) -> None:
        while end.unread and not (end.is_paused or end.is_gone or end.sockets.is_frozen):
            data = end.unread.popleft()
            if data == END_OF_STREAM:
                self._close_and_notify(end, "closed by the other side")
                return
            if end.unread:  # all is read at once, up to the end of the stream if that has come
                pieces = [data]
                while end.unread and end.unread[0] != END_OF_STREAM:
                    pieces.append(end.unread.popleft())
                data = b"".join(pieces)
            incoming = end.incoming
            incoming.in_flight -= len(data)
            if incoming.unsent and not incoming.source.is_gone:  # the window is open again
                self._pump(incoming)
                if not incoming.unsent:
                    self._scheduler.after(0, self._report_backlog, incoming.source)
            end.sockets.deliver(world.BytesReceived(end.connection, data))

    def _report_backlog(self, end: ConnectionEnd) -> None:
        if not (end.is_gone or end.outgoing.is_closing):
            end.sockets.deliver(world.OutputBacklog(end.connection, len(end.outgoing.unsent)))

    # --- ending --------------------------------------------------------------------------

    def _reset_peer(self, end: ConnectionEnd) -> None:
        """Tells the other end that this one is no more: it may overtake what is under way."""
        self._drop_unsent(end.outgoing)
        delay = self._delay_us(end.outgoing.link)
        self._scheduler.after(delay, self._on_reset_arrived, end)

    def _on_reset_arrived(self, sender: ConnectionEnd) -> None:
        if not self._is_blocked(sender.outgoing.link):
            self._close_and_notify(sender.peer, "connection reset by peer")

    def _close_locally(self, end: ConnectionEnd) -> None:
        if end.unread:
            # As every TCP: closing with input unread resets the connection, and the reset may
            # overtake the last bytes sent.
            self._reset_peer(end)
        self._close_and_notify(end, "closed here")

    def _close_and_notify(self, end: ConnectionEnd, reason: str) -> None:
        if not end.is_gone:
            self._discard_end(end)
            if end.is_announced:
                end.sockets.deliver(world.ConnectionClosed(end.connection, reason))

    def _discard_end(self, end: ConnectionEnd) -> None:
        end.is_gone = True
        end.unread.clear()
        end.sockets.ends.pop(end.connection, None)
        if end.peer.is_gone:
            for pipe in (end.outgoing, end.incoming):
                self._pipes[pipe.link].remove(pipe)

    def _drop_unsent(self, pipe: Pipe) -> None:
        pipe.unsent.clear()
        # What is on its way behind a lost piece is as lost as that.
        pipe.is_broken = pipe.is_broken or bool(pipe.waiting)
        pipe.waiting.clear()
