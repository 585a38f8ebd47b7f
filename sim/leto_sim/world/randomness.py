"""Seeded randomness: every random value of a run is derived from its seed and a name.

A draw is a uniform integer below `DRAW_RANGE`, and a roll is a tuple of eight draws.

What happens to a message depends only on its sequence number, so it does not change when a fault is
removed from the plan. Shrinking relies on this.
"""

from hashlib import blake2b
from math import log
from random import Random
from struct import Struct
from typing import TypeAlias

from leto.raft.types import Micros

DRAW_BITS = 32
DRAW_RANGE = 1 << DRAW_BITS
DRAWS_PER_ROLL = 8

Roll: TypeAlias = tuple[int, ...]
"""Eight random integers, each uniform from 0 to `DRAW_RANGE - 1`."""

_unpack_roll = Struct(f"<{DRAWS_PER_ROLL}I").unpack


def stream(seed: int, *names: str | int) -> Random:
    """Return a random generator for one purpose, determined only by `seed` and `names`."""
    return Random(int.from_bytes(_named_digest(seed, names), "big"))


class Draws:
    """A counter-based generator: each roll is a pure function of the seed, names and a number."""

    __slots__ = ("_base",)

    def __init__(self, seed: int, *names: str | int) -> None:
        self._base = blake2b(_named_digest(seed, names), digest_size=DRAWS_PER_ROLL * 4)

    def roll(self, number: int) -> Roll:
        """Return the eight random integers for the counter value `number`."""
        hasher = self._base.copy()
        hasher.update(b"%d" % number)
        return _unpack_roll(hasher.digest())


def probability_threshold(probability: float) -> int:
    """Return the threshold below which a uniform draw falls with the given probability."""
    return int(probability * DRAW_RANGE)


def exponential_us(mean_us: int, uniform: int) -> Micros:
    """Convert a uniform draw into an exponentially distributed duration with the given mean."""
    return int(-log((uniform + 1) / DRAW_RANGE) * mean_us)


def _named_digest(seed: int, names: tuple[str | int, ...]) -> bytes:
    return blake2b(repr((seed, *names)).encode(), digest_size=32).digest()
