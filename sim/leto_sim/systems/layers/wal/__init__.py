"""The walk over the write-ahead log.

- `model`: what the log should hold, as plain values.
- `driver`: the real log on a simulated disk, and its comparison with the model after a crash.
- `walk`: the actions.
"""
