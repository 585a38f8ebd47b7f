"""The fields about keys and values in INFO; `leto.server.admin.info` has all others."""

from leto.kv import KeyValueMachine
from leto.kv.storage.databases import SCRIPTS_DB
from leto.server.admin.status import InfoFields
from leto.server.keys.tracking import ClientTracking


class KeyspaceInfo:
    """Counts since the node began, or since CONFIG RESETSTAT."""

    def __init__(self, machine: KeyValueMachine, tracking: ClientTracking) -> None:
        self._machine = machine
        self._tracking = tracking
        self._expired_at_reset = self._freed_at_reset = (
            0  # keys and large values before the last reset
        )

    def reset(self) -> None:
        """Set the counts to zero."""
        self._expired_at_reset, self._freed_at_reset = (
            self._machine.expired_count,
            self._freed_count,
        )

    def info_fields(self, section: str) -> InfoFields:
        """The fields of a section."""
        machine = self._machine
        match section:
            case "Memory":
                keyspaces = [keys for _, keys in machine.keyspaces()]
                yield "lazyfree_pending_objects", sum([keys.unfreed_count for keys in keyspaces])
                yield "lazyfreed_objects", self._freed_count - self._freed_at_reset
                yield "used_memory_scripts", machine.keyspace(SCRIPTS_DB).memory_bytes
                yield "used_memory_lua", 0  # a script's memory is freed when it ends
                yield from machine.script_counts().items()
            case "Stats":
                yield "expired_keys", machine.expired_count - self._expired_at_reset
                yield from self._tracking.info_fields().items()
            case "Keyspace":
                for number, keys in machine.keyspaces():
                    if keys.key_count:
                        expires = f"expires={keys.expiring_count},avg_ttl=0,subexpiry={keys.keys_with_expiring_elements_count}"
                        yield f"db{number}", f"keys={keys.key_count},{expires}"

    @property
    def _freed_count(self) -> int:
        return sum([keys.freed_count for _, keys in self._machine.keyspaces()])
