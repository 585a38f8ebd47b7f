"""Simulation testing of ordinary programs with pytest.

Start with `world`, the public API. A test with `hosts=` goes on to `host_tests`. A test of a Redis
client goes on to `fault_search`, which chooses the fault for each run. `simulated_world` then runs
the programs against `servers`, as processes of `leto_sim.hosts`. `calls` tracks their requests and
times the faults, and `report` explains a failure.

`real_world` and `proxy` inject faults between real programs and a real server.
"""
