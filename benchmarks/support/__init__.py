"""Code that the benchmarks share: clusters, clients, processes and reports."""
