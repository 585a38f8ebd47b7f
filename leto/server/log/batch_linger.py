"""Clients that send their next request as soon as they have an answer: an entry should wait a moment for them.

Responsible for saying when such a wait is worth its time. Without it these clients fall into two groups, and the log needs
twice as many entries, each for half of the clients. A client is expected back if it was quick the last time: its next
request came shortly after its answer, and before this node answered others.
"""

from collections.abc import Iterable
from typing import Final

from leto.raft.types import Micros
from leto.server.log.pending import Requester

WRITES: Final = 0
READS: Final = 1
"""The positions in `Requester.reply_rounds` and `Requester.is_closed_loop`."""

_MISSING_PERCENT_MIN: Final = 20  # of the expected clients have to be missing
_CLOSED_LOOP_WINDOW_US: Final = 10_000  # longer than a busy cluster needs for an entry


class BatchLinger:
    """Counts the clients that are expected back, for writes or for reads."""

    def __init__(self, kind: int) -> None:
        self._kind = kind
        self._reply_round = 0  # each to several clients at once
        self._replied_at: Micros = 0  # the last time
        self._expected_count = (
            0  # clients of the last answer that are quick, and have not asked again
        )

    def on_replies_sent(self, clients: Iterable[Requester], now: Micros) -> None:
        """This node answers these clients now."""
        kind, answer, missing = self._kind, self._reply_round + 1, 0
        self._reply_round, self._replied_at = answer, now
        for client in clients:
            if client.reply_rounds[kind] != answer:
                client.reply_rounds[kind] = answer
                if client.is_closed_loop[kind]:
                    missing += 1
        self._expected_count = missing

    def on_request(self, client: Requester, now: Micros) -> None:
        """A client sends a request."""
        kind = self._kind
        answer = client.reply_rounds[kind]
        if answer:  # this is its first request since then
            client.reply_rounds[kind] = 0
            is_last = answer == self._reply_round
            if is_last and client.is_closed_loop[kind]:
                self._expected_count -= 1
            client.is_closed_loop[kind] = (
                is_last and now - self._replied_at <= _CLOSED_LOOP_WINDOW_US
            )

    def stop_expecting(self, client: Requester) -> None:
        """Do not expect this client: it waits for something else."""
        if (
            client.reply_rounds[self._kind] == self._reply_round
            and client.is_closed_loop[self._kind]
        ):
            self._expected_count -= 1
        client.reply_rounds[self._kind] = 0

    def should_linger(self, waiting: int, in_flight_count: int = 0) -> bool:
        """Whether it is worth waiting for more clients than those that are `waiting`.

        `on_their_way`: quick clients whose last requests are under way.
        """
        missing = self._expected_count + in_flight_count
        return missing > 0 and missing * 100 >= (waiting + missing) * _MISSING_PERCENT_MIN
