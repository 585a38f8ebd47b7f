"""Searches over many runs.

- `interface`: what a kind of test implements to be searched, shrunk and reported.
- `shrinking`: the search for the smallest case that still fails.
- `report`: the report of a failure, with its page.
- `scenarios`: the implementation of the interface for the scenarios of all levels.
- `campaign` and `process_pool`: many seeds in parallel.
- `mutants`: mutation testing, which checks that the simulator finds planted bugs.
"""
