"""A datagram network that loses, duplicates, delays and reorders messages.

What happens to a message depends only on the seed, the link and the message's sequence number on
that link. Removing one fault from a plan therefore leaves the effects of the others unchanged.
"""

from collections.abc import Callable
from typing import Final, TypeAlias

import attrs

from leto.raft.messages import Message
from leto.raft.types import Micros, NodeId
from leto_sim.checkers.traffic import payload_bytes
from leto_sim.reports.trace import Journal, describe_message
from leto_sim.reports.view.recording import Arrival, MessageFlight, Recording
from leto_sim.world.links import Links
from leto_sim.world.randomness import DRAW_RANGE, Draws, Roll, exponential_us
from leto_sim.world.time import SECOND, Scheduler

Link: TypeAlias = tuple[NodeId, NodeId]  # (source, target)
type Deliver = Callable[[NodeId, NodeId, Message], None]  # (source, target, message)
_HEADER_BYTES: Final = 50  # about the size of a heartbeat


@attrs.frozen(kw_only=True)
class NetworkConditions:
    """The latency and reliability of the network.

    A delay is `delay_least_us` plus an exponential tail with the mean `delay_tail_us`. With
    `bytes_per_second`, each link sends one message after the other, and delivers them in order.
    """

    delay_least_us: int = 200
    delay_tail_us: int = 800
    loss: float = 0.0
    duplication: float = 0.0
    straggling: float = 0.0  # probability of an extra delay of up to `straggling_us`
    straggling_us: int = 0
    capacity: int = 0  # maximum number of messages in flight per link; 0: unlimited
    bytes_per_second: int = 0  # the bandwidth of each link; 0: unlimited


CALM_NETWORK = NetworkConditions()


@attrs.define
class _Traffic:
    """The random numbers and message counters of one link."""

    draws: Draws
    sent: int = 0
    # Messages in flight, by flight ID. Only used if the link's capacity is limited.
    in_flight: dict[int, Message] = attrs.field(factory=dict[int, Message])
    flight_count: int = 0
    busy_until: Micros = 0  # only used if the link's bandwidth is limited
    last_arrival_at: Micros = 0  # see `DatagramNetwork.last_arrival_at`


@attrs.define(eq=False)
class MessageRecorder:
    """A recorder of the events at which each message is sent, arrives and is handled."""

    _recording: Recording
    _journal: Journal
    _name_of: Callable[[NodeId], str]
    # Keyed by the message's `id`. The value keeps the message alive, so that no `id` is reused.
    _in_flight: dict[tuple[NodeId, NodeId, int], tuple[MessageFlight, Message]] = attrs.Factory(
        dict
    )

    def on_send(self, source: NodeId, target: NodeId, message: Message) -> None:
        """Record that a message is sent during the current event."""
        text, event = describe_message(message), self._journal.events
        flight = MessageFlight(self._name_of(source), self._name_of(target), text, event)
        self._recording.flights.append(flight)
        self._in_flight[source, target, id(message)] = (flight, message)

    def on_arrival(
        self, source: NodeId, target: NodeId, message: Message, *, is_handled_now: bool
    ) -> None:
        """Record that a copy of a message has reached its target.

        With `is_handled_now`, the arrival is attributed to the next event, which handles it.
        Otherwise the node is paused or slow and only queues it, so it is attributed to the latest
        event.
        """
        flight, _ = self._in_flight[source, target, id(message)]
        flight.arrivals.append(Arrival(self._journal.events + is_handled_now))

    def on_handled(self, source: NodeId, target: NodeId, message: Message) -> None:
        """Record that the next event handles the oldest unhandled copy of this message."""
        flight, _ = self._in_flight[source, target, id(message)]
        arrival = next(
            candidate for candidate in flight.arrivals if candidate.handled_event is None
        )
        arrival.handled_event = self._journal.events + 1


