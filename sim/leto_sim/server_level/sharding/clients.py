"""Simulated Redis clients of a cluster that splits into shards. Calling a client returns its next
pipeline of requests. All keys of a transaction or script share one hash tag.
"""

from collections import Counter
from collections.abc import Sequence
from functools import partial
from random import Random
from typing import Final

import attrs

from leto.resp import Reply
from leto_sim.server_level.applications.blocking_workers import POPPED_ONCE, jobs_in
from leto_sim.server_level.applications.list_append import ListAppendHistory, Steps
from leto_sim.server_level.history import History
from leto_sim.server_level.redis_client import ClientRequest, RequestSource, request_outcome_of
from leto_sim.server_level.reply_checker import RequestOutcome
from leto_sim.server_level.workloads import SessionCounterClient, Workload
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import MS, SECOND

SESSION_IDS_UNIQUE: Final = "session ids are unique"
_TAGS: Final = ("{a}", "{b}", "{c}", "{d}")  # one in each quarter of the hash slots
QUEUES: Final = tuple(f"{tag}queue".encode() for tag in _TAGS[:2])
_POP_TIMEOUTS_US: Final = (20 * MS, 300 * MS)
_HALF: Final = 0.5


class TaggedListHistory(ListAppendHistory):
    """A list-append history whose transactions each use a single hash tag."""

    def draw(self, rng: Random) -> Steps:
        """Draw a transaction's reads and appends, and give all its keys the same hash tag."""
        tag = rng.choice(_TAGS)
        return [(tag + key, value) for key, value in super().draw(rng)]


class SessionForKey(SessionCounterClient):
    """A client that increments one key, in sessions of the shard that owns the key."""

    def __init__(
        self, name: str, workload: Workload, history: History, rng: Random, session_ids: set[int]
    ) -> None:
        """Choose one counter key. `session_ids` collects the session ids of all clients."""
        super().__init__(name, workload, history, rng)
        self._counter_keys = [rng.choice(self._counter_keys)]
        self._ids = session_ids  # the session IDs of all clients

    def __call__(self) -> Sequence[ClientRequest]:
        """Return the next session requests, each addressed to the shard that owns the key."""
        return [self._route_by_key(request) for request in super().__call__()]

    def _route_by_key(self, request: ClientRequest) -> ClientRequest:
        """Add `FOR key` to session commands other than PERFORM; check that new IDs are unique."""

        def on_reply(reply: Reply) -> None:
            """Check that a new session's id has not been issued before, and pass the reply on."""
            if isinstance(reply, int):
                if reply in self._ids:
                    raise PropertyViolated(SESSION_IDS_UNIQUE, f"session {reply} is opened twice")
                self._ids.add(reply)
            request.on_reply(reply)

        if request.arguments[1] == b"PERFORM":
            return request
        return ClientRequest((*request.arguments, b"FOR", self._counter_keys[0]), on_reply)


@attrs.define
class Jobs:
    """The record of all jobs that the workers have pushed and popped."""

    count: int = 0
    pushed: list[bytes] = attrs.field(factory=list[bytes])  # acknowledged pushes
    rejected: list[bytes] = attrs.field(factory=list[bytes])
    popped: list[bytes] = attrs.field(factory=list[bytes])
    unknown_pops: int = 0  # each of these may have removed a job

    def check(self, remaining: Sequence[bytes]) -> None:
        """Check that no job is duplicated or lost, given the jobs `remaining` in the queues."""
        counts = Counter([*self.popped, *remaining])
        invalid = [job for job, times in counts.items() if times > 1 or job in self.rejected]
        missing = [job for job in self.pushed if job not in counts]
        if invalid or len(missing) > self.unknown_pops:
            message = f"jobs that are duplicated, or present although rejected: {invalid}; missing jobs: {missing}"
            raise PropertyViolated(
                POPPED_ONCE, f"{message}, after {self.unknown_pops} pops with an unknown outcome"
            )


@attrs.define(eq=False)
class Worker(RequestSource):
    """A client that randomly pushes a job or blocks to pop one."""

    _jobs: Jobs
    _rng: Random

    def __call__(self) -> Sequence[ClientRequest]:
        """Return a BLPOP or an RPUSH of a new job, on a random queue."""
        key = self._rng.choice(QUEUES)
        if self._rng.random() < _HALF:
            wait_us = self._rng.choice(_POP_TIMEOUTS_US)
            return [
                ClientRequest((b"BLPOP", key, b"%.3f" % (wait_us / SECOND)), self._on_pop_reply)
            ]
        self._jobs.count += 1
        job = b"job%d" % self._jobs.count
        return [ClientRequest((b"RPUSH", key, job), partial(self._on_push_reply, job))]

    def _on_push_reply(self, job: bytes, reply: Reply) -> None:
        """Record the job as pushed or rejected, unless the outcome is unknown."""
        outcome = request_outcome_of(reply)
        if outcome is not RequestOutcome.UNKNOWN:
            (
                self._jobs.rejected if outcome is RequestOutcome.REJECTED else self._jobs.pushed
            ).append(job)

    def _on_pop_reply(self, reply: Reply) -> None:
        """Record the popped job, if any, or count the pop if its outcome is unknown."""
        self._jobs.popped += jobs_in(reply)
        self._jobs.unknown_pops += request_outcome_of(reply) is RequestOutcome.UNKNOWN
