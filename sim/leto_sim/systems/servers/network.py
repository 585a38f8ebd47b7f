"""A TCP-like network of ordered streams, which can be fragmented, slow, half-open or reset.

A host is an IP address, a link is one direction between two hosts, and a dial is a connection
attempt. Processes are notified by events of the type `ServerEvent`.

A cut link delays the bytes of a connection that outlives the cut, but loses none. It can lose the
notice that a connection has ended. Each link's random numbers are independent of the faults, so
removing one fault leaves the effects of the others unchanged.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterable
from itertools import count
from random import Random
from typing import Final, TypeAlias

import attrs

from leto.raft.types import Micros
from leto.server import world
from leto_sim.world.links import Links
from leto_sim.world.randomness import Draws, exponential_us, probability_threshold
from leto_sim.world.time import SECOND, Scheduler

DIAL_TIMEOUT_US: Final = 2_000_000
RESET_AT_EXIT_PROBABILITY: Final = 0.5
END_OF_STREAM: Final = b""  # follows the last byte of a gracefully closed connection
_PACKET_US: Final = 100_000  # however slow a link is, some bytes arrive this often
_REFUSED: Final = "connection refused"

Link: TypeAlias = tuple[str, str]  # (source host, target host)


@attrs.frozen(kw_only=True)
class StreamConditions:
    """The latency, bandwidth, fragmentation and window size of all connections."""

    delay_least_us: int = 100
    delay_tail_us: int = 200
    slow_chance: float = 0.0  # probability that a chunk is delayed, as by a retransmission
    slow_us: int = 200_000
    cut_chance: float = 0.1  # probability that a chunk is split at a random offset
    window_bytes: int = 256 * 1024  # limits bytes in flight or unread; the sender buffers more
    # How long a dial over a cut link takes to fail. A router may report this early.
    unreachable_us: int = DIAL_TIMEOUT_US
    bytes_per_second: int = 0  # of each link, which its connections share; 0: unlimited


class _LinkRng:
    """The random delays and chunk sizes of one link."""

    def __init__(self, seed: int, link: Link) -> None:
        self._delay_draws = Draws(seed, "stream", *link)
        self._chunk_draws = Draws(seed, "cuts", *link)
        self._delay_count = self._chunk_count = 0

    def draw_delays(self, conditions: StreamConditions) -> tuple[Micros, Micros]:
        """Return the next packet's normal delay, and its extra retransmission delay or 0.

        `roll` is a tuple of random integers. A retransmission has the probability `slow_chance`,
        and takes up to `slow_us`.
        """
        self._delay_count += 1
        roll = self._delay_draws.roll(self._delay_count)
        is_retransmitted = conditions.slow_chance and roll[1] < probability_threshold(
            conditions.slow_chance
        )
        delay_us = conditions.delay_least_us + exponential_us(conditions.delay_tail_us, roll[0])
        return delay_us, roll[2] % (conditions.slow_us + 1) if is_retransmitted else 0

    def draw_chunk_bytes(self, conditions: StreamConditions, size: int) -> int:
        """Return how many of `size` available bytes go into the next chunk.

        With the probability `cut_chance`, that is a random part instead of all. `roll` is a tuple
        of random integers.
        """
        self._chunk_count += 1
        if conditions.cut_chance:
            roll = self._chunk_draws.roll(self._chunk_count)
            if roll[0] < probability_threshold(conditions.cut_chance):
                return 1 + roll[1] % size
        return size


class Sockets:
    """The open connections of one process, and the callback for its network events."""

    def __init__(self, host: str, deliver: Callable[[world.ServerEvent], None]) -> None:
        self.host = host
        self.deliver = deliver
        self.is_frozen = False  # the process is paused and reads nothing
        self.is_closed = False  # the process has ended
        self.ends: dict[world.ConnectionId, ConnectionEnd] = {}
        self.connection_ids = count(1)


@attrs.define(eq=False)
class Pipe:
    """One direction of a connection."""

    source: ConnectionEnd
    target: ConnectionEnd
    link: Link
    link_rng: _LinkRng
    last_arrival: Micros
    unsent: bytearray = attrs.field(factory=bytearray)
    in_flight: int = 0  # bytes in transit, waiting or unread
    waiting: deque[bytes] = attrs.field(factory=deque[bytes])  # chunks delayed by a blocked link
    is_source_dead: bool = False  # the sender lost power, so nothing is retransmitted
    is_broken: bool = False  # a chunk was lost, so no later one arrives
    is_closing: bool = False  # no new data is accepted; `unsent` is still sent
    is_half_closed: bool = False  # the sender is closing, but still reads


@attrs.define(eq=False)
class ConnectionEnd:
    """One process's end of a connection."""

    sockets: Sockets
    connection: world.ConnectionId = attrs.field(init=False)
    incoming: Pipe = attrs.field(init=False)
    outgoing: Pipe = attrs.field(init=False)
    unread: deque[bytes] = attrs.field(factory=deque[bytes])
    is_announced: bool = True  # the process has been notified of the connection
    is_paused: bool = False
    is_gone: bool = False

    def __attrs_post_init__(self) -> None:
        """Give this end a connection id, and register it with its process's sockets."""
        self.connection = world.ConnectionId(next(self.sockets.connection_ids))
        self.sockets.ends[self.connection] = self

    @property
    def peer(self) -> ConnectionEnd:
        """The other end of the connection."""
        return self.outgoing.target


