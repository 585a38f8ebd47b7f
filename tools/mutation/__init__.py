"""Mutation testing: change one line of Leto, and run the tests and seeds that execute that line.

- `__main__`: the command line.
- `targets`: the packages, and the tests and levels of each.
- `sandbox`: where mutations of the adapters can do no harm.
- `changes`: the lines that differ from a git revision.
- `cases`: tests and seeds, and the forks with limits in which they run.
- `live_code`: replaces the code of functions that are already imported.
- `later_imports`: replaces the code of other modules, also in child processes.
- `blocks`: divides functions into blocks, and makes each block record that it has run.
- `index`: which case executes which blocks.
- `hunt`: records the index, and tries a mutant.

The mutations are those of `leto-sim mutants --draw`. Coverage is recorded without coverage.py,
because its tracer slows the seeds down, and simulated hosts need the trace function themselves.
"""
