"""When a client of a state machine asks, which node, and how often again: at both levels.

A client does one thing at a time (or a burst of commands at once), believes what it is told about
the leader, and goes on without knowing when its patience ends.
"""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from random import Random
from typing import Generic, TypeVar

import attrs

from leto.raft.types import Index, Micros
from leto_sim.client_profile import ClientProfile
from leto_sim.workloads import HistoryEntry, Propose, Query, Request, Workload
from leto_sim.world.time import Scheduler

NodeT = TypeVar("NodeT")
LeaderT = TypeVar("LeaderT")


@attrs.define(eq=False)
class OpenRequest:
    request: Request
    invoked: Micros
    is_read: bool  # any node may be asked
    attempt_id: int | None = None  # of the latest attempt
    is_settled: bool = False


@attrs.define(eq=False)
class Client(ABC, Generic[NodeT, LeaderT]):
    """One client. `NodeT` is what it asks, and `LeaderT` how it is told which one leads."""

    name: str
    _scheduler: Scheduler
    _workload: Workload
    _profile: ClientProfile
    _rng: Random
    _history: list[HistoryEntry]  # it grows there
    is_stopped: bool = False
    _leader: LeaderT | None = None  # as far as it believes
    _open: list[OpenRequest] = attrs.field(factory=list)

    @property
    def is_idle(self) -> bool:
        return all(one.is_settled for one in self._open)

    def unsettled_requests(self) -> Sequence[HistoryEntry]:
        """What it still waits for, if the run ended now."""
        return [self._history_entry(one) for one in self._open if not one.is_settled]

    def schedule_next(self) -> None:
        self._scheduler.after(self._draw_think_time_us(), self._submit_next)

    def submit(self, requests: Sequence[Request]) -> None:
        now, patience_us = self._scheduler.now, self._profile.patience_us
        self._open = [OpenRequest(one, now, isinstance(one, Query)) for one in requests]
        self._scheduler.after(patience_us, self._on_timeout, self._open, patience_us)
        self._try_send(self._open)

    def submit_final_reads(self) -> None:
        if requests := self._workload.last_look(self._profile):
            self.submit(requests)

    @abstractmethod
    def _choose_node(self, requests: Sequence[OpenRequest]) -> NodeT | None:
        """A node that may be asked for these; None if there is none."""

    @abstractmethod
    def _send(self, node: NodeT, requests: Sequence[OpenRequest]) -> None:
        """Asks it for all of them."""

    def _submit_next(self) -> None:
        if self.is_stopped:
            return
        if requests := self._workload.draw(self._rng, self._profile):
            self.submit(requests)
        else:
            self.schedule_next()

    def _try_send(self, requests: Sequence[OpenRequest]) -> None:
        """Asks a node, again or for the first time, for what is not settled."""
        requests = [one for one in requests if not one.is_settled]
        if requests and (node := self._choose_node(requests)) is not None:
            self._send(node, requests)
        else:
            self._retry_later(requests)

    def _retry_later(self, requests: Sequence[OpenRequest]) -> None:
        if requests:
            self._scheduler.after(self._draw_think_time_us(), self._try_send, requests)

    def _draw_think_time_us(self) -> Micros:
        return int(self._rng.expovariate(1 / self._profile.thinking_us)) + 1

    def _encode(self, one: OpenRequest, number: int) -> bytes:
        assert isinstance(one.request, Propose), "only commands are sent"
        if one.request.first is None:
            one.request = one.request.begun(number)
        return self._workload.encode(one.request, number)

    def _on_timeout(self, requests: Sequence[OpenRequest], patience_us: Micros) -> None:
        for one in requests:
            if not one.is_settled:
                self._give_up(one)
        if any(not one.is_settled for one in requests):
            # Twice as long the next time: a slow cluster must not drown in repetitions.
            self._scheduler.after(2 * patience_us, self._on_timeout, requests, 2 * patience_us)

    def _give_up(self, one: OpenRequest) -> None:
        """The outcome is not known, and will not be, unless the request may be repeated."""
        self._leader = None
        if isinstance(one.request, Propose) and one.request.repeats:
            self._retry_later([one])
        else:
            self._settle(one)

    def _settle(
        self,
        one: OpenRequest,
        returned: Micros | None = None,
        result: object = None,
        index: Index | None = None,
    ) -> None:
        one.is_settled = True
        given_up = self._scheduler.now if returned is None else None
        seen = self._history_entry(one)
        self._history.append(
            attrs.evolve(seen, returned=returned, given_up=given_up, result=result, index=index)
        )
        if self.is_idle:
            self.schedule_next()

    def _history_entry(self, one: OpenRequest) -> HistoryEntry:
        return HistoryEntry(
            request=one.request, number=one.attempt_id, invoked=one.invoked, client=self.name
        )
