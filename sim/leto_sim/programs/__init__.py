"""Ordinary programs in the simulated world: the same servers, clock and network, one seed.

Reading order: `world` (what a test sees), `fault_search` (a test's runs, and what strikes in them),
`calls` (what programs ask, and when something strikes), `process` and `loop` (where a program
runs), `fakes` (its clock and dice, and what it may not do), `servers`. `proxy` does the same
to the connections of a real server.
"""
