"""The storage layer: sixteen databases of keys and values, with expiry and snapshots.

Reading order:

- `keyspace`: the keys of one database.
- `expiry_index`: the expiry times of a keyspace, in order.
- `key_usage`: how recently and how often keys are used, for eviction.
- `watches`: which of the keys that clients watch have changed.
- `lazy_free`: frees deleted data a little at a time.
- `databases`: all databases of a machine.
- `collection`: the base class of values that have elements.
- `buckets`: the container for hashes and sets.
- `packed_dict`: the compact form of small hashes and sets.
- `chunked_list`: the container for lists.
- `cow_sorted_list`: the container for the order of sorted sets, and for expiry times.
- `indexed_scores`: the container for sorted sets.
- `packed_scores`: the compact form of small sorted sets.
- `paged_string`: the container for long strings that are edited.
- `meter`: counts the work of commands, and limits the memory that they allocate.
- `undo`: an undo log.
- `snapshot`: the snapshot format.
- `frozen_state`: a frozen view with digests, for consistency checks.
- `prng`: deterministic random numbers.
- `node_sources`: the randomness and time for code that runs on only one node.
- `admission`: which writes a script may do while memory or a disk is full.
"""
