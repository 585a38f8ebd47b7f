"""The choice of the keys to evict, and the control commands that evict them.

As in Redis, the victims are the best of a sample. The sample is ten times as large as the number of
victims, so an LRU policy evicts from about the oldest tenth of the keys.
"""

from collections.abc import Iterator, Sequence
from operator import itemgetter
from typing import Final, TypeAlias

from leto.control_commands import control_command
from leto.kv.eviction import VictimOrder
from leto.kv.requests.envelope import EVICT
from leto.kv.requests.transactions import watch_token_of
from leto.kv.storage.key_usage import frequency_of
from leto.kv.storage.prng import Prng
from leto.resp import Request
from leto.server.keys.usage_tracker import TrackedDatabase

_SAMPLED_KEYS: Final = 320
_SAMPLED_KEYS_PER_VICTIM: Final = 10
_RANK_BITS: Final = 64  # more than a usage has

# The limits on one round of eviction. It can evict more keys than a typical entry writes.
_VICTIMS_PER_ROUND_MAX: Final = 8_192
_KEY_BYTES_PER_ROUND_MAX: Final = 512 * 1024
_FREED_BYTES_PER_ROUND_MAX: Final = 16 << 20  # the token of a string is a hash of all its bytes
_VICTIMS_PER_COMMAND: Final = 256  # about a millisecond of work

_Candidate: TypeAlias = tuple[int, bytes, int, TrackedDatabase]
"""A sampled key: its rank, which is lowest for the best victim, its name, usage and database."""


class VictimChooser:
    """The chooser of victims for one round of eviction.

    Args:
        databases: The databases with their statistics.
        unix_ms: The current time.
        prng: The generator for the random policies.
    """

    def __init__(self, databases: Sequence[TrackedDatabase], unix_ms: int, prng: Prng) -> None:
        self._databases = databases
        self._unix_ms = unix_ms
        self._prng = prng
        self._victims: dict[int, dict[bytes, bytes]] = {}  # WATCH tokens by database index and key

    def choose(self, wanted_bytes: int) -> list[Request]:
        """Return the EVICT commands that free about `wanted_bytes`, or as much as one round can."""
        wanted_bytes = min(wanted_bytes, _FREED_BYTES_PER_ROUND_MAX)
        key_bytes = 0
        for _rank, key, usage, database in self._best_candidates():
            if not database.confirm_evictable(key, usage):
                continue
            tokens = self._victims.setdefault(database.db_index, {})
            tokens[key] = watch_token_of(database.keyspace, key)
            wanted_bytes -= database.keyspace.memory_bytes_of(key)
            key_bytes += len(key)
            if wanted_bytes <= 0 or key_bytes >= _KEY_BYTES_PER_ROUND_MAX:
                break
        return [
            command
            for db_index, tokens in self._victims.items()
            for command in _evict_commands(db_index, tokens)
        ]

    def _best_candidates(self) -> Iterator[_Candidate]:
        """Yield the best tenth of each successive sample of keys, up to the limit for one round.

        A candidate is `(rank, key, usage, database)`, and a lower rank is evicted sooner.
        """
        candidate_count = 0
        while candidate_count < _VICTIMS_PER_ROUND_MAX and (sample := self._take_sample()):
            sample.sort(key=itemgetter(0))
            best = sample[: 1 + len(sample) // _SAMPLED_KEYS_PER_VICTIM]
            candidate_count += len(best)
            yield from best

    def _take_sample(self) -> list[_Candidate]:
        """Return a sample of evictable keys, each as `(rank, key, usage, database)`.

        Each database contributes in proportion to its evictable keys. Keys that are already chosen
        for eviction are left out.
        """
        evictable_count = sum([database.usage.evictable_count for database in self._databases])
        sample: list[_Candidate] = []
        for database in self._databases:
            key_count = 1 + _SAMPLED_KEYS * database.usage.evictable_count // (evictable_count or 1)
            victims = self._victims.get(database.db_index, {})
            sample += [
                (self._rank(database, key, usage), key, usage, database)
                for key, usage in database.usage.sample_evictable(key_count)
                if key not in victims
            ]
        return sample

    def _rank(self, database: TrackedDatabase, key: bytes, usage: int) -> int:
        """Return a key's rank under the eviction policy; the lowest rank is evicted first.

        `usage` packs the key's last access time and LFU counter. The random policies get a random
        rank.
        """
        order = database.rules.order
        if order is VictimOrder.LEAST_RECENTLY_USED:
            return usage  # its leading bits are the time of the last access
        if order is VictimOrder.LEAST_FREQUENTLY_USED:
            return frequency_of(usage, self._unix_ms) << _RANK_BITS | usage
        if order is VictimOrder.NEAREST_EXPIRY:
            return database.keyspace.expires_at_ms(key) or 0
        return self._prng.randrange(_SAMPLED_KEYS)


def _evict_commands(db_index: int, watch_tokens: dict[bytes, bytes]) -> list[Request]:
    """Build the EVICT log commands for keys of one database.

    With its WATCH token, a key that changes meanwhile is not evicted.
    """
    args = [arg for key_and_token in watch_tokens.items() for arg in key_and_token]
    args_per_command = 2 * _VICTIMS_PER_COMMAND
    return [
        control_command(EVICT, b"%d" % db_index, *args[start : start + args_per_command])
        for start in range(0, len(args), args_per_command)
    ]
