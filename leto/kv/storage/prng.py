"""Chance that is the same on every node: for SPOP and its like.

Responsible for numbers that look random to clients and follow from nothing but the
replicated state. Do not use them for secrets.
"""

from typing import Final

from leto.kv import errors
from leto.kv.errors import CommandError, required
from leto.resp import INTEGER_MIN, parse_integer

_REPEATS_MAX: Final = 2**20  # of one command: about a second

_MASK: Final = 2**64 - 1


class Prng:
    """A generator of 64 bits of state (splitmix64, by Sebastiano Vigna)."""

    __slots__ = ("state",)

    def __init__(self, state: int = 0) -> None:
        self.state = state

    def randrange(self, count: int) -> int:
        """Draw a number from 0 to `count` - 1."""
        self.state = (self.state + 0x9E3779B97F4A7C15) & _MASK
        mixed = self.state
        mixed = ((mixed ^ (mixed >> 30)) * 0xBF58476D1CE4E5B9) & _MASK
        mixed = ((mixed ^ (mixed >> 27)) * 0x94D049BB133111EB) & _MASK
        return (mixed ^ (mixed >> 31)) % count


def read_sample_size(text: bytes) -> int:
    """Read the count of HRANDFIELD and its like: negative, and an element may be chosen again."""
    count = required(parse_integer(text), errors.NOT_AN_INTEGER)
    if count == INTEGER_MIN:
        raise CommandError(errors.NOT_NEGATABLE)
    if count < -_REPEATS_MAX:
        raise CommandError(errors.OUT_OF_RANGE)
    return count
