"""The walks over sessions, against plain Python objects.

- `walk`: sessions around any state machine, including the user's.
- `objects`: a replicated object, with sessions and idempotency keys.
- `sample`: that object's class, and the same operations on plain containers.
"""
