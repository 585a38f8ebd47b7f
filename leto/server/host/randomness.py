"""Random numbers outside of elections: a new node's id, the time of the next attempt, and secret bytes."""

from hmac import digest

from leto.raft.types import Micros, Rng

_KEY_BITS = 256


def with_jitter(rng: Rng, interval_us: Micros) -> Micros:
    """A random time between half of the interval and all of it, so that not all nodes try at once."""
    return interval_us - int(rng.random() * (interval_us // 2))


def generate_id(rng: Rng) -> int:
    """64 random bits, but never 0, which means "none" on the wire."""
    return rng.getrandbits(64) or 1


class SecureRandom:
    """Bytes that an attacker cannot predict, not even from all earlier ones.

    The generator alone is not safe: from enough of its numbers the next ones can be calculated. So it gives one
    key, which never leaves this object, and HMAC makes the bytes from the key. They are as secret as the
    generator's seed, which the adapters take from the operating system's source for keys.
    """

    def __init__(self, rng: Rng) -> None:
        self._rng = rng
        self._key = b""  # made at the first use: few nodes have secrets
        self._counter = 0

    def random_bytes(self, size_bytes: int) -> bytes:
        """The next bytes."""
        taken = b""
        if not self._key:
            self._key = self._rng.getrandbits(_KEY_BITS).to_bytes(_KEY_BITS // 8, "big")
        while len(taken) < size_bytes:
            self._counter += 1
            taken += digest(self._key, b"%d" % self._counter, "sha256")
        return taken[:size_bytes]
