"""RAFT WEIGH: the slot at which a division gives both groups about half of the data.

Responsible for the estimate. The order of the keyspace does not depend on slots, so its first keys are a fair sample.
"""

from typing import Final

from leto.kv import KeyValueMachine
from leto.kv.sharding.slots import slot_of
from leto.kv.storage.keyspace import KEY_OVERHEAD_BYTES
from leto.resp import MapReply, Reply
from leto.steps import ELEMENTS_PER_STEP, Steps

_SAMPLE_KEYS: Final = 50_000  # of each database
_SAMPLE_KEYS_MIN: Final = (
    1_000  # say little about the keys that will come: then the slots are halved
)


def find_split_point(machine: KeyValueMachine, slots: range) -> Steps[Reply]:
    """The first slot of the upper half, and the bytes that each half would have."""
    weights: dict[int, int] = {}
    for _, keyspace in list(machine.keyspaces()):
        sample: dict[int, int] = {}
        cursor, count = 0, 0
        while count < _SAMPLE_KEYS:
            cursor, keys = keyspace.scan(cursor, ELEMENTS_PER_STEP)
            for key in keys:
                value, slot = keyspace.get(key), slot_of(key)
                size_bytes = (
                    len(value) if isinstance(value, bytes) else value.size_bytes if value else 0
                )
                sample[slot] = sample.get(slot, 0) + len(key) + size_bytes + KEY_OVERHEAD_BYTES
            count += len(keys)
            if not cursor:
                break
            yield
        for slot, size_bytes in sample.items():
            weights[slot] = weights.get(slot, 0) + size_bytes * keyspace.key_count // count
        yield
    total_bytes = sum(weights.values())
    first_slot = (slots.start + slots.stop) // 2
    if machine.key_count >= _SAMPLE_KEYS_MIN:
        first_slot = min(_slot_after_median(weights, total_bytes), slots.stop - 1)
    upper_bytes = sum([size_bytes for slot, size_bytes in weights.items() if slot >= first_slot])
    return MapReply.of(
        {
            b"first_slot": first_slot,
            b"lower_bytes": total_bytes - upper_bytes,
            b"upper_bytes": upper_bytes,
        }
    )


def _slot_after_median(weights: dict[int, int], total_bytes: int) -> int:
    """The slot after the one with which the lower slots reach half of the bytes."""
    lower_bytes, slot = 0, 0
    for slot in sorted(weights):
        lower_bytes += weights[slot]
        if 2 * lower_bytes >= total_bytes:
            break
    return slot + 1