class DatagramNetwork(Links[NodeId]):
    """A network that delivers each message separately to `deliver`, under the given conditions."""

    def __init__(
        self, scheduler: Scheduler, seed: int, conditions: NetworkConditions, deliver: Deliver
    ) -> None:
        super().__init__(scheduler)
        self.conditions = conditions
        # Only in recorded runs; must be set before the first send.
        self.recorder: MessageRecorder | None = None
        self._seed = seed
        self._deliver = deliver
        self._traffic: dict[Link, _Traffic] = {}

    def send(self, source: NodeId, target: NodeId, message: Message) -> None:
        """Send a message, which may be lost or duplicated.

        Of the random values, the first decides on loss and the fifth on duplication. The three
        after each determine that copy's delay.
        """
        if self.recorder is not None:
            self.recorder.on_send(source, target, message)
        link = (source, target)
        if link in self._cuts:
            return
        traffic = self._traffic.get(link)
        if traffic is None:
            traffic = self._traffic[link] = _Traffic(Draws(self._seed, "link", *link))
        traffic.sent += 1
        roll, conditions = traffic.draws.roll(traffic.sent), self.conditions
        if roll[0] >= conditions.loss * DRAW_RANGE:
            self._schedule_delivery(link, traffic, roll[1:4], message)
        if roll[4] < conditions.duplication * DRAW_RANGE:
            self._schedule_delivery(link, traffic, roll[5:], message)

    def last_arrival_at(self, link: Link) -> Micros:
        """Return when all messages sent on a link have arrived, except for reordered stragglers."""
        traffic = self._traffic.get(link)
        return 0 if traffic is None else traffic.last_arrival_at

    def _schedule_delivery(
        self, link: Link, traffic: _Traffic, roll: Roll, message: Message
    ) -> None:
        """Schedule one copy of a message after a random delay, enforcing the link's capacity.

        The three random integers of `roll` determine the normal delay, whether the message is a
        straggler that takes much longer, and that extra delay.
        """
        conditions = self.conditions
        delay_us = conditions.delay_least_us + exponential_us(conditions.delay_tail_us, roll[0])
        is_straggler = roll[1] < conditions.straggling * DRAW_RANGE
        if is_straggler:
            delay_us += roll[2] % (conditions.straggling_us + 1)
        delay_us = self.latency_with_faults_us(link, delay_us)
        if conditions.bytes_per_second:
            delay_us = self._wait_for_link_us(traffic, message, delay_us)
        elif not is_straggler:
            traffic.last_arrival_at = max(traffic.last_arrival_at, self._scheduler.now + delay_us)
        if not conditions.capacity:
            self._scheduler.after(delay_us, self._deliver, *link, message)
            return
        traffic.flight_count += 1
        in_flight, flight_id = traffic.in_flight, traffic.flight_count
        in_flight[flight_id] = message
        if len(in_flight) > conditions.capacity:  # drop a random message, possibly the new one
            # The counter is negative, because `send` uses the positive ones.
            random_value = traffic.draws.roll(-flight_id)[0]
            del in_flight[list(in_flight)[random_value % len(in_flight)]]
        self._scheduler.after(delay_us, self._deliver_unless_dropped, link, traffic, flight_id)

    def _wait_for_link_us(self, traffic: _Traffic, message: Message, latency_us: Micros) -> Micros:
        """Queue a message behind the earlier ones of its link, and return its whole delay."""
        now, size_bytes = self._scheduler.now, _HEADER_BYTES + payload_bytes(message)
        transmission_us = size_bytes * SECOND // self.conditions.bytes_per_second
        traffic.busy_until = max(traffic.busy_until, now) + transmission_us
        traffic.last_arrival_at = max(traffic.last_arrival_at, traffic.busy_until + latency_us)
        return traffic.last_arrival_at - now

    def _deliver_unless_dropped(self, link: Link, traffic: _Traffic, flight_id: int) -> None:
        """Deliver a message that is in flight, unless a full link has dropped it meanwhile."""
        message = traffic.in_flight.pop(flight_id, None)
        if message is not None:
            self._deliver(*link, message)
