"""Simulated consumers of a stream that share one consumer group, while faults strike.

The group gives an entry to a second consumer only after the entry was idle for long enough, and never
after the entry was acknowledged. `workers` checks job queues that are lists.
"""

from collections.abc import Callable, Sequence
from math import inf
from random import Random
from re import compile as pattern
from typing import Final

import attrs

from leto.resp import Reply, Request
from leto_sim.result import PropertyViolated
from leto_sim.server_level.redis_client import ClientRequest, RequestSource, strings_in

REDELIVERED_ONLY_WHEN_IDLE: Final = (
    "what a group has given to a worker goes to others only once it was idle"
)

# `OWN` stands for the consumer's name.
_READ: Final = b"XREADGROUP GROUP workers OWN COUNT 1 BLOCK 100 STREAMS jobs >"
_CLAIM: Final = b"XAUTOCLAIM jobs workers OWN 250 0 COUNT 1"
_IDLE_MS: Final = 200  # a little less: the node that knew the time best may just have died
_ADDS: Final = (b"XGROUP CREATE jobs workers 0 MKSTREAM", b"XADD jobs * job x")
_ENTRY_ID: Final = pattern(rb"[0-9]{9,}-[0-9]+")
_CLAIM_SHARE: Final = 0.3  # the share of requests for entries that are claims
_ACK_SHARE: Final = 0.4


@attrs.frozen
class _Span:
    """When a request was sent and when it was answered, by each of the clocks."""

    sent_ms: Sequence[int]
    replied_ms: Sequence[int]
    idle_ms: float  # the request took only entries that were idle this long

    def gap_ms(self, other: "_Span") -> int:
        """Return the longest time that may lie between the two requests, whichever came first.

        A fault may set the log's clock, but not the world's clock.
        """
        between = zip(self.sent_ms, self.replied_ms, other.sent_ms, other.replied_ms, strict=True)
        return max(max(ended - since, end - begun) for begun, ended, since, end in between)

    def is_too_soon_after(self, other: "_Span") -> bool:
        """If the requests overlap by the world's clock, the other one may have been the second."""
        overlaps = self.sent_ms[-1] <= other.replied_ms[-1]
        return self.gap_ms(other) < min(self.idle_ms, other.idle_ms if overlaps else inf)


@attrs.define(eq=False)
class DeliveryChecker:
    """Checks when the group gives each entry of the stream to a consumer."""

    _clocks: Sequence[Callable[[], int]]  # of the log and of the world, in milliseconds
    _may_be_lost: Callable[[], bool] = bool  # whether RAFT RECOVER may have dropped writes
    _request_count: int = 0  # how often consumers have asked for entries
    _last_delivery: dict[bytes, _Span] = attrs.field(
        factory=dict[bytes, _Span]
    )  # the latest delivery
    # For each acknowledged entry, the value of `_request_count` when the acknowledgement was answered.
    _acknowledged: dict[bytes, int] = attrs.field(factory=dict[bytes, int])

    def begin_request(self, idle_ms: float) -> Callable[[Sequence[bytes]], None]:
        """Note a request for entries that were idle this long; return the check of its reply."""
        self._request_count += 1
        asked, asked_ms = self._request_count, self._times_ms()

        def given(entries: Sequence[bytes]) -> None:
            span = _Span(asked_ms, self._times_ms(), idle_ms)
            for entry in () if self._may_be_lost() else entries:
                if asked > self._acknowledged.get(entry, asked):
                    what = f"entry {entry!r} is given away after it was acknowledged"
                    raise PropertyViolated(REDELIVERED_ONLY_WHEN_IDLE, what)
                before = self._last_delivery.get(entry)
                if before is not None and span.is_too_soon_after(before):
                    what = f"entry {entry!r} is given away {span.gap_ms(before)} ms after it was before"
                    raise PropertyViolated(REDELIVERED_ONLY_WHEN_IDLE, what)
                self._last_delivery[entry] = span

        return given

    def _times_ms(self) -> Sequence[int]:
        return [clock() for clock in self._clocks]

    def on_ack_reply(self, entry: bytes, reply: Reply) -> None:
        if reply == 1:
            self._acknowledged[entry] = self._request_count


@attrs.define(eq=False)
class ConsumerRequests(RequestSource):
    """A client that adds entries to the stream, and reads, claims and acknowledges entries."""

    _deliveries: DeliveryChecker
    _name: str
    _rng: Random
    _entries: list[bytes] = attrs.field(factory=list[bytes])  # received, and not acknowledged

    def __call__(self) -> Sequence[ClientRequest]:
        if self._entries and self._rng.random() < _ACK_SHARE:
            entry = self._entries.pop()
            words = (b"XACK", b"jobs", b"workers", entry)
            return [ClientRequest(words, lambda reply: self._deliveries.on_ack_reply(entry, reply))]
        is_claim = self._rng.random() < _CLAIM_SHARE
        given = self._deliveries.begin_request(_IDLE_MS if is_claim else inf)

        def heard(reply: Reply) -> None:
            # The reply to a claim begins with the ID at which the next claim should begin.
            told = reply[1] if is_claim and isinstance(reply, tuple) else reply
            entries = [word for word in strings_in(told) if _ENTRY_ID.fullmatch(word)]
            given(entries)
            self._entries += entries

        add = ClientRequest(self._build_request(self._rng.choice(_ADDS)))
        return add, ClientRequest(self._build_request(_CLAIM if is_claim else _READ), heard)

    def _build_request(self, text: bytes) -> Request:
        return tuple(text.replace(b"OWN", self._name.encode()).split())
