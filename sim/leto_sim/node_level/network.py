"""The network between nodes: messages that are lost, doubled, delayed and reordered.

A message's fate depends on the seed, the two nodes and its number between them alone: to take one
fault away leaves the others' effects.
"""

from collections.abc import Callable
from typing import TypeAlias

import attrs

from leto.raft.messages import Message
from leto.raft.types import NodeId
from leto_sim.trace import Journal, describe_message
from leto_sim.view.recording import Arrival, MessageFlight, Recording
from leto_sim.world.links import Links
from leto_sim.world.randomness import DRAW_RANGE, Draws, Roll, exponential_us
from leto_sim.world.time import Scheduler

Link: TypeAlias = tuple[NodeId, NodeId]  # source and target
Deliver: TypeAlias = Callable[[NodeId, NodeId, Message], None]  # from the one to the other


@attrs.frozen(kw_only=True)
class NetworkConditions:
    """How the network treats messages. Delays have an exponential tail of that mean."""

    delay_least_us: int = 200
    delay_tail_us: int = 800
    loss: float = 0.0
    duplication: float = 0.0
    straggling: float = 0.0  # this share arrives late by up to `straggling_us` more
    straggling_us: int = 0
    capacity: int = 0  # messages that a link carries at once; 0: any number


CALM_NETWORK = NetworkConditions()


@attrs.define
class _Traffic:
    draws: Draws
    sent: int = 0
    # What is on its way, by number; kept only where the capacity is limited.
    in_flight: dict[int, Message] = attrs.field(factory=dict[int, Message])
    flight_count: int = 0


@attrs.define(eq=False)
class MessageRecorder:
    """Writes down when each message of a recorded run departs, reaches a node, and is taken in."""

    _recording: Recording
    _journal: Journal
    _name_of: Callable[[NodeId], str]
    # The message itself is kept, so that no other can have its identity.
    _in_flight: dict[tuple[NodeId, NodeId, int], tuple[MessageFlight, Message]] = attrs.Factory(
        dict
    )

    def on_send(self, source: NodeId, target: NodeId, message: Message) -> None:
        text, event = describe_message(message), self._journal.events
        passage = MessageFlight(self._name_of(source), self._name_of(target), text, event)
        self._recording.flights.append(passage)
        self._in_flight[source, target, id(message)] = (passage, message)

    def on_arrival(
        self, source: NodeId, target: NodeId, message: Message, *, is_handled_now: bool
    ) -> None:
        """A message has arrived: the next event takes it in, unless the node is paused or slow."""
        passage, _ = self._in_flight[source, target, id(message)]
        passage.arrivals.append(Arrival(self._journal.events + is_handled_now))

    def on_handled(self, source: NodeId, target: NodeId, message: Message) -> None:
        passage, _ = self._in_flight[source, target, id(message)]
        arrival = next(one for one in passage.arrivals if one.handled_event is None)
        arrival.handled_event = self._journal.events + 1


class DatagramNetwork(Links[NodeId]):
    def __init__(
        self, scheduler: Scheduler, seed: int, conditions: NetworkConditions, deliver: Deliver
    ) -> None:
        super().__init__(scheduler)
        self.conditions = conditions
        self.recorder: MessageRecorder | None = (
            None  # of a recorded run; nothing may have been sent before
        )
        self._seed = seed
        self._deliver = deliver
        self._traffic: dict[Link, _Traffic] = {}

    def send(self, source: NodeId, target: NodeId, message: Message) -> None:
        if self.recorder is not None:
            self.recorder.on_send(source, target, message)
        link = (source, target)
        if link in self._cuts:
            return
        traffic = self._traffic.get(link)
        if traffic is None:
            traffic = self._traffic[link] = _Traffic(Draws(self._seed, "link", *link))
        traffic.sent += 1
        roll, weather = traffic.draws.roll(traffic.sent), self.conditions
        if roll[0] >= weather.loss * DRAW_RANGE:
            self._schedule_delivery(link, traffic, roll[1:4], message)
        if roll[4] < weather.duplication * DRAW_RANGE:
            self._schedule_delivery(link, traffic, roll[5:], message)

    def _schedule_delivery(
        self, link: Link, traffic: _Traffic, roll: Roll, message: Message
    ) -> None:
        weather = self.conditions
        delay_us = weather.delay_least_us + exponential_us(weather.delay_tail_us, roll[0])
        if roll[1] < weather.straggling * DRAW_RANGE:
            delay_us += roll[2] % (weather.straggling_us + 1)
        delay_us = self.delayed_us(link, delay_us)
        if not weather.capacity:
            self._scheduler.after(delay_us, self._deliver, *link, message)
            return
        traffic.flight_count += 1
        flying, number = traffic.in_flight, traffic.flight_count
        flying[number] = message
        if len(flying) > weather.capacity:  # one is dropped, the new one as likely as any other
            chance = traffic.draws.roll(-number)[0]  # the numbers of what is sent are positive
            del flying[list(flying)[chance % len(flying)]]
        self._scheduler.after(delay_us, self._deliver_unless_dropped, link, traffic, number)

    def _deliver_unless_dropped(self, link: Link, traffic: _Traffic, number: int) -> None:
        message = traffic.in_flight.pop(number, None)
        if message is not None:
            self._deliver(*link, message)
