"""The heuristic that decides whether a batch should linger (wait briefly) for more clients.

A *closed-loop* client sends its next request as soon as it has a reply. Without lingering, such
clients fall into two alternating groups, and the log needs twice as many entries, each half as
large.

Replies are sent in *rounds*, one per batch. A client counts as closed-loop if its last request
arrived shortly after its previous reply, and before the next round of replies.
"""

from collections.abc import Iterable
from typing import Final

from leto.raft.types import Micros
from leto.server.log.pending import Requester

WRITES: Final = 0
READS: Final = 1
"""The indexes into `Requester.reply_rounds` and `Requester.is_closed_loop`."""

_MISSING_PERCENT_MIN: Final = 20  # linger only if this share of the clients is missing
_CLOSED_LOOP_WINDOW_US: Final = 10_000  # longer than a busy cluster takes to commit an entry


class BatchLinger:
    """A counter of the closed-loop clients whose next request is expected.

    `kind` is `WRITES` or `READS`, and indexes each client's `reply_rounds` (its last round, or 0
    once it has sent again) and `is_closed_loop`.
    """

    def __init__(self, kind: int) -> None:
        """Start with no expected clients. `kind` selects whether writes or reads are tracked."""
        self._request_kind = kind
        self._reply_round = 0  # the number of the latest round of replies
        self._replied_at: Micros = 0  # the time of that round
        self._expected_count = 0  # closed-loop clients of that round that have not sent again

    def on_replies_sent(self, clients: Iterable[Requester], now: Micros) -> None:
        """Start a new reply round, and expect another request from its closed-loop clients."""
        kind, reply_round, expected_count = self._request_kind, self._reply_round + 1, 0
        self._reply_round, self._replied_at = reply_round, now
        for client in clients:
            if client.reply_rounds[kind] != reply_round:
                client.reply_rounds[kind] = reply_round
                if client.is_closed_loop[kind]:
                    expected_count += 1
        self._expected_count = expected_count

    def on_request(self, client: Requester, now: Micros) -> None:
        """Record a client's request, and update whether the client counts as closed-loop."""
        kind = self._request_kind
        reply_round = client.reply_rounds[kind]
        if reply_round:  # this is the client's first request since that reply
            client.reply_rounds[kind] = 0
            is_latest_round = reply_round == self._reply_round
            if is_latest_round and client.is_closed_loop[kind]:
                self._expected_count -= 1
            client.is_closed_loop[kind] = (
                is_latest_round and now - self._replied_at <= _CLOSED_LOOP_WINDOW_US
            )

    def stop_expecting(self, client: Requester) -> None:
        """Stop expecting a request from a client, because it is blocked on something else."""
        if (
            client.reply_rounds[self._request_kind] == self._reply_round
            and client.is_closed_loop[self._request_kind]
        ):
            self._expected_count -= 1
        client.reply_rounds[self._request_kind] = 0

    def should_linger(self, queued_count: int, in_flight_count: int = 0) -> bool:
        """Return whether enough closed-loop clients are missing to make waiting worthwhile.

        A client is missing if its next request is expected but has not arrived. Waiting pays if
        such clients are at least `_MISSING_PERCENT_MIN` percent of the queued and missing ones.

        Args:
            queued_count: The number of requests that are already in the batch.
            in_flight_count: The number of closed-loop clients whose last request is still in
                flight.
        """
        missing = self._expected_count + in_flight_count
        return missing > 0 and missing * 100 >= (queued_count + missing) * _MISSING_PERCENT_MIN

    def check_invariants(self) -> None:
        """Assert that no client has been subtracted twice."""
        assert self._expected_count >= 0, "only an expected client stops being expected"
