"""A check that the split of a shard leaves each key in exactly the half that owns its slot."""

from collections.abc import Sequence
from random import Random
from typing import Final

from leto.kv import KeyValueMachine, in_database
from leto.kv.sharding.changes import begin_shard_command, split_command, sweep_command
from leto.kv.sharding.shard_map import Shard
from leto.kv.sharding.slots import SLOT_COUNT, slot_of
from leto.kv.storage.keyspace import BUCKET_COUNT
from leto.resp import ErrorReply
from leto_sim.systems.layers.kv.reference import Contents, Key, read_checked_contents
from leto_sim.systems.layers.kv.replicas import restored_copy_of
from leto_sim.world.result import PropertyViolated

SPLIT_KEEPS_KEYS: Final = "a split leaves each key in the shard that owns its slot"
_OLD_SHARD_ID: Final = 10
_NEW_SHARD_ID: Final = 11


def check_split(machine: KeyValueMachine, contents: Contents, rng: Random) -> None:
    """Split two copies of a machine next to the slot of a key, and check what each one keeps.

    `contents` are the machine's keys; there must be at least one.
    """
    _, name = rng.choice(list(contents))
    first_slot = min(max(1, slot_of(name) + rng.randrange(2)), SLOT_COUNT - 1)
    rows = (
        Shard(first_slot=0, shard_id=_OLD_SHARD_ID),
        Shard(first_slot=first_slot, shard_id=_NEW_SHARD_ID),
    )
    bucket = rng.randrange(1, BUCKET_COUNT)
    for is_new in (False, True):
        half, now_ms = restored_copy_of(machine), machine.unix_ms
        half.apply(split_command(_OLD_SHARD_ID, first_slot, rows), now_ms)
        if is_new:
            half.apply(begin_shard_command(_NEW_SHARD_ID), now_ms)
        expected = {
            key: content
            for key, content in contents.items()
            if (slot_of(key[1]) >= first_slot) == is_new
        }
        _check_writes_rejected(half, [key for key in contents if key not in expected])
        for buckets in (range(bucket), range(bucket, BUCKET_COUNT)):
            if (actual := read_checked_contents(half, now_ms)) != expected:
                explanation = (
                    f"after a split at slot {first_slot}, the result is {actual}, not {expected}"
                )
                raise PropertyViolated(SPLIT_KEEPS_KEYS, explanation)
            half = restored_copy_of(half) if rng.randrange(2) else half
            half.apply(sweep_command(buckets), now_ms)
        if half.key_count != len(expected) or read_checked_contents(half, now_ms) != expected:
            explanation = f"the sweep at slot {first_slot} leaves {half.key_count} of {[*expected]}"
            raise PropertyViolated(SPLIT_KEEPS_KEYS, explanation)


def _check_writes_rejected(half: KeyValueMachine, moved_keys: Sequence[Key]) -> None:
    """Fail if a shard executes a write to a key that it has lost, as a late log entry may ask."""
    for db_index, name in moved_keys:
        reply = half.apply(in_database(db_index, (b"SET", name, b"late")), half.unix_ms)
        if not isinstance(reply, ErrorReply):
            explanation = f"a write to {name!r} returns {reply!r} in the shard that has lost it"
            raise PropertyViolated(SPLIT_KEEPS_KEYS, explanation)
