"""Randomness for the server: ids, retry jitter and cryptographic nonces."""

from hmac import digest

from leto.raft.types import Micros, Rng

_KEY_BITS = 256


def with_jitter(rng: Rng, interval_us: Micros) -> Micros:
    """Return a random delay between half and all of `interval_us`, to spread out retries."""
    return interval_us - int(rng.random() * (interval_us // 2))


class Backoff:
    """The delays between retries, which have jitter and double up to a maximum."""

    def __init__(self, rng: Rng, min_us: Micros, max_us: Micros) -> None:
        self._rng = rng
        self._min_us = self._interval_us = min_us
        self._max_us = max_us

    def next_delay_us(self) -> Micros:
        """Return the delay before the next retry."""
        delay_us = with_jitter(self._rng, self._interval_us)
        self._interval_us = min(2 * self._interval_us, self._max_us)
        return delay_us

    def reset(self) -> None:
        """Start again with the shortest delay."""
        self._interval_us = self._min_us

    def skip_to_max(self) -> None:
        """Continue with the longest delay."""
        self._interval_us = self._max_us


def generate_id(rng: Rng) -> int:
    """Return a random 64-bit id. It is never 0, which means "none" on the wire."""
    return rng.getrandbits(64) or 1


def derive_seed(process_id: int, purpose: bytes) -> int:
    """Return 64 random bits that clients may see, and that differ for each process and purpose.

    They are a hash of the process's random id, so they reveal no output of the host's generator.
    """
    return int.from_bytes(digest(b"%d" % process_id, purpose, "sha256")[:8], "big")


class SecureRandom:
    """A generator of cryptographically unpredictable bytes: HMAC in counter mode.

    The seeded generator alone is unsafe, because its future output can be computed from enough of
    its past output. It therefore supplies only the HMAC key, which never leaves this object. The
    bytes are as secret as the seed, which the adapters take from the operating system's secure
    source.
    """

    def __init__(self, rng: Rng) -> None:
        self._rng = rng
        self._key = b""  # created on first use, since few nodes have a secret
        self._counter = 0

    def random_bytes(self, size_bytes: int) -> bytes:
        """Return `size_bytes` unpredictable bytes."""
        output = b""
        if not self._key:
            self._key = self._rng.getrandbits(_KEY_BITS).to_bytes(_KEY_BITS // 8, "big")
        while len(output) < size_bytes:
            self._counter += 1
            output += digest(self._key, b"%d" % self._counter, "sha256")
        return output[:size_bytes]
