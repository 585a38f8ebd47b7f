"""Runs in which the cluster divides into several groups.

Reading order: `splits` (what a scenario says), `scenario` (how a seed draws that), `cluster` (the
checkers of each group), `ownership` (which group executes what), `nemesis` (the operator who divides,
and faults at the moments of a division), `clients`, `run`.
"""
