"""The commands on keys of any type.

They are in `commands` (DEL, EXPIRE and their like), `database_commands` (those on whole databases), `scan`, `sorting`, `objects` and
`dumps`; `glob` is about patterns.

Tests: `tests/leto/kv`; `tests/properties/test_redis_lists.py` compares SORT with a real redis-server.
"""
