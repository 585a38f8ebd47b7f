"""Simulated Redis clients that check that keys expire neither early nor late, as locks require.
Calling a client returns its next pipeline of requests.

Each key is written once. Expiry is checked against true simulated time, so most machines' clocks
must be accurate.
"""

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Final

import attrs

from leto.raft.types import Micros
from leto.resp import OK, ErrorReply, Reply, Request
from leto_sim.server_level.redis_client import ClientRequest, RequestSource
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import MS, format_duration

EXPIRES_IN_TIME: Final = "keys expire neither early nor late"

TTLS_MS: Final = (5, 20, 50, 300, 2_000)
_EXISTS_SCRIPT: Final = b"return redis.call('EXISTS', KEYS[1])"
_READ_COMMANDS: Final = ((b"EXISTS",), (b"GET",), (b"KEYS",), (b"EVAL_RO", _EXISTS_SCRIPT, b"1"))
_KEPT_MAX: Final = 8  # how many recent keys are checked
_KEYS_PER_WRITE: Final = 3  # keys per pipeline
_SLEW_DIVISOR: Final = 1000  # the log's time may gain or lose one part in this many
_SLACK_US: Final = 2 * MS  # for rounding to milliseconds


@attrs.frozen(eq=False)
class _Key:
    """A key that was written with a TTL, and the times of its SET and the reply."""

    name: bytes
    ttl_us: Micros
    sent_us: Micros
    replied_us: Micros
    elections: int  # the number of elections before it was written

    @property
    def latest_expiry_us(self) -> Micros:
        """The time by which the key must have expired: its TTL after the reply to its SET."""
        return self.replied_us + self.ttl_us


@attrs.define(eq=False)
class ExpiringKeys:
    """The recently written keys, shared by all expiry clients."""

    now: Callable[[], Micros]
    elections: Callable[[], int] = int
    may_be_lost: Callable[[], bool] = bool  # whether RAFT RECOVER may have discarded writes
    stall_us: Micros = 0  # how far a new leader's time may lag if that node was stalled
    count: int = 0
    keys: deque[_Key] = attrs.Factory(lambda: deque(maxlen=_KEPT_MAX))


@attrs.define(eq=False)
class ExpiryClient(RequestSource):
    """A client that writes keys with a TTL and checks when they disappear."""

    _shared: ExpiringKeys
    _rng: Random
    _reads: float = 0.7  # the probability of a read

    def __call__(self) -> Sequence[ClientRequest]:
        """Return a read of a recent key, or writes of new keys."""
        sent_us = self._shared.now()
        if self._shared.keys and self._rng.random() < self._reads:
            key = self._rng.choice(self._shared.keys)
            expired = [
                candidate
                for candidate in self._shared.keys
                if candidate.latest_expiry_us + _SLACK_US < sent_us
            ]
            last_expired = max(
                expired, key=lambda candidate: candidate.latest_expiry_us, default=key
            )  # the most recently expired key is the likeliest to still be visible
            key = self._rng.choice((key, last_expired))
            read_request = (*self._rng.choice(_READ_COMMANDS), key.name)
            return [
                ClientRequest(
                    read_request, partial(self._check_read_reply, key, read_request, sent_us)
                )
            ]
        return [self._draw_write_request(sent_us) for _ in range(_KEYS_PER_WRITE)]

    def _draw_write_request(self, sent_us: Micros) -> ClientRequest:
        """Return a SET of a new key with a random TTL. The key is recorded on success."""
        self._shared.count += 1
        name, ttl_ms = b"life:%d" % self._shared.count, self._rng.choice(TTLS_MS)

        def on_reply(reply: Reply) -> None:
            """Record the key for later reads, if the SET has succeeded."""
            if reply == OK:
                key = _Key(name, ttl_ms * MS, sent_us, self._shared.now(), self._shared.elections())
                self._shared.keys.append(key)

        return ClientRequest((b"SET", name, b"x", b"PX", b"%d" % ttl_ms), on_reply)

    def _check_read_reply(
        self, key: _Key, read_request: Request, sent_us: Micros, reply: Reply
    ) -> None:
        """Fail the run if the key expired early or late, allowing for some slack.

        A nonempty `reply` means that the key still exists. `early_us` is how much of its TTL
        certainly remains, and `late_us` how long ago it must have expired when the read was sent.
        The slack covers clock slewing, and after an election also a new leader whose clock lags by
        `stall_us`. A missing key is ignored if a forced recovery may have lost it.
        """
        if isinstance(reply, ErrorReply) or (not reply and self._shared.may_be_lost()):
            return
        slack_us = key.ttl_us // _SLEW_DIVISOR + _SLACK_US
        early_us = key.sent_us + key.ttl_us - self._shared.now()
        elections_since_write = self._shared.elections() - key.elections
        late_us = sent_us - key.latest_expiry_us
        slack_us += self._shared.stall_us if reply and elections_since_write else 0
        if (error_us := late_us if reply else early_us) > slack_us:
            error_text = (
                f"there {format_duration(error_us)} late"
                if reply
                else f"gone {format_duration(error_us)} early"
            )
            message = f"{key.name!r}, which was to live for {format_duration(key.ttl_us)}, is {error_text}"
            elections_text = f"leaders elected since the SET: {elections_since_write}"
            raise PropertyViolated(
                EXPIRES_IN_TIME, f"{message} for {b' '.join(read_request)!r}; {elections_text}"
            )
