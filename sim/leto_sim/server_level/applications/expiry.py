"""Simulated clients that rely on expiry, as locks do: no key goes early, and none is seen late.

Each key is written once. It is judged by the world's time, so most machines' clocks must be right.
"""

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Final

import attrs

from leto.raft.types import Micros
from leto.resp import OK, ErrorReply, Reply, Request
from leto_sim.result import PropertyViolated
from leto_sim.server_level.redis_client import ClientRequest, RequestSource
from leto_sim.world.time import MS, format_duration

EXPIRES_IN_TIME: Final = "a key lives for as long as its client has said"

TTLS_MS: Final = (5, 20, 50, 300, 2_000)
_EXISTS_SCRIPT: Final = b"return redis.call('EXISTS', KEYS[1])"
_READ_COMMANDS: Final = ((b"EXISTS",), (b"GET",), (b"KEYS",), (b"EVAL_RO", _EXISTS_SCRIPT, b"1"))
_KEPT_MAX: Final = 8  # of the latest keys
_KEYS_PER_WRITE: Final = 3  # keys are written
_SLEW_DIVISOR: Final = 1000  # one part in so many that the log's time may gain or lose
_SLACK_US: Final = 2 * MS  # whole milliseconds are counted


@attrs.frozen(eq=False)
class _Key:
    name: bytes
    ttl_us: Micros
    sent_us: Micros
    replied_us: Micros
    elections: int  # until it was written

    @property
    def latest_expiry_us(self) -> Micros:
        return self.replied_us + self.ttl_us


@attrs.define(eq=False)
class ExpiringKeys:
    """The latest keys of all clients."""

    now: Callable[[], Micros]
    elections: Callable[[], int] = int
    may_be_lost: Callable[[], bool] = bool  # whether RAFT RECOVER may have dropped writes
    stall_us: Micros = 0  # a new leader's time may be late by this, if the node was stalled
    count: int = 0
    keys: deque[_Key] = attrs.Factory(lambda: deque(maxlen=_KEPT_MAX))


@attrs.define(eq=False)
class ExpiryRequests(RequestSource):
    """One client, which writes and reads."""

    _shared: ExpiringKeys
    _rng: Random
    _reads: float = 0.7  # their share

    def __call__(self) -> Sequence[ClientRequest]:
        asked_us = self._shared.now()
        if self._shared.keys and self._rng.random() < self._reads:
            key = self._rng.choice(self._shared.keys)
            ended = [
                one for one in self._shared.keys if one.latest_expiry_us + _SLACK_US < asked_us
            ]
            last = max(
                ended, key=lambda one: one.latest_expiry_us, default=key
            )  # the likeliest to be late
            key = self._rng.choice((key, last))
            look = (*self._rng.choice(_READ_COMMANDS), key.name)
            return [ClientRequest(look, partial(self._check_read_reply, key, look, asked_us))]
        return [self._write(asked_us) for _ in range(_KEYS_PER_WRITE)]

    def _write(self, asked_us: Micros) -> ClientRequest:
        self._shared.count += 1
        name, life_ms = b"life:%d" % self._shared.count, self._rng.choice(TTLS_MS)

        def written(reply: Reply) -> None:
            if reply == OK:
                key = _Key(
                    name, life_ms * MS, asked_us, self._shared.now(), self._shared.elections()
                )
                self._shared.keys.append(key)

        return ClientRequest((b"SET", name, b"x", b"PX", b"%d" % life_ms), written)

    def _check_read_reply(self, key: _Key, look: Request, asked_us: Micros, reply: Reply) -> None:
        if isinstance(reply, ErrorReply) or (not reply and self._shared.may_be_lost()):
            return
        slack_us = key.ttl_us // _SLEW_DIVISOR + _SLACK_US
        early_us = key.sent_us + key.ttl_us - self._shared.now()
        elections = self._shared.elections() - key.elections
        late_us = asked_us - key.latest_expiry_us
        slack_us += self._shared.stall_us if reply and elections else 0
        if (off_us := late_us if reply else early_us) > slack_us:
            when = (
                f"there {format_duration(off_us)} late"
                if reply
                else f"gone {format_duration(off_us)} early"
            )
            what = f"{key.name!r}, which was to live for {format_duration(key.ttl_us)}, is {when}"
            since = f"leaders elected since the SET: {elections}"
            raise PropertyViolated(EXPIRES_IN_TIME, f"{what} for {b' '.join(look)!r}; {since}")
