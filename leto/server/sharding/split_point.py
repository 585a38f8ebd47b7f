"""RAFT WEIGH: an estimate of the hash slot that splits a shard's data into two equal halves.

The scan order of the keyspace is independent of hash slots, so its first keys are a fair sample.
"""

from typing import Final

from leto.kv import KeyValueMachine
from leto.kv.sharding.slots import slot_of
from leto.kv.storage.keyspace import KEY_OVERHEAD_BYTES
from leto.kv.storage.paged_string import (
    STRING_TYPES,
)
from leto.resp import MapReply, Reply
from leto.server.log.errors import LOADING
from leto.steps import ELEMENTS_PER_STEP, Steps

_SAMPLE_KEYS: Final = 50_000  # per database
# Fewer keys predict future data poorly, so the slot range is halved instead.
_SAMPLE_KEYS_MIN: Final = 1_000


def find_split_point(machine: KeyValueMachine, slots: range) -> Steps[Reply]:
    """Estimate the split point incrementally, from a sample of each database.

    Return the reply to RAFT WEIGH: the first slot of the upper half, and the size of each half.
    """
    bytes_by_slot: dict[int, int] = {}
    data = machine.data
    if data is None:
        return LOADING
    for _, keyspace in list(data.keyspaces()):
        sampled_bytes: dict[int, int] = {}
        cursor, sampled_count = 0, 0
        while sampled_count < _SAMPLE_KEYS:
            if machine.data is None:  # a restore has begun since the last step
                return LOADING
            cursor, keys = keyspace.scan(cursor, ELEMENTS_PER_STEP)
            for key in keys:
                value, slot = keyspace.get(key), slot_of(key)
                size_bytes = (
                    len(value)
                    if isinstance(value, STRING_TYPES)
                    else value.size_bytes
                    if value
                    else 0
                )
                sampled_bytes[slot] = (
                    sampled_bytes.get(slot, 0) + len(key) + size_bytes + KEY_OVERHEAD_BYTES
                )
            sampled_count += len(keys)
            if not cursor:
                break
            yield
        for slot, size_bytes in sampled_bytes.items():
            bytes_by_slot[slot] = (
                bytes_by_slot.get(slot, 0) + size_bytes * keyspace.key_count // sampled_count
            )
        yield
    total_bytes = sum(bytes_by_slot.values())
    first_slot = (slots.start + slots.stop) // 2
    if machine.key_count >= _SAMPLE_KEYS_MIN:
        first_slot = min(_slot_after_median(bytes_by_slot, total_bytes), slots.stop - 1)
    upper_bytes = sum(
        [size_bytes for slot, size_bytes in bytes_by_slot.items() if slot >= first_slot]
    )
    return MapReply.of(
        {
            b"first_slot": first_slot,
            b"lower_bytes": total_bytes - upper_bytes,
            b"upper_bytes": upper_bytes,
        }
    )


def _slot_after_median(bytes_by_slot: dict[int, int], total_bytes: int) -> int:
    """Return the slot after the one at which the cumulative size reaches half of `total_bytes`."""
    lower_bytes, slot = 0, 0
    for slot in sorted(bytes_by_slot):
        lower_bytes += bytes_by_slot[slot]
        if 2 * lower_bytes >= total_bytes:
            break
    return slot + 1
