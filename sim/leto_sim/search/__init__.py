"""Searches over many runs.

- `interface`: what a kind of test implements to be searched, shrunk and reported.
- `shrinking`: the search for the smallest case that still fails.
- `report`: the report of a failure, with its page.
- `scenarios`: the implementation of the interface for the scenarios of all levels.
- `campaign`: many seeds in parallel. `process_pool` and `child_process` have its processes.
- `mutants`: mutation testing, which checks that the simulator finds planted bugs.
"""
