"""`check_class`, which interrupts the calls of any class at each point, and needs no assertion.

`check` is the entry point, and `generation` draws its cases from Hypothesis's strategies. `races`,
`crashes` and `cancellations` each try one kind of interruption. They run a `case`, which consists
of `calls`, on a simulated host. For `races`, `race_runs` makes the calls with `callers`, and stops
at one of the `switch_points`, most of which are `instructions`.
"""
