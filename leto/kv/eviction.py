"""The replicated rules of eviction: the policy, and the keys and databases to which it is limited.

The leader chooses the victims (`leto.server.keys.eviction`), and logs them with their WATCH tokens
in the control command `EVICT`. Every node checks each victim again when it applies that command
(`leto.kv.control`).

Invariants:
    1. A key is evicted only if the rules at that position of the log allow it.
    2. A key is evicted only if it still has the value and the expiry time that it had when it was
       chosen.
"""

import enum
from collections.abc import Mapping
from typing import Final

import attrs

from leto.kv.generic.glob import PATTERN_BYTES_MAX, Glob, compile_glob
from leto.kv.storage.databases import DATABASE_COUNT
from leto.kv.storage.keyspace import Keyspace

POLICY_PARAMETER: Final = b"maxmemory-policy"
KEYS_PARAMETER: Final = b"maxmemory-eviction-keys"
DATABASES_PARAMETER: Final = b"maxmemory-eviction-dbs"

_ALL: Final = b"*"

EVICTION_DEFAULTS: Final = {
    POLICY_PARAMETER: b"noeviction",
    KEYS_PARAMETER: _ALL,
    DATABASES_PARAMETER: _ALL,
}
"""The parameters of eviction, with their default values."""


class VictimOrder(enum.Enum):
    """The order in which a policy evicts keys. Each value is the end of a policy's name."""

    LEAST_RECENTLY_USED = "lru"
    LEAST_FREQUENTLY_USED = "lfu"
    RANDOM = "random"
    NEAREST_EXPIRY = "ttl"


_POLICIES: Final = (
    *(b"volatile-lru", b"volatile-lfu", b"volatile-random", b"volatile-ttl"),
    *(b"allkeys-lru", b"allkeys-lfu", b"allkeys-random", b"noeviction"),
)
_DATABASE_WORDS: Final = frozenset([_ALL, *[b"%d" % index for index in range(DATABASE_COUNT)]])


@attrs.frozen
class EvictionRules:
    """The keys that may be evicted, and the order in which they are."""

    order: VictimOrder
    is_volatile_only: bool  # only keys with an expiry time may be evicted
    patterns: tuple[Glob, ...] | None  # None allows all keys
    db_indexes: frozenset[int]

    def allows(self, db_index: int, keyspace: Keyspace, key: bytes) -> bool:
        """Return whether an existing key of this database may be evicted.

        A key that a shard split has moved to another shard may not, although it is still stored
        here; `key_filter` returns false for such a key.
        """
        if db_index not in self.db_indexes:
            return False
        if self.is_volatile_only and keyspace.expires_at_ms(key) is None:
            return False
        if keyspace.key_filter is not None and not keyspace.key_filter(key):
            return False
        return self.patterns is None or any(pattern.matches(key) for pattern in self.patterns)


def eviction_parameters(settings: Mapping[bytes, bytes]) -> dict[bytes, bytes]:
    """Return the value of each parameter of eviction, given the replicated settings."""
    return {name: settings.get(name, default) for name, default in EVICTION_DEFAULTS.items()}


def parse_eviction_rules(settings: Mapping[bytes, bytes]) -> EvictionRules | None:
    """Return the rules that the replicated settings describe, or None for `noeviction`."""
    parameters = eviction_parameters(settings)
    key_scope, _, order_name = parameters[POLICY_PARAMETER].decode().partition("-")
    if not order_name:
        return None
    patterns, databases = (
        parameters[KEYS_PARAMETER].split(),
        parameters[DATABASES_PARAMETER].split(),
    )
    return EvictionRules(
        order=VictimOrder(order_name),
        is_volatile_only=key_scope == "volatile",
        patterns=None if _ALL in patterns else tuple(map(compile_glob, patterns)),
        db_indexes=frozenset(range(DATABASE_COUNT) if _ALL in databases else map(int, databases)),
    )


def parse_eviction_parameter(parameter: bytes, value: bytes) -> bytes | str:
    """Return the value to store for a parameter of eviction, or the reason why it is invalid."""
    if parameter == POLICY_PARAMETER:
        if value.lower() in _POLICIES:
            return value.lower()
        return f"argument(s) must be one of the following: {b', '.join(_POLICIES).decode()}"
    if len(value) > PATTERN_BYTES_MAX:
        return f"argument must not be longer than {PATTERN_BYTES_MAX} bytes"
    items = value.split()
    if parameter == DATABASES_PARAMETER and not _DATABASE_WORDS.issuperset(items):
        return f"argument must be * or numbers from 0 to {DATABASE_COUNT - 1}, separated by spaces"
    return b" ".join(items)
