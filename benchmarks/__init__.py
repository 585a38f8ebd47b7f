"""Commands that measure a real cluster of three nodes on this machine, and wear it out.

They start the command `leto` as an operator does and talk to it as clients do;
nothing here knows how it works inside. Everything stays on 127.0.0.1, ends by
itself, and removes what it started.

Reading order: `support.client` (redis-py with its types and without its retries),
`support.processes` (start, wait, end, within a time), `support.cluster` (three nodes, and a
redis-server to compare with), `support.report` (tables and JSON); then the commands:
`speed.throughput`, `faults.failover`, `faults.expiry`, `speed.snapshot_under_load`, `speed.restart`, `faults.soak`.
"""
