"""The settings that CONFIG SET can change while a node runs.

Responsible for holding the values. `leto.server.admin.parameters` translates them into Redis's words, and each part of the node looks
its values up here. After a restart, they begin with the node's settings.
"""

import attrs

from leto.server.settings import Limits
from leto.server.world import KEEPALIVE_S


@attrs.define(kw_only=True)
class RuntimeConfig:
    """The current values."""

    clients_max: int  # maxclients
    idle_client_s: int  # timeout; 0: idle clients stay
    client_memory_max_bytes: int  # maxmemory-clients; 0: no limit
    memory_max_bytes: int  # maxmemory, of keys and values; 0: no limit
    derives_memory_max: bool = False  # `memory_room` writes the limit until CONFIG SET does
    keepalive_s: int = KEEPALIVE_S  # tcp-keepalive
    tuning: dict[bytes, bytes] = attrs.field(factory=dict)  # parameters that only tune Redis
    keyspace_events: str = ""  # notify-keyspace-events, as CONFIG GET writes it
    latency_ms: int = 0  # latency-monitor-threshold; 0: latencies are not looked at
    slow_us: int = -1  # slowlog-log-slower-than; -1: no slow commands are looked for
    slow_commands_max: int = 128  # slowlog-max-len
    tracked_keys_max: int = 1_000_000  # tracking-table-max-keys; 0: no limit

    @classmethod
    def from_limits(cls, limits: Limits) -> "RuntimeConfig":
        """Begin with the operator's settings."""
        return cls(
            clients_max=min(limits.clients_max, limits.clients_possible),
            idle_client_s=limits.idle_client_s,
            client_memory_max_bytes=limits.client_memory_max_bytes,
            memory_max_bytes=limits.memory_max_bytes,
            derives_memory_max=limits.derives_memory_max,
        )
