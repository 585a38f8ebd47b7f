"""Where chance comes from: everything random in a run is derived from its seed by name.

A message's fate depends on its number alone, and stays when a fault is taken out of the plan:
shrinking a failure rests on that.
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
"""Eight draws, each uniform from 0 to `DRAW_RANGE - 1`."""

_unpack_roll = Struct(f"<{DRAWS_PER_ROLL}I").unpack


def stream(seed: int, *names: str | int) -> Random:
    """A generator for one purpose. The same seed and names give the same generator."""
    return Random(int.from_bytes(_named_digest(seed, names), "big"))


class Draws:
    """Numbered rolls for one purpose, each a pure function of seed, names and number."""

    __slots__ = ("_base",)

    def __init__(self, seed: int, *names: str | int) -> None:
        self._base = blake2b(_named_digest(seed, names), digest_size=DRAWS_PER_ROLL * 4)

    def roll(self, number: int) -> Roll:
        hasher = self._base.copy()
        hasher.update(b"%d" % number)
        return _unpack_roll(hasher.digest())


def probability_threshold(probability: float) -> int:
    """The threshold below which a draw falls with that probability."""
    return int(probability * DRAW_RANGE)


def exponential_us(mean_us: int, uniform: int) -> Micros:
    return int(-log((uniform + 1) / DRAW_RANGE) * mean_us)


def _named_digest(seed: int, names: tuple[str | int, ...]) -> bytes:
    return blake2b(repr((seed, *names)).encode(), digest_size=32).digest()
