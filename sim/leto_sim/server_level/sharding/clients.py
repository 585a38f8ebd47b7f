"""A simulated Redis client that uses sessions in a cluster that splits into shards."""

from collections.abc import Sequence
from random import Random
from typing import Final

from leto.resp import Reply
from leto_sim.server_level.history import History
from leto_sim.server_level.redis_client import ClientRequest
from leto_sim.server_level.workloads import SessionCounterClient, Workload
from leto_sim.world.result import PropertyViolated

SESSION_IDS_UNIQUE: Final = "session ids are unique"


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
