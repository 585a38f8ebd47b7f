"""Mutation testing of the simulator: plant a bug, and check that a property catches it.

`catalog` reads the planted bugs, `runner` searches for a failing seed, and `seeds` runs one seed.
"""
