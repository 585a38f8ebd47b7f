"""The files of simulated hosts.

`disk` is a real directory with injected faults. `inodes` tracks what has been synced in it, and
`power_loss` decides what survives of the rest. `record_locks` has its POSIX locks, and
`real_files` the simulator's own access to the files.
"""
