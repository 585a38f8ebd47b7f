"""A module for each type of value: the value, and the commands on it.

Strings are `strings`, `conditions` (conditions), `bounded_counters`, `bits`, `hyperloglog`, `lcs` (LCS) and, as
numbers, `floats`; `hashes`, `expiring_hashes`
(whose commands are `field_expiry`), `lists`, `sets`, `sorted_sets` and `streams` are collections, which `registry`
tells apart in snapshots.

Every command is total: an error is a reply, found before the first change.

Tests: `tests/properties/test_redis_*.py` compare each type with a real redis-server, and `tests/leto/kv` covers the rest.
"""
