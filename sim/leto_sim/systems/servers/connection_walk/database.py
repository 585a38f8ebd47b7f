"""The keys of the connection walk's model.

A key-value machine executes the commands, which `kv-walk` has checked. What has changed is found by
comparing the keys before and after.
"""

from collections.abc import Callable, Mapping, Sequence
from itertools import product
from typing import Final, TypeAlias

import attrs

from leto.control_commands import LEVEL
from leto.kv import Command, KeyValueMachine, Kind, command_for, in_database
from leto.kv.hooks import NO_NODE_HOOKS
from leto.levels import COMMAND_LEVEL
from leto.resp import RESP2, Reply, Request, decode_reply, encode_reply
from leto.steps import run_to_end
from leto_sim.systems.servers.connection_walk.commands import DB_INDEXES, KEYS, STREAM
from leto_sim.world.time import FIRST_UNIX_MS

DatabaseKey: TypeAlias = tuple[int, bytes]
KeyState: TypeAlias = tuple[Reply, int | None]
"""A key's serialized value and its expiry time."""

_ALL_KEYS: Final = tuple(product(DB_INDEXES, KEYS))


def is_read(request: Request) -> bool:
    """Return whether the request only reads keys."""
    command = command_for(request)
    return isinstance(command, Command) and command.kind_of(request) is Kind.READ


class Database:
    """The keys that all nodes must have.

    Attributes:
        states: The current state of each key, whether it exists or not.
        sends_notifications: Whether writes publish keyspace notifications.
    """

    def __init__(self, publish: Callable[[bytes, bytes, bool], int]) -> None:
        """Start without keys. `publish` gets each message, including keyspace notifications."""
        self._machine = KeyValueMachine()
        self._machine.attach(attrs.evolve(NO_NODE_HOOKS, publish=publish))
        self._unix_ms = FIRST_UNIX_MS
        self._machine.apply(in_database(0, (LEVEL, b"%d" % COMMAND_LEVEL)), self._unix_ms)
        self._executor = self._machine.configure_keyspace_events("")
        self.sends_notifications = False
        self.states: Mapping[DatabaseKey, KeyState] = self._read_states()

    @property
    def key_count(self) -> int:
        return self._machine.key_count

    @property
    def last_stream_ids(self) -> Sequence[bytes]:
        """The id of the stream's last entry in each database, without its sequence number of 0."""
        packed_ids = [self._machine.last_stream_id(index, STREAM) or b"" for index in DB_INDEXES]
        return [b"%d" % int.from_bytes(packed_id[:8]) for packed_id in packed_ids]

    @property
    def duplicated_keys(self) -> Sequence[bytes]:
        """The keys that exist in both databases, with the same value and expiry time."""
        return [
            key
            for key in KEYS
            if self.states[0, key] == self.states[1, key] and self.states[0, key][0] is not None
        ]

    def configure_notifications(self, classes: str) -> None:
        """Publish keyspace notifications of these classes from now on."""
        self._executor = self._machine.configure_keyspace_events(classes)
        self.sends_notifications = bool(classes)

    def execute(self, db_index: int, request: Request) -> Reply:
        """Execute a command without blocking, and return its reply."""
        if is_read(request):
            return self._machine.read(in_database(db_index, request), self._unix_ms)
        return run_to_end(self._executor.begin(in_database(db_index, request), self._unix_ms))

    def advance_time(self, by_ms: int) -> None:
        """Delete the keys that expire within `by_ms`."""
        self._unix_ms += by_ms
        run_to_end(self._executor.advance_time(self._unix_ms))

    def pop_changed_keys(self) -> Sequence[DatabaseKey]:
        """Update `states`, and return the keys that have changed since the last call."""
        before, self.states = self.states, self._read_states()
        return [key for key in _ALL_KEYS if before[key] != self.states[key]]

    def _read_states(self) -> Mapping[DatabaseKey, KeyState]:
        """Return the state of each key. A stream's consumer groups do not count."""
        return {
            (db_index, key): (
                self._read_value(db_index, key),
                self._machine.key_expires_at_ms(db_index, key),
            )
            for db_index, key in _ALL_KEYS
        }

    def _read_value(self, db_index: int, key: bytes) -> Reply:
        """Return the key's value in a form that can be compared, or None if it has none."""
        if self._machine.type_of(db_index, key).text == "none":
            return None
        read = (b"XRANGE", key, b"-", b"+") if key == STREAM else (b"DUMP", key)
        return decode_reply(encode_reply(self.execute(db_index, read), RESP2))
