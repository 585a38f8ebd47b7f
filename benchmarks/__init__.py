"""Benchmarks and fault tests for Leto; README.md lists them.

Most of them start a real cluster with the `leto` command, and use it as clients do. They stop by
themselves, and remove everything that they have started.

- `speed` measures throughput, latency and memory.
- `faults` checks correctness and availability.
- `support` has the code that both share.
- `figures` runs some of them on the compiled wheel, and writes their results into the manual.
- `turns` counts the bytecodes per command, to compare two versions of the code.
"""
