"""The walks over sessions, against plain Python objects.

- `walk`: sessions around any state machine, including the user's.
- `objects`: a replicated object, with sessions and idempotency keys.
- `sample`: generates that object's class, and a plain object with the same fields.
- `object_types` and `object_operations`: their random types, values and changes.
"""
