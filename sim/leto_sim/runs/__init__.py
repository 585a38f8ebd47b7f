"""The one runner, and what it runs.

- `level`: a system, and the way to draw a scenario for it from a seed.
- `run`: the runner, which executes a scenario's plan on a system.
- `walk`: a run whose plan is a list of random steps. `walk_scenario` is its input, and
  `cluster_walk` has the steps and faults that all walks over clusters share.
- `system`: what is simulated. `cluster_system` is the base of the systems that are Raft clusters,
  and has their common ending.
- `clients`: the groups of clients that a cluster can have. `workload_clients` are those that
  follow a `Workload`, and `answers` has their errors.
- `limit_table`, `limits`: the constants of Leto's modules that a run can shrink, and how it does.
- `system_under_test`, `invariants`: the user's state machine, workload, invariants and faults.
"""
