"""Idempotent producers: XADD IDMP and IDMPAUTO do not add a retried entry twice.

In a stream's dump, the part `p` holds the settings, and each part `i` one remembered id.

A producer gives each entry an idempotent id, or lets the server derive one from the entry's
content. The stream remembers these ids for a limited time, and up to a limited number per producer.
XCFGSET changes both limits.
"""

import struct
from collections import OrderedDict
from collections.abc import Iterator
from typing import Final

import attrs

from leto.kv.digests import xxh3_128_digest
from leto.kv.storage.collection import ELEMENT_OVERHEAD_BYTES
from leto.kv.types.streams.records import FIRST_ID, ID_BYTES, StreamId, id_time_ms
from leto.resp import INTEGER_MAX, Request

DURATION_S_MAX: Final = 86_400  # these limits and defaults match Redis
COUNT_MAX: Final = 10_000

_DEFAULT_DURATION_S: Final = 100
_DEFAULT_COUNT_MAX: Final = 100
_SETTINGS: Final = struct.Struct(">QQQQ")
_LENGTH_BYTES: Final = 4
_HASH_HALVES: Final = struct.Struct(">QQ")  # the high and the low half of an XXH3 digest
_AUTO_ID: Final = struct.Struct("<QQ")
_UINT64_MASK: Final = 2**64 - 1


@attrs.define
class Producers:
    """The deduplication state of one stream: its settings, counters and recent idempotent ids."""

    duration_s: int = _DEFAULT_DURATION_S  # how long an id is remembered
    count_max: int = _DEFAULT_COUNT_MAX  # how many ids are remembered per producer
    added_count: int = 0  # entries added with an idempotent id
    duplicate_count: int = 0  # retries that were detected
    # Maps producer, then idempotent id, to stream id. Producers are ordered by their latest entry,
    # and ids by insertion, both oldest first.
    ids_by_producer: OrderedDict[bytes, dict[bytes, StreamId]] = attrs.field(factory=OrderedDict)
    size_bytes: int = 0

    def find(self, producer: bytes, idempotent_id: bytes, stamp_ms: int) -> StreamId | None:
        """Return the stream id for a producer's idempotent id; None if absent or expired."""
        stream_id = self.ids_by_producer.get(producer, {}).get(idempotent_id)
        return None if stream_id is None or self._is_expired(stream_id, stamp_ms) else stream_id

    def _is_expired(self, stream_id: StreamId, stamp_ms: int) -> bool:
        """Return whether the time in `stream_id` is more than `duration_s` before `stamp_ms`."""
        return id_time_ms(stream_id) + self.duration_s * 1000 < stamp_ms

    def add(self, producer: bytes, idempotent_id: bytes, stream_id: StreamId) -> None:
        """Record an entry's idempotent id; evict the producer's oldest beyond `count_max`."""
        producer_ids = self.ids_by_producer.pop(producer, None)
        if producer_ids is None:
            producer_ids = {}
            self.size_bytes += _size_bytes(producer)
        if producer_ids.pop(idempotent_id, None) is None:
            self.size_bytes += _size_bytes(idempotent_id)
        self.ids_by_producer[producer] = producer_ids
        producer_ids[idempotent_id] = stream_id
        self.added_count += 1
        if len(producer_ids) > self.count_max:
            oldest = next(iter(producer_ids))
            del producer_ids[oldest]
            self.size_bytes -= _size_bytes(oldest)

    def remove_expired(self, stamp_ms: int) -> None:
        """Remove the producers whose newest id has expired."""
        while self.ids_by_producer:
            producer, producer_ids = next(iter(self.ids_by_producer.items()))
            if not self._is_expired(next(reversed(producer_ids.values()), FIRST_ID), stamp_ms):
                break
            del self.ids_by_producer[producer]
            self.size_bytes -= _size_bytes(producer) + sum(map(_size_bytes, producer_ids))

    def configure(self, duration_s: int | None, count_max: int | None) -> None:
        """Update the settings that are not None. Any change discards all remembered ids."""
        settings = (duration_s or self.duration_s, count_max or self.count_max)
        if settings != (self.duration_s, self.count_max):
            self.duration_s, self.count_max = settings
            self.ids_by_producer.clear()
            self.size_bytes = 0

    @property
    def is_default(self) -> bool:
        """True if the settings are the defaults, and no idempotent id was ever recorded."""
        return self == Producers()

    @property
    def idempotent_id_count(self) -> int:
        """The number of remembered ids, over all producers."""
        return sum(map(len, self.ids_by_producer.values()))

    def copy(self) -> Producers:
        """Return an independent copy."""
        entries = OrderedDict([(name, ids.copy()) for name, ids in self.ids_by_producer.items()])
        return attrs.evolve(self, ids_by_producer=entries)

    # Snapshot format.

    def dump(self) -> Iterator[bytes]:
        """Yield a `p` part with the settings and counters, and an `i` part for each id."""
        yield self.encode_settings_part()
        for producer, producer_ids in self.ids_by_producer.items():
            for idempotent_id, stream_id in producer_ids.items():
                yield encode_idempotent_id_part(producer, idempotent_id, stream_id)

    def encode_settings_part(self) -> bytes:
        """Encode the settings and counters as a part of a dump."""
        return b"p" + _SETTINGS.pack(
            self.duration_s, self.count_max, self.added_count, self.duplicate_count
        )

    def load(self, part: bytes) -> None:
        """Restore the settings (`p`) or one remembered id (`i`) from a part of a dump.

        An `i` part holds the stream id, the length-prefixed producer, and the idempotent id. The
        `p` part has already restored `added_count`, so the increment by `add` is undone.
        """
        if part[:1] == b"p":
            settings = _SETTINGS.unpack(part[1:])
            self.duration_s, self.count_max, self.added_count, self.duplicate_count = settings
            return
        producer_start = 1 + ID_BYTES + _LENGTH_BYTES
        producer_end = producer_start + int.from_bytes(part[1 + ID_BYTES : producer_start], "big")
        self.add(part[producer_start:producer_end], part[producer_end:], part[1 : 1 + ID_BYTES])
        self.added_count -= 1

    @staticmethod
    def is_valid_part(part: bytes) -> bool:
        """Return whether a `p` or `i` part from `dump` is well formed.

        An `i` part holds the stream id, the length-prefixed producer, and the idempotent id.
        Neither of the last two may be empty.
        """
        if part[:1] == b"p":
            return (
                len(part) == 1 + _SETTINGS.size and max(_SETTINGS.unpack(part[1:])) <= INTEGER_MAX
            )
        producer_start = 1 + ID_BYTES + _LENGTH_BYTES
        return (
            len(part)
            > producer_start + int.from_bytes(part[1 + ID_BYTES : producer_start], "big")
            > producer_start
        )


