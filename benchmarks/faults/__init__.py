"""Benchmarks that check correctness and availability, most of them while faults are injected."""
