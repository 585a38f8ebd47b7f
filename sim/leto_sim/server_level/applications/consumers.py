"""Simulated Redis clients that consume a stream through one consumer group while faults are
injected. The group may redeliver an entry only after it has been idle for long enough, and never
after it was acknowledged. Times are measured by two clocks: the cluster's replicated clock and true
simulated time, in this order.

`blocking_workers` checks job queues that are lists.
"""

from collections.abc import Callable, Sequence
from math import inf
from random import Random
from re import compile as pattern
from typing import Final

import attrs

from leto.resp import Reply, Request
from leto_sim.server_level.redis_client import ClientRequest, RequestSource, strings_in
from leto_sim.world.result import PropertyViolated

REDELIVERED_ONLY_WHEN_IDLE: Final = (
    "what a group has given to a worker goes to others only once it was idle"
)

# `OWN` is a placeholder for the consumer's name.
_READ: Final = b"XREADGROUP GROUP workers OWN COUNT 1 BLOCK 100 STREAMS jobs >"
_CLAIM: Final = b"XAUTOCLAIM jobs workers OWN 250 0 COUNT 1"
_IDLE_MS: Final = 200  # below the claim's 250 ms: the node with the latest time may have died
_ADDS: Final = (b"XGROUP CREATE jobs workers 0 MKSTREAM", b"XADD jobs * job x")
_ENTRY_ID: Final = pattern(rb"[0-9]{9,}-[0-9]+")
_CLAIM_SHARE: Final = 0.3  # probability of XAUTOCLAIM instead of XREADGROUP
_ACK_SHARE: Final = 0.4


@attrs.frozen
class _RequestSpan:
    """The times at which a request was sent and answered, with one value per clock."""

    sent_ms: Sequence[int]
    replied_ms: Sequence[int]
    idle_ms: float  # the minimum idle time of the entries that the request could take

    def gap_ms(self, other: "_RequestSpan") -> int:
        """Return the longest possible time between the two requests, in either order.

        Use the maximum over both clocks, because a fault may set the cluster's clock ahead.
        """
        times = zip(self.sent_ms, self.replied_ms, other.sent_ms, other.replied_ms, strict=True)
        return max(
            max(replied - other_sent, other_replied - sent)
            for sent, replied, other_sent, other_replied in times
        )

    def is_too_soon_after(self, other: "_RequestSpan") -> bool:
        """Return whether this delivery followed `other` before the entry was idle long enough.

        If the requests overlap in true time, `other` may have been the later one.
        """
        overlaps = self.sent_ms[-1] <= other.replied_ms[-1]
        return self.gap_ms(other) < min(self.idle_ms, other.idle_ms if overlaps else inf)


@attrs.define(eq=False)
class DeliveryChecker:
    """A checker of the times at which the consumer group delivers each entry."""

    _clocks: Sequence[Callable[[], int]]  # the cluster's, then true time; in milliseconds
    _may_be_lost: Callable[[], bool] = bool  # whether RAFT RECOVER may have discarded writes
    _request_count: int = 0  # the number of reads and claims so far
    _last_delivery: dict[bytes, _RequestSpan] = attrs.field(
        factory=dict[bytes, _RequestSpan]
    )  # by entry ID
    # For each acknowledged entry, the value of `_request_count` when XACK was answered.
    _acknowledged: dict[bytes, int] = attrs.field(factory=dict[bytes, int])

    def begin_request(self, idle_ms: float) -> Callable[[Sequence[bytes]], None]:
        """Record that a read or claim is sent, and return a check for the entries that it gets.

        `idle_ms` is how long an entry must have been idle for this request to take it. The check
        fails if an entry was acknowledged before the request was sent, or is redelivered too soon.
        It is skipped if a forced recovery may have lost data (`_may_be_lost`).
        """
        self._request_count += 1
        request_index, sent_ms = self._request_count, self._times_ms()

        def check_delivery(entries: Sequence[bytes]) -> None:
            """Fail the run if a delivered entry was acknowledged, or is redelivered too soon."""
            span = _RequestSpan(sent_ms, self._times_ms(), idle_ms)
            for entry in () if self._may_be_lost() else entries:
                if request_index > self._acknowledged.get(entry, request_index):
                    message = f"entry {entry!r} is given away after it was acknowledged"
                    raise PropertyViolated(REDELIVERED_ONLY_WHEN_IDLE, message)
                previous = self._last_delivery.get(entry)
                if previous is not None and span.is_too_soon_after(previous):
                    message = f"entry {entry!r} is given away {span.gap_ms(previous)} ms after it was before"
                    raise PropertyViolated(REDELIVERED_ONLY_WHEN_IDLE, message)
                self._last_delivery[entry] = span

        return check_delivery

    def _times_ms(self) -> Sequence[int]:
        """Return the current reading of the cluster's clock, and of true simulated time."""
        return [clock() for clock in self._clocks]

    def on_ack_reply(self, entry: bytes, reply: Reply) -> None:
        """If XACK acknowledged the entry, record how many requests had been sent by then."""
        if reply == 1:
            self._acknowledged[entry] = self._request_count


@attrs.define(eq=False)
class ConsumerClient(RequestSource):
    """A client that adds stream entries, and reads, claims and acknowledges them."""

    _deliveries: DeliveryChecker
    _name: str
    _rng: Random
    _entries: list[bytes] = attrs.field(factory=list[bytes])  # received but not acknowledged

    def __call__(self) -> Sequence[ClientRequest]:
        """Return an acknowledgement, or a write to the stream followed by a read or a claim."""
        if self._entries and self._rng.random() < _ACK_SHARE:
            entry = self._entries.pop()
            args = (b"XACK", b"jobs", b"workers", entry)
            return [ClientRequest(args, lambda reply: self._deliveries.on_ack_reply(entry, reply))]
        is_claim = self._rng.random() < _CLAIM_SHARE
        check_delivery = self._deliveries.begin_request(_IDLE_MS if is_claim else inf)

        def on_reply(reply: Reply) -> None:
            """Check the delivery of the entries in the reply, and keep them for a later XACK."""
            # The first element of XAUTOCLAIM's reply is a cursor, not a delivered entry.
            entries_reply = reply[1] if is_claim and isinstance(reply, tuple) else reply
            entries = [value for value in strings_in(entries_reply) if _ENTRY_ID.fullmatch(value)]
            check_delivery(entries)
            self._entries += entries

        add = ClientRequest(self._build_request(self._rng.choice(_ADDS)))
        return add, ClientRequest(self._build_request(_CLAIM if is_claim else _READ), on_reply)

    def _build_request(self, text: bytes) -> Request:
        """Split a request's template into arguments, with this consumer's name for `OWN`."""
        return tuple(text.replace(b"OWN", self._name.encode()).split())
