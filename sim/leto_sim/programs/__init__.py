"""Simulation testing of ordinary Redis client programs, with servers, time and network from one
seed.

Start with `world`, the public API, and `fault_search`, which chooses the fault for each run.
`simulated_world` runs the programs against `servers`. `calls` tracks their requests and times the
faults, and `report` explains a failure.

A program runs in a `process` on the event loop of `loop`. `fakes` and `patching` replace its clock
and randomness. `module_isolation`, `settings`, `variables` and `marshalling` give it private module
state. `real_world` and `proxy` inject faults between real programs and a real server.
"""