def encode_idempotent_id_part(producer: bytes, idempotent_id: bytes, stream_id: StreamId) -> bytes:
    """Encode a remembered id as a part of a dump."""
    length = len(producer).to_bytes(_LENGTH_BYTES, "big")
    return b"i" + stream_id + length + producer + idempotent_id


def auto_idempotent_id(fields_and_values: Request) -> bytes:
    """Derive IDMPAUTO's id by hashing an entry's field-value pairs, regardless of their order.

    The result is the same as in Redis, so a retry is still recognized after a stream has moved
    between the two.
    """
    low_sum = high_sum = low_xor = high_xor = 0
    for field, value in zip(fields_and_values[::2], fields_and_values[1::2], strict=True):
        digest = xxh3_128_digest(field + len(field).to_bytes(8, "little") + value)
        high, low = _HASH_HALVES.unpack(digest)
        low_sum, high_sum = (low_sum + low) & _UINT64_MASK, (high_sum + high) & _UINT64_MASK
        low_xor, high_xor = low_xor ^ low, high_xor ^ high
    return _AUTO_ID.pack(low_sum ^ _rotate_left(high_xor), high_sum ^ _rotate_left(low_xor))


def _rotate_left(number: int) -> int:
    """Rotate an unsigned 64-bit number to the left by one bit."""
    return (number << 1 | number >> 63) & _UINT64_MASK


def legacy_auto_idempotent_id(fields_and_values: Request) -> bytes:
    """Derive IDMPAUTO's id as log entries below `PORTABLE_PRODUCERS_LEVEL` do."""
    pairs = [
        len(field).to_bytes(_LENGTH_BYTES, "big") + field + value
        for field, value in zip(fields_and_values[::2], fields_and_values[1::2], strict=True)
    ]
    return xxh3_128_digest(b"".join([xxh3_128_digest(pair) for pair in sorted(pairs)]))


def _size_bytes(identifier: bytes) -> int:
    """Estimate the memory that one producer id or idempotent id uses."""
    return len(identifier) + 2 * ELEMENT_OVERHEAD_BYTES
