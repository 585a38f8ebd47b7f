"""The settings that CONFIG SET can change while a node is running.

This module only stores the values. `leto.server.admin.parameters` maps them to Redis's parameter
names, and the other components read them from here. A restart resets them to the node's `Settings`.
"""

import attrs

from leto.server.settings import Limits
from leto.server.world import KEEPALIVE_S


@attrs.define(kw_only=True)
class RuntimeConfig:
    """The current values of the runtime settings. The comments give Redis's parameter names."""

    clients_max: int  # maxclients
    idle_client_s: int  # timeout; 0 never closes idle clients
    client_memory_max_bytes: int  # maxmemory-clients; 0 means no limit
    memory_max_bytes: int  # maxmemory, for keys and values; 0 means no limit
    derives_memory_max: bool = False  # compute maxmemory automatically until CONFIG SET sets it
    keepalive_s: int = KEEPALIVE_S  # tcp-keepalive
    tuning: dict[bytes, bytes] = attrs.field(factory=dict)  # parameters that only matter to Redis
    keyspace_events: str = ""  # notify-keyspace-events, in the format of CONFIG GET
    acl_log_entries_max: int = 128  # acllog-max-len
    latency_ms: int = 0  # latency-monitor-threshold; 0 disables the monitor
    slow_us: int = -1  # slowlog-log-slower-than; -1 disables the slow log
    slow_commands_max: int = 128  # slowlog-max-len
    tracked_keys_max: int = 1_000_000  # tracking-table-max-keys; 0 means no limit

    @classmethod
    def from_limits(cls, limits: Limits) -> RuntimeConfig:
        """Create the initial runtime settings from the limits given at startup."""
        return cls(
            clients_max=min(limits.clients_max, limits.clients_possible),
            idle_client_s=limits.idle_client_s,
            client_memory_max_bytes=limits.client_memory_max_bytes,
            memory_max_bytes=limits.memory_max_bytes,
            derives_memory_max=limits.derives_memory_max,
        )
