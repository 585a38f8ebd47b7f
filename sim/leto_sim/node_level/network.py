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
from leto_sim.view.recording import Arrival, Passage, Recording
from leto_sim.world.links import Links
from leto_sim.world.randomness import DRAW_RANGE, Draws, Roll, exponential_us
from leto_sim.world.time import Scheduler

Link: TypeAlias = tuple[NodeId, NodeId]  # source and target
Deliver: TypeAlias = Callable[[NodeId, NodeId, Message], None]  # from the one to the other


@attrs.frozen(kw_only=True)
class Weather:
    """How the network treats messages. Delays have an exponential tail of that mean."""

    delay_least_us: int = 200
    delay_tail_us: int = 800
    loss: float = 0.0
    duplication: float = 0.0
    straggling: float = 0.0  # this share arrives late by up to `straggling_us` more
    straggling_us: int = 0
    capacity: int = 0  # messages that a link carries at once; 0: any number


CALM = Weather()


@attrs.define
class _Traffic:
    draws: Draws
    sent: int = 0
    # What is on its way, by number; kept only where the capacity is limited.
    flying: dict[int, Message] = attrs.field(factory=dict[int, Message])
    flights: int = 0


@attrs.define(eq=False)
class Mail:
    """Writes down when each message of a recorded run departs, reaches a node, and is taken in."""

    _recording: Recording
    _journal: Journal
    _name_of: Callable[[NodeId], str]
    # The message itself is kept, so that no other can have its identity.
    _under_way: dict[tuple[NodeId, NodeId, int], tuple[Passage, Message]] = attrs.Factory(dict)

    def sent(self, source: NodeId, target: NodeId, message: Message) -> None:
        text, event = describe_message(message), self._journal.events
        passage = Passage(self._name_of(source), self._name_of(target), text, event)
        self._recording.passages.append(passage)
        self._under_way[source, target, id(message)] = (passage, message)

    def reached(
        self, source: NodeId, target: NodeId, message: Message, *, is_taken_in: bool
    ) -> None:
        """A message has arrived: the next event takes it in, unless the node is paused or slow."""
        passage, _ = self._under_way[source, target, id(message)]
        passage.arrivals.append(Arrival(self._journal.events + is_taken_in))

    def taken_in(self, source: NodeId, target: NodeId, message: Message) -> None:
        passage, _ = self._under_way[source, target, id(message)]
        arrival = next(one for one in passage.arrivals if one.taken_event is None)
        arrival.taken_event = self._journal.events + 1


class Datagrams(Links[NodeId]):
    def __init__(self, scheduler: Scheduler, seed: int, weather: Weather, deliver: Deliver) -> None:
        super().__init__(scheduler)
        self.weather = weather
        self.mail: Mail | None = None  # of a recorded run; nothing may have been sent before
        self._seed = seed
        self._deliver = deliver
        self._traffic: dict[Link, _Traffic] = {}

    def send(self, source: NodeId, target: NodeId, message: Message) -> None:
        if self.mail is not None:
            self.mail.sent(source, target, message)
        link = (source, target)
        if link in self._cuts:
            return
        traffic = self._traffic.get(link)
        if traffic is None:
            traffic = self._traffic[link] = _Traffic(Draws(self._seed, "link", *link))
        traffic.sent += 1
        roll, weather = traffic.draws.roll(traffic.sent), self.weather
        if roll[0] >= weather.loss * DRAW_RANGE:
            self._let_fly(link, traffic, roll[1:4], message)
        if roll[4] < weather.duplication * DRAW_RANGE:
            self._let_fly(link, traffic, roll[5:], message)

    def _let_fly(self, link: Link, traffic: _Traffic, roll: Roll, message: Message) -> None:
        weather = self.weather
        delay_us = weather.delay_least_us + exponential_us(weather.delay_tail_us, roll[0])
        if roll[1] < weather.straggling * DRAW_RANGE:
            delay_us += roll[2] % (weather.straggling_us + 1)
        delay_us = self.delayed_us(link, delay_us)
        if not weather.capacity:
            self._scheduler.after(delay_us, self._deliver, *link, message)
            return
        traffic.flights += 1
        flying, number = traffic.flying, traffic.flights
        flying[number] = message
        if len(flying) > weather.capacity:  # one is dropped, the new one as likely as any other
            chance = traffic.draws.roll(-number)[0]  # the numbers of what is sent are positive
            del flying[list(flying)[chance % len(flying)]]
        self._scheduler.after(delay_us, self._land, link, traffic, number)

    def _land(self, link: Link, traffic: _Traffic, number: int) -> None:
        message = traffic.flying.pop(number, None)
        if message is not None:
            self._deliver(*link, message)
