"""Runs, common to both simulation levels: the system under test, its invariants, and the phases."""
