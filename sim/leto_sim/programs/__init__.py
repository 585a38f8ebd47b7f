"""Simulation testing of ordinary programs with pytest.

Start with `world`, the public API. `runner` runs a test once for each of its `trials`, and shrinks
a failure. A test gets a world of `leto_sim.hosts`, to which `simulated_world` adds Redis `servers`.
`fixtures` binds the test's other parameters, and `examples` connects it to Hypothesis's `@given`.
`calls` tracks the programs' requests and times the faults, and `report` shows them in a table.
`output` hides what the runs print and log, except for the reported one. `work` decides how
many seeds a test gets. Among them, `hold_search` holds threads at the points of `hold_choice`.

`replicas` tests the callers of a replicated object.
`real_world` and `proxy` inject faults between real programs and a real server.
"""
