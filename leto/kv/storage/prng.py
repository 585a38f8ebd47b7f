"""Deterministic random number generators, for commands such as SPOP and for scripts.

Their numbers depend only on the seed, so nodes with the same seed make the same choices. Do not use
them for secrets.
"""

from typing import Final

from leto.kv import errors
from leto.kv.errors import CommandError, required
from leto.resp import INTEGER_MIN, parse_integer

_REPEATS_MAX: Final = 2**20  # the largest negative count; it takes about a second

_MASK: Final = 2**64 - 1


class Prng:
    """A pseudorandom number generator with 64 bits of state (splitmix64, by Sebastiano Vigna)."""

    __slots__ = ("state",)

    def __init__(self, state: int = 0) -> None:
        self.state = state

    def randrange(self, count: int) -> int:
        """Return a pseudorandom integer from 0 to `count` - 1."""
        self.state = (self.state + 0x9E3779B97F4A7C15) & _MASK
        mixed = self.state
        mixed = ((mixed ^ (mixed >> 30)) * 0xBF58476D1CE4E5B9) & _MASK
        mixed = ((mixed ^ (mixed >> 27)) * 0x94D049BB133111EB) & _MASK
        return (mixed ^ (mixed >> 31)) % count


class Rand48(Prng):
    """C's `lrand48`, the generator whose sequence `math.randomseed` starts in Redis."""

    __slots__ = ()

    def __init__(self, seed: int) -> None:
        super().__init__((seed % 2**32 << 16) + 0x330E)

    def randrange(self, count: int) -> int:
        """Return a pseudorandom integer from 0 to `count` - 1, and below 2**31."""
        self.state = (self.state * 0x5DEECE66D + 0xB) % 2**48
        return (self.state >> 17) % count


def read_sample_size(text: bytes) -> int:
    """Parse the count of SRANDMEMBER, HRANDFIELD or ZRANDMEMBER. A negative count allows repeats.

    Raises:
        CommandError: The count is not an integer, or is out of range.
    """
    count = required(parse_integer(text), errors.NOT_AN_INTEGER)
    if count == INTEGER_MIN:
        raise CommandError(errors.NOT_NEGATABLE)
    if count < -_REPEATS_MAX:
        raise CommandError(errors.OUT_OF_RANGE)
    return count
