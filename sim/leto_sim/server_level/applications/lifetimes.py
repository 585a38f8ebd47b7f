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
from leto_sim.server_level.redis_client import Asking, Question
from leto_sim.world.time import MS, duration

EXPIRES_IN_TIME: Final = "a key lives for as long as its client has said"

LIVES_MS: Final = (5, 20, 50, 300, 2_000)
_IN_A_SCRIPT: Final = b"return redis.call('EXISTS', KEYS[1])"
_LOOKS: Final = ((b"EXISTS",), (b"GET",), (b"KEYS",), (b"EVAL_RO", _IN_A_SCRIPT, b"1"))
_KEPT_MAX: Final = 8  # of the latest keys
_AT_ONCE: Final = 3  # keys are written
_SLEWED: Final = 1000  # one part in so many that the log's time may gain or lose
_SLACK_US: Final = 2 * MS  # whole milliseconds are counted


@attrs.frozen(eq=False)
class _Key:
    name: bytes
    life_us: Micros
    asked_us: Micros
    told_us: Micros
    elections: int  # until it was written

    @property
    def end_us(self) -> Micros:
        return self.told_us + self.life_us


@attrs.define(eq=False)
class Lifetimes:
    """The latest keys of all clients."""

    now: Callable[[], Micros]
    elections: Callable[[], int] = int
    may_be_lost: Callable[[], bool] = bool  # whether RAFT RECOVER may have dropped writes
    stall_us: Micros = 0  # a new leader's time may be late by this, if the node was stalled
    count: int = 0
    keys: deque[_Key] = attrs.Factory(lambda: deque(maxlen=_KEPT_MAX))


@attrs.define(eq=False)
class LifetimeRequests(Asking):
    """One client, which writes and reads."""

    _all: Lifetimes
    _rng: Random
    _reads: float = 0.7  # their share

    def __call__(self) -> Sequence[Question]:
        asked_us = self._all.now()
        if self._all.keys and self._rng.random() < self._reads:
            key = self._rng.choice(self._all.keys)
            ended = [one for one in self._all.keys if one.end_us + _SLACK_US < asked_us]
            last = max(ended, key=lambda one: one.end_us, default=key)  # the likeliest to be late
            key = self._rng.choice((key, last))
            look = (*self._rng.choice(_LOOKS), key.name)
            return [Question(look, partial(self._read, key, look, asked_us))]
        return [self._write(asked_us) for _ in range(_AT_ONCE)]

    def _write(self, asked_us: Micros) -> Question:
        self._all.count += 1
        name, life_ms = b"life:%d" % self._all.count, self._rng.choice(LIVES_MS)

        def written(reply: Reply) -> None:
            if reply == OK:
                key = _Key(name, life_ms * MS, asked_us, self._all.now(), self._all.elections())
                self._all.keys.append(key)

        return Question((b"SET", name, b"x", b"PX", b"%d" % life_ms), written)

    def _read(self, key: _Key, look: Request, asked_us: Micros, reply: Reply) -> None:
        if isinstance(reply, ErrorReply) or (not reply and self._all.may_be_lost()):
            return
        slack_us = key.life_us // _SLEWED + _SLACK_US
        early_us = key.asked_us + key.life_us - self._all.now()
        elections = self._all.elections() - key.elections
        late_us = asked_us - key.end_us
        slack_us += self._all.stall_us if reply and elections else 0
        if (off_us := late_us if reply else early_us) > slack_us:
            when = f"there {duration(off_us)} late" if reply else f"gone {duration(off_us)} early"
            what = f"{key.name!r}, which was to live for {duration(key.life_us)}, is {when}"
            since = f"leaders elected since the SET: {elections}"
            raise PropertyViolated(EXPIRES_IN_TIME, f"{what} for {b' '.join(look)!r}; {since}")
