"""A conformance suite for the log store of a custom driver.

`suite` is the class that users subclass, and `store` the interface of their stores. `cluster` runs
real Raft nodes, and `checked_store` performs their storage actions on a store and on a model.
`crash_points` records the files that a process leaves if it is killed during an action.
"""
