"""XADD IDMP and IDMPAUTO: an entry that a client sends again is not added again; XCFGSET.

Responsible for which entries a stream recognizes, and for how long. Each producer gives its entries ids of its
own, or lets the stream recognize an entry by its fields and values. The stream remembers these ids for some
time, and at most a number of them for each producer.
"""

import struct
from collections.abc import Iterator
from typing import Final

import attrs

from leto.kv.digests import xxh3_128_digest
from leto.kv.storage.collection import ELEMENT_OVERHEAD_BYTES
from leto.kv.types.streams.records import ID_BYTES, StreamId, id_time_ms
from leto.resp import INTEGER_MAX, Request

DURATION_S_MAX: Final = 86_400  # Redis's, as are the others
COUNT_MAX: Final = 10_000

_DEFAULT_DURATION_S: Final = 100
_DEFAULT_COUNT_MAX: Final = 100
_SETTINGS: Final = struct.Struct(">QQQQ")
_LENGTH_BYTES: Final = 4


@attrs.define
class Producers:
    """The ids by which a stream recognizes entries."""

    duration_s: int = _DEFAULT_DURATION_S  # for how long an id is remembered
    count_max: int = _DEFAULT_COUNT_MAX  # of ids for each producer
    added_count: int = 0  # entries that had such an id
    duplicate_count: int = 0  # and those that came again
    # By producer, the one that has added an entry last at the end; its ids as they came.
    entries: dict[bytes, dict[bytes, StreamId]] = attrs.field(factory=dict)
    size_bytes: int = 0

    def find(self, producer: bytes, name: bytes, stamp_ms: int) -> StreamId | None:
        """Return the entry to which a producer gave this id, if the stream remembers the entry."""
        stream_id = self.entries.get(producer, {}).get(name)
        return None if stream_id is None or self._is_expired(stream_id, stamp_ms) else stream_id

    def _is_expired(self, stream_id: StreamId, stamp_ms: int) -> bool:
        return id_time_ms(stream_id) + self.duration_s * 1000 < stamp_ms

    def add(self, producer: bytes, name: bytes, stream_id: StreamId) -> None:
        """Remember an entry."""
        known = self.entries.pop(producer, None)
        if known is None:
            known = {}
            self.size_bytes += _size_bytes(producer)
        if known.pop(name, None) is None:
            self.size_bytes += _size_bytes(name)
        self.entries[producer] = known
        known[name] = stream_id
        self.added_count += 1
        if len(known) > self.count_max:
            oldest = next(iter(known))
            del known[oldest]
            self.size_bytes -= _size_bytes(oldest)

    def remove_expired(self, stamp_ms: int) -> None:
        """Forget the ids that have been remembered for long enough."""
        while self.entries:
            producer, known = next(iter(self.entries.items()))
            if not self._is_expired(next(reversed(known.values())), stamp_ms):
                break
            del self.entries[producer]
            self.size_bytes -= _size_bytes(producer) + sum(map(_size_bytes, known))

    def configure(self, duration_s: int | None, count_max: int | None) -> None:
        """Change the settings; if they are others than before, all ids are forgotten."""
        settings = (duration_s or self.duration_s, count_max or self.count_max)
        if settings != (self.duration_s, self.count_max):
            self.duration_s, self.count_max = settings
            self.entries.clear()
            self.size_bytes = 0

    @property
    def idempotent_id_count(self) -> int:
        """How many ids are remembered."""
        return sum(map(len, self.entries.values()))

    def copy(self) -> "Producers":
        """Return an independent copy."""
        entries = {producer: known.copy() for producer, known in self.entries.items()}
        return attrs.evolve(self, entries=entries)

    # In snapshots.

    def dump(self) -> Iterator[bytes]:
        """The settings, and each id behind the entry and its producer."""
        yield b"p" + _SETTINGS.pack(
            self.duration_s, self.count_max, self.added_count, self.duplicate_count
        )
        for producer, known in self.entries.items():
            length = len(producer).to_bytes(_LENGTH_BYTES, "big")
            for name, stream_id in known.items():
                yield b"i" + stream_id + length + producer + name

    def load(self, part: bytes) -> None:
        """Take in a part."""
        if part[:1] == b"p":
            settings = _SETTINGS.unpack(part[1:])
            self.duration_s, self.count_max, self.added_count, self.duplicate_count = settings
            return
        at = 1 + ID_BYTES + _LENGTH_BYTES
        end = at + int.from_bytes(part[1 + ID_BYTES : at], "big")
        self.add(part[at:end], part[end:], part[1 : 1 + ID_BYTES])
        self.added_count -= 1

    @staticmethod
    def is_valid_part(part: bytes) -> bool:
        """Whether it is a whole part that may come next."""
        if part[:1] == b"p":
            return (
                len(part) == 1 + _SETTINGS.size and max(_SETTINGS.unpack(part[1:])) <= INTEGER_MAX
            )
        at = 1 + ID_BYTES + _LENGTH_BYTES
        return len(part) > at + int.from_bytes(part[1 + ID_BYTES : at], "big") > at


def auto_idempotent_id(strings: Request) -> bytes:
    """The id by which a stream recognizes an entry itself: by its fields and values, in any order."""
    pairs = [
        len(field).to_bytes(_LENGTH_BYTES, "big") + field + value
        for field, value in zip(strings[::2], strings[1::2], strict=True)
    ]
    return xxh3_128_digest(b"".join([xxh3_128_digest(pair) for pair in sorted(pairs)]))


def _size_bytes(name: bytes) -> int:
    """What a producer or an id occupies."""
    return len(name) + 2 * ELEMENT_OVERHEAD_BYTES
