"""Benchmarks that measure throughput, latency and memory."""
