"""Simulation of complete `leto.server.Server` instances, which exchange bytes over TCP-like
streams.

Start with `scenario` and `run`. The systems are in `key_value_run`, `program_runs` and
`sharding`. `cluster` has the machines, and `process`, `disk` and `network` simulate their I/O.
`nemesis` injects the `faults`, `damage` corrupts files, `operator` administers the cluster, and
`old_versions` simulates an upgrade.

The Redis clients are in `redis_client`, `workloads`, `command_fuzzer` and `redis_clients`.
Programs that embed a server are in `program_clients`, `user_machine` and `objects`.

`observer` connects each server to the checkers, and `trace` records its events. The checks of this
level are in `server_log`, `reply_checker`, `client_sockets`, `history`, `key_comparison` and
 `bounds`.
"""
