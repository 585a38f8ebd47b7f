"""Mutation testing of the simulator: plant a bug, and check that a property catches it.

A *mutant* is a copy of the source with one bug. It is *killed* if a seed fails with the bug, and
passes without it.

- `catalog`: the bugs that were written by hand.
- `mechanical`: bugs that are drawn at random, such as a deleted statement.
- `runner`: plants one bug, and judges the result of the search for it.
- `sandbox`: the process in which mutated code runs, with its limits.
- `seed_search`: what that process does. `seeds` runs one seed.
"""
