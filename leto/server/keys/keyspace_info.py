"""INFO's fields about keys and values. `leto.server.admin.info` provides the other fields."""

from collections.abc import Iterator

from leto.kv import KeyValueMachine
from leto.kv.storage.databases import SCRIPTS_DB
from leto.server.admin.condition import Condition, Severity
from leto.server.admin.store_status import InfoFields
from leto.server.keys.blocked_clients import BlockedClients
from leto.server.keys.tracking import ClientTracking


class KeyspaceInfo:
    """The source of INFO's keyspace fields. Its counters restart at CONFIG RESETSTAT."""

    def __init__(
        self, machine: KeyValueMachine, tracking: ClientTracking, blocked_clients: BlockedClients
    ) -> None:
        self._machine = machine
        self._tracking = tracking
        self._blocked_clients = blocked_clients
        # The state machine's counters at the last reset.
        self._expired_at_reset = self._expired_fields_at_reset = self._freed_at_reset = 0

    def reset(self) -> None:
        """Restart the counters of expiry, eviction and lazily freed values from zero."""
        self._machine.evicted_count = 0
        self._expired_fields_at_reset = self._expired_field_count
        self._expired_at_reset, self._freed_at_reset = (
            self._machine.expired_count,
            self._lazily_freed_count,
        )

    def info_fields(self, section: str) -> InfoFields:
        """Yield the additional fields for the INFO section with the given title."""
        machine = self._machine
        match section:
            case "Clients":
                yield from self._blocked_clients.info_fields().items()
            case "Memory":
                keyspaces = [keyspace for _, keyspace in machine.keyspaces()]
                yield (
                    "lazyfree_pending_objects",
                    sum([keyspace.unfreed_count for keyspace in keyspaces]),
                )
                yield "lazyfreed_objects", self._lazily_freed_count - self._freed_at_reset
                yield "used_memory_scripts", machine.keyspace(SCRIPTS_DB).memory_bytes
                yield "used_memory_lua", machine.sandbox.memory_bytes
                yield from machine.script_counts().items()
            case "Stats":
                yield "expired_keys", machine.expired_count - self._expired_at_reset
                yield "expired_subkeys", self._expired_field_count - self._expired_fields_at_reset
                yield from self._tracking.info_fields().items()
            case "Keyspace":
                for db_index, keyspace in machine.keyspaces():
                    if keyspace.key_count:
                        expires = f"expires={keyspace.expiring_count},avg_ttl=0,subexpiry={keyspace.keys_with_expiring_elements_count}"
                        yield f"db{db_index}", f"keys={keyspace.key_count},{expires}"

    def conditions(self, unix_ms: int) -> Iterator[Condition]:
        """Yield a warning while HOLDEXPIRY keeps keys from expiring."""
        remaining_ms = self._machine.keyspace(0).expiry_paused_until_ms - unix_ms
        if remaining_ms > 0:
            yield Condition(
                "expiry_paused",
                Severity.WARNING,
                f"no key expires for the next {-(-remaining_ms // 1000)} s, because leto import has"
                " paused expiry: if no import is running, send HOLDEXPIRY 0",
            )

    @property
    def _expired_field_count(self) -> int:
        """The number of hash fields that have expired, in all databases."""
        return sum([keyspace.expired_element_count for _, keyspace in self._machine.keyspaces()])

    @property
    def _lazily_freed_count(self) -> int:
        """The number of large values that have been freed lazily, in all databases."""
        return sum([keyspace.freed_count for _, keyspace in self._machine.keyspaces()])
