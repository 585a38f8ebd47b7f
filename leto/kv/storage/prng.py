"""A deterministic random number generator, for commands such as SPOP.

Its numbers look random to clients but depend only on the replicated state, so every node makes the
same choices. Do not use them for secrets.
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
