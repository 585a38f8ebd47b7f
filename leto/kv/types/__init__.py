"""The Redis data types and their commands.

- String values: `strings`, `conditions` (IFEQ and similar options), `bounded_counters` (INCREX),
  `bits`, `hyperloglog`, `lcs`, and `floats` (arithmetic for INCRBYFLOAT).
- Collections: `hashes`, `expiring_hashes` with its commands in `field_expiry`, `lists`, `sets`,
  `sorted_sets` and `streams`.
- `registry` maps the type codes in snapshots to the collection classes.

A command detects every error before its first change, and the client receives it as an error reply.

`tests/properties/test_redis_*.py` compare each type with a real redis-server, and `tests/leto/kv`
covers the rest.
"""
