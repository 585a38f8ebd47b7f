"""The commands that work on keys of any type, which Redis's manual calls "generic".

- `commands`: DEL, RENAME, EXPIRE and other basic commands.
- `database_commands`: commands on whole databases or across databases.
- `scan`: SCAN and its variants.
- `sorting`: SORT.
- `objects`: OBJECT and MEMORY.
- `dumps`: DUMP and RESTORE.
- `publish`: the declarations of PUBLISH and SPUBLISH.
- `glob`: glob-style patterns.

The tests are in `tests/leto/kv`. `tests/properties/test_redis_lists.py` compares SORT with a real
redis-server.
"""
