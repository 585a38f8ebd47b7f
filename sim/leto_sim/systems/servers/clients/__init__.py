"""Simulated clients of servers that send at their own pace.

- `redis_client`: a Redis client, as a sans-IO program.
- `workloads`, `command_fuzzer`, `feature_fuzzer`: the requests of such clients. `groups` adds them
  to a system.
- `program_clients`, `objects`: programs that embed a server, and use a state machine or a
  replicated object. `object_clients` use that object over the network.
"""