@attrs.frozen
class _Dial:
    """A connection attempt."""

    id: world.DialId
    sockets: Sockets
    local: str
    address: str
    forward_link: Link

    @property
    def return_link(self) -> Link:
        """The link from the dialled host back to the dialling one."""
        return self.forward_link[::-1]


class StreamNetwork(Links[str]):
    """A simulated network of TCP-like connections between hosts."""

    def __init__(self, scheduler: Scheduler, seed: int, conditions: StreamConditions) -> None:
        super().__init__(scheduler)
        self.conditions = conditions
        self.on_reset: Callable[[str, str], None] = lambda _one, _other: None  # for recordings
        self.longest_delay_us: Micros = 0  # of any chunk so far, not counting blocked links
        self.sent_bytes = Counter[Link]()
        self._seed = seed
        self._link_rngs: dict[Link, _LinkRng] = {}
        self._powered_off: dict[str, None] = {}  # an ordered set of hosts
        self._listeners: dict[str, tuple[Sockets, world.Port]] = {}
        self._pipes: dict[Link, list[Pipe]] = {}
        self._dial_count = 0
        self._throttles: dict[Link, int] = {}  # bandwidths that replace that of `conditions`
        # The chunks that wait for each busy link, with the times at which they were sent.
        self._link_queues: dict[Link, deque[tuple[Pipe, bytes, Micros]]] = {}

    # --- Socket operations ---

    def listen(self, sockets: Sockets, port: world.Port, address: str) -> None:
        """Let the process that owns `sockets` accept connections at `address`."""
        self._listeners[address] = (sockets, port)

    def unlisten(self, address: str) -> None:
        self._listeners.pop(address, None)

    def dial(self, sockets: Sockets, dial: world.DialId, address: str, port: int = 0) -> None:
        """Start connecting to `address`, from `port` if that is given. An event has the result."""
        self._dial_count += 1
        local = f"{sockets.host}:{port or 40_000 + self._dial_count}"
        link = (sockets.host, address.rpartition(":")[0])
        self._send_dial_packet(
            _Dial(dial, sockets, local, address, link), link, self._on_dial_arrived
        )

    def transmit(self, sockets: Sockets, connection: world.ConnectionId, data: bytes) -> None:
        """Send bytes on a connection. They are dropped if the connection has already ended."""
        end = sockets.ends.get(connection)
        if end is None or end.outgoing.is_closing or not data:
            return
        pipe = end.outgoing
        had_backlog = bool(pipe.unsent)  # it may drain now, if the window has grown
        pipe.unsent += data
        self._send_buffered(pipe)
        if pipe.unsent or had_backlog:
            self._scheduler.after(0, self._report_backlog, end)

    def pause(self, sockets: Sockets, connection: world.ConnectionId) -> None:
        """Stop delivering the connection's incoming data to the process."""
        if end := sockets.ends.get(connection):
            end.is_paused = True

    def resume(self, sockets: Sockets, connection: world.ConnectionId) -> None:
        """Deliver the connection's incoming data again, starting with what is unread."""
        if end := sockets.ends.get(connection):
            end.is_paused = False
            self._scheduler.after(0, self._read, end)

    def close(self, sockets: Sockets, connection: world.ConnectionId, *, abort: bool) -> None:
        """Close a connection: at once with `abort`, otherwise after its buffered data is sent."""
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
            self._send_buffered(end.outgoing)

    def half_close(self, sockets: Sockets, connection: world.ConnectionId) -> None:
        """End a client's output after its buffered data is sent. The client keeps reading."""
        end = sockets.ends.get(connection)
        if end is not None and not end.outgoing.is_closing:
            end.outgoing.is_closing = end.outgoing.is_half_closed = True
            self._send_buffered(end.outgoing)

    # --- Process and host faults ---

    def thaw(self, sockets: Sockets) -> None:
        """Let a paused process read again, and deliver the data that arrived meanwhile."""
        sockets.is_frozen = False
        for end in list(sockets.ends.values()):
            self._read(end)

    def end_process(self, sockets: Sockets, rng: Random) -> None:
        """Close the connections of an ended process, each with either a reset or a normal close."""
        self._stop_listening(sockets)
        for end in list(sockets.ends.values()):
            if end.unread or rng.random() < RESET_AT_EXIT_PROBABILITY:
                self._reset_peer(end)
            else:  # data in flight still arrives, followed by the end of the stream
                end.outgoing.unsent.clear()
                self._send(end.outgoing, END_OF_STREAM)
            self._discard_end(end)

    def cut_power(self, sockets: Sockets | None, host: str) -> None:
        """Switch a host off: drop its connections and buffers without notifying any peer."""
        self._powered_off[host] = None
        if sockets is not None:
            self._stop_listening(sockets)
            for end in list(sockets.ends.values()):
                self._drop_unsent(end.outgoing)
                end.outgoing.is_source_dead = True
                self._discard_end(end)

    def restore_power(self, host: str) -> None:
        """Switch a host on again, and retransmit the chunks that were waiting for it."""
        self._powered_off.pop(host, None)
        self._resend(lambda link: host in link)

    # --- Link faults ---

    def restore(self, links: Iterable[Link]) -> None:
        """Undo one cut of each link, and retransmit on the links that are now open."""
        for link in links:
            was_cut = link in self._cuts
            super().restore([link])
            if was_cut and link not in self._cuts:
                self._resend({link, link[::-1]}.__contains__)

    def throttle(self, links: Iterable[Link], bytes_per_second: int) -> None:
        """Give the links this bandwidth; 0 restores the usual one."""
        self._throttles.update(dict.fromkeys(links, bytes_per_second))

    def heal(self) -> None:
        """Repair all links, and retransmit on those that were cut."""
        self._throttles.clear()
        links = self.cut_links
        super().heal()
        for link in links:
            self._resend({link, link[::-1]}.__contains__)

    def reset(self, host_a: str, host_b: str) -> None:
        """Reset every connection between two hosts. Each end loses its unread data."""
        for pipe in [
            *self._pipes.get((host_a, host_b), ()),
            *self._pipes.get((host_b, host_a), ()),
        ]:
            delay = self.draw_delay_us((host_a, host_b))
            self._scheduler.after(
                delay, self._close_and_notify, pipe.target, "connection reset by the network"
            )
        self.on_reset(host_a, host_b)

    def is_blocked(self, link: Link) -> bool:
        """Return whether the link is cut, or one of its hosts is switched off."""
        return link in self._cuts or link[0] in self._powered_off or link[1] in self._powered_off

    def _rng_for(self, link: Link) -> _LinkRng:
        """Return the link's own source of random delays and chunk sizes, creating it if needed."""
        if link not in self._link_rngs:
            self._link_rngs[link] = _LinkRng(self._seed, link)
        return self._link_rngs[link]

    def draw_delay_us(self, link: Link) -> Micros:
        """Draw the latency of the link's next packet, including any slowdown or retransmission."""
        delay_us, retransmission_us = self._rng_for(link).draw_delays(self.conditions)
        return self.latency_with_faults_us(link, delay_us) + retransmission_us

    def _resend(self, matches: Callable[[Link], bool]) -> None:
        """Schedule the delivery of the waiting chunks on each link that `matches` selects."""
        for link, pipes in list(self._pipes.items()):
            if matches(link):
                for pipe in pipes:
                    delay = self.draw_delay_us(pipe.link)
                    self._scheduler.after(delay, self._deliver_waiting, pipe)

    def _deliver_waiting(self, pipe: Pipe) -> None:
        """Deliver the chunks that a blocked link has delayed, as long as the link stays open."""
        for _ in range(len(pipe.waiting)):
            if self.is_blocked(pipe.link):
                return
            self._deliver(pipe, pipe.waiting.popleft())

    # --- Connecting ---

    def _send_dial_packet(
        self, dial: _Dial, link: Link, on_arrival: Callable[[_Dial], None]
    ) -> None:
        """Send a handshake packet and call `on_arrival`, or fail the dial if that is too slow."""
        delay = self.draw_delay_us(link)
        if delay < DIAL_TIMEOUT_US:
            self._scheduler.after(delay, on_arrival, dial)
        else:
            self._scheduler.after(DIAL_TIMEOUT_US, self._fail_dial, dial)

    def _on_dial_arrived(self, dial: _Dial) -> None:
        """Accept or refuse a connection attempt that has reached the target host.

        On acceptance, create both ends and a pipe for each direction. The dialling process learns
        of the connection (`is_announced`), and starts reading, only when the acceptance reaches it.
        """
        if self.is_blocked(dial.forward_link):
            self._scheduler.after(self.conditions.unreachable_us, self._fail_dial, dial)
            return
        if dial.sockets.is_closed:
            return
        if dial.address not in self._listeners:
            self._send_dial_packet(dial, dial.return_link, self._on_refusal_arrived)
            return
        listener, port = self._listeners[dial.address]
        listener_end, dialler_end = (
            ConnectionEnd(listener),
            ConnectionEnd(dial.sockets, is_announced=False, is_paused=True),
        )
        now = self._scheduler.now
        accept_arrives_at = now + self.draw_delay_us(dial.return_link)
        dialler_end.outgoing = listener_end.incoming = Pipe(
            dialler_end, listener_end, dial.forward_link, self._rng_for(dial.forward_link), now
        )
        listener_end.outgoing = dialler_end.incoming = Pipe(
            listener_end,
            dialler_end,
            dial.return_link,
            self._rng_for(dial.return_link),
            accept_arrives_at,
        )
        for pipe in (dialler_end.outgoing, listener_end.outgoing):
            self._pipes.setdefault(pipe.link, []).append(pipe)
        accepted_event = world.ConnectionAccepted(
            listener_end.connection, port, dial.address, dial.local
        )
        listener.deliver(accepted_event)
        # The acceptance must not overtake data that the listener has sent immediately.
        arrival = listener_end.outgoing.last_arrival
        if arrival < now + DIAL_TIMEOUT_US:
            self._scheduler.at(arrival, self._on_accept_arrived, dial, dialler_end)
        else:
            self._scheduler.after(DIAL_TIMEOUT_US, self._on_dial_timeout, dial, dialler_end)

    def _on_accept_arrived(self, dial: _Dial, end: ConnectionEnd) -> None:
        """Complete a dial whose acceptance has arrived, unless the connection broke meanwhile."""
        if end.is_gone:  # it was reset, or its process has ended
            self._fail_dial(dial, "connection reset")
        elif self.is_blocked(end.incoming.link):
            self._discard_end(end)
            self._scheduler.after(self.conditions.unreachable_us, self._fail_dial, dial)
        else:
            end.is_announced = True
            end.is_paused = False
            connected_event = world.ConnectionDialled(
                dial.id, end.connection, dial.local, dial.address
            )
            end.sockets.deliver(connected_event)
            self._read(end)

    def _on_refusal_arrived(self, dial: _Dial) -> None:
        """Fail a dial as refused, or as timed out if the link loses the refusal."""
        if self.is_blocked(dial.return_link):
            self._scheduler.after(self.conditions.unreachable_us, self._fail_dial, dial)
        else:
            self._fail_dial(dial, _REFUSED)

    def _on_dial_timeout(self, dial: _Dial, end: ConnectionEnd) -> None:
        """Fail a dial that was accepted too late, and reset the connection at the peer."""
        if not end.is_gone:
            self._reset_peer(end)
            self._discard_end(end)
        self._fail_dial(dial)

    def _fail_dial(self, dial: _Dial, reason: str = "timed out") -> None:
        """Report a failed connection attempt to its process, unless that has ended."""
        if not dial.sockets.is_closed:
            dial.sockets.deliver(world.DialFailed(dial.id, reason, refused=reason == _REFUSED))

    def _stop_listening(self, sockets: Sockets) -> None:
        """Mark a process's sockets as closed, and remove all its listeners."""
        sockets.is_closed = True
        for address, (listening, _) in list(self._listeners.items()):
            if listening is sockets:
                del self._listeners[address]

    # --- Transferring data ---

    def _send_buffered(self, pipe: Pipe) -> None:
        """Send as much buffered data as the window allows, and finish a close once all is sent."""
        conditions, unsent = self.conditions, pipe.unsent
        while unsent and pipe.in_flight < conditions.window_bytes:
            free_window_bytes = conditions.window_bytes - pipe.in_flight
            size = pipe.link_rng.draw_chunk_bytes(conditions, min(len(unsent), free_window_bytes))
            chunk = bytes(unsent[:size])
            del unsent[:size]
            self._send(pipe, chunk)
        if pipe.is_closing and not pipe.unsent:
            self._send(pipe, END_OF_STREAM)
            if not pipe.is_half_closed:
                self._scheduler.after(0, self._close_locally, pipe.source)

    def _send(self, pipe: Pipe, chunk: bytes) -> None:
        """Put a chunk on its link, behind those that wait for the link's bandwidth."""
        pipe.in_flight += len(chunk)
        link, now = pipe.link, self._scheduler.now
        self.sent_bytes[link] += len(chunk)
        if link in self._link_queues:
            self._link_queues[link].append((pipe, chunk, now))
        elif self.bandwidth_of(link):
            self._link_queues[link] = deque([(pipe, chunk, now)])
            self._begin_packet(link)
        else:
            self._propagate(pipe, chunk, now)

    def bandwidth_of(self, link: Link) -> int:
        return self._throttles.get(link) or self.conditions.bytes_per_second

    def _begin_packet(self, link: Link) -> None:
        """Start to transmit the first waiting chunk of a link, or a part of it if that is slow."""
        queue, bytes_per_second = self._link_queues[link], self.bandwidth_of(link)
        while queue and not bytes_per_second:
            self._propagate(*queue.popleft())
        if not queue:
            del self._link_queues[link]
            return
        pipe, chunk, sent_at = queue.popleft()
        size = max(1, bytes_per_second * _PACKET_US // SECOND)
        if len(chunk) > size:
            queue.appendleft((pipe, chunk[size:], sent_at))
        packet = chunk[:size]
        duration_us = len(packet) * SECOND // bytes_per_second
        self._scheduler.after(duration_us, self._end_packet, pipe, packet, sent_at)

    def _end_packet(self, pipe: Pipe, packet: bytes, sent_at: Micros) -> None:
        self._propagate(pipe, packet, sent_at)
        self._begin_packet(pipe.link)

    def _propagate(self, pipe: Pipe, chunk: bytes, sent_at: Micros) -> None:
        """Schedule a chunk's arrival after a random delay, but not before earlier chunks."""
        delay_us = self.draw_delay_us(pipe.link)
        self.longest_delay_us = max(self.longest_delay_us, self._scheduler.now - sent_at + delay_us)
        arrival = self._scheduler.now + delay_us
        pipe.last_arrival = arrival = max(arrival, pipe.last_arrival)
        self._scheduler.at(arrival, self._on_chunk_arrived, pipe, chunk)

    def _on_chunk_arrived(self, pipe: Pipe, chunk: bytes) -> None:
        """Deliver a chunk, or keep it for retransmission if the link is blocked.

        A sender that has lost power (`is_source_dead`) cannot retransmit. The chunk is then lost,
        and the pipe is marked as broken so that no later chunk arrives.
        """
        if pipe.is_broken:
            return
        if not (pipe.waiting or self.is_blocked(pipe.link)):
            self._deliver(pipe, chunk)
        elif pipe.is_source_dead:
            pipe.is_broken = True
        else:
            pipe.waiting.append(chunk)

    def _deliver(self, pipe: Pipe, chunk: bytes) -> None:
        """Pass a chunk to the receiving end, or respond with a reset if that end is gone."""
        target = pipe.target
        if not target.is_gone:
            target.unread.append(chunk)
            self._read(target)
        elif self.is_blocked(target.outgoing.link):
            pipe.waiting.append(chunk)  # the reset would be lost, so retransmit later
        else:
            self._reset_peer(target)

    def _read(self, end: ConnectionEnd) -> None:
        """Deliver a connection's unread data to its process, unless that is not reading."""
        while end.unread and not (end.is_paused or end.is_gone or end.sockets.is_frozen):
            data = end.unread.popleft()
            if data == END_OF_STREAM:
                if end.incoming.is_half_closed:
                    end.sockets.deliver(world.InputEnded(end.connection))
                else:
                    self._close_and_notify(end, "closed by the other side")
                return
            if end.unread:  # join all chunks up to the end of the stream into one read
                chunks = [data]
                while end.unread and end.unread[0] != END_OF_STREAM:
                    chunks.append(end.unread.popleft())
                data = b"".join(chunks)
            incoming = end.incoming
            incoming.in_flight -= len(data)
            if incoming.unsent and not incoming.source.is_gone:  # the window has space again
                self._send_buffered(incoming)
                if not incoming.unsent:
                    self._scheduler.after(0, self._report_backlog, incoming.source)
            end.sockets.deliver(world.BytesReceived(end.connection, data))

    def _report_backlog(self, end: ConnectionEnd) -> None:
        """Notify the process of how many of its bytes are still unsent on this connection."""
        if not (end.is_gone or end.outgoing.is_closing):
            end.sockets.deliver(world.OutputBacklog(end.connection, len(end.outgoing.unsent)))

    # --- Closing ---

    def _reset_peer(self, end: ConnectionEnd) -> None:
        """Send a reset to the other end. It may overtake data that is in flight."""
        self._drop_unsent(end.outgoing)
        delay = self.draw_delay_us(end.outgoing.link)
        self._scheduler.after(delay, self._on_reset_arrived, end)

    def _on_reset_arrived(self, sender: ConnectionEnd) -> None:
        """Close the end that receives a reset from `sender`, unless the link loses the reset.

        As on Linux, a process that was paused still reads what has arrived before the reset.
        """
        end = sender.peer
        if self.is_blocked(sender.outgoing.link):
            return
        if end.sockets.is_frozen and not end.is_paused and (data := b"".join(end.unread)):
            end.sockets.deliver(world.BytesReceived(end.connection, data))
        self._close_and_notify(end, "connection reset by peer")

    def _close_locally(self, end: ConnectionEnd) -> None:
        """Finish a graceful close at the end that requested it."""
        if end.unread:
            # As in TCP, closing with unread input resets the connection. The reset may overtake the
            # last bytes that were sent.
            self._reset_peer(end)
        self._close_and_notify(end, "closed here")

    def _close_and_notify(self, end: ConnectionEnd, reason: str) -> None:
        """Discard a connection's end, and notify its process if that knows of the connection."""
        if not end.is_gone:
            self._discard_end(end)
            if end.is_announced:
                end.sockets.deliver(world.ConnectionClosed(end.connection, reason))

    def _discard_end(self, end: ConnectionEnd) -> None:
        """Remove one end of a connection, and its pipes too if both ends are now gone."""
        end.is_gone = True
        end.unread.clear()
        end.sockets.ends.pop(end.connection, None)
        if end.peer.is_gone:
            for pipe in (end.outgoing, end.incoming):
                self._pipes[pipe.link].remove(pipe)

    def _drop_unsent(self, pipe: Pipe) -> None:
        """Discard a pipe's buffered data and its chunks that await retransmission."""
        pipe.unsent.clear()
        # Once a chunk is lost, the chunks in flight after it must not arrive either.
        pipe.is_broken = pipe.is_broken or bool(pipe.waiting)
        pipe.waiting.clear()
