"""The state that all shards share: ACL users, function libraries and cluster settings.

Each shard has a copy in its own log. The shard that owns slot 0, the *owner*, makes all changes and
then *stamps* its copy with a new version. The other shards *adopt* newer versions as a whole.

`leto.server.sharding.shared_state` drives this with two log requests:

    DATABASE 0 SHARED STAMP          give this shard's copy a new version; the reply is the copy
    DATABASE 0 SHARED ADOPT state    replace this shard's copy, if `state` has a newer version

A version is the Unix time of its stamp in milliseconds, unless that would not be higher than the
last one. Version 0 means that the shards do not share their state yet.
"""

import json
from collections.abc import Mapping
from typing import Final

import attrs

from leto.control_commands import control_command
from leto.kv.storage.databases import LIBRARIES_DB, SETTINGS_DB, SHARD_MAP_DB, USERS_DB, Databases
from leto.resp import Request

CHANGE_SHARED_STATE: Final = b"SHARED"
STAMP: Final = b"STAMP"
ADOPT: Final = b"ADOPT"

_VERSION_KEY: Final = b"shared"  # in `SHARD_MAP_DB`; its value is the version and the owner's id


@attrs.frozen
class SharedVersion:
    """The version of a copy, and the id of the shard that has stamped it."""

    number: int = 0
    owner_id: int = 0


@attrs.frozen
class SharedState:
    """One shard's copy of the shared state. The contents are by name."""

    version: SharedVersion
    users: dict[bytes, bytes]
    libraries: dict[bytes, bytes]
    settings: dict[bytes, bytes]

    def has_same_contents(self, other: "SharedState") -> bool:
        """Return whether two copies differ at most in their versions."""
        return attrs.evolve(self, version=other.version) == other

    def encode(self) -> bytes:
        """Encode the copy as JSON, with each byte as one character."""
        tables = [
            {name.decode("latin-1"): value.decode("latin-1") for name, value in table.items()}
            for table in (self.users, self.libraries, self.settings)
        ]
        fields = [self.version.number, self.version.owner_id, *tables]
        return json.dumps(fields, separators=(",", ":")).encode()


def decode_shared_state(encoded: bytes) -> SharedState | None:
    """Decode the result of `SharedState.encode`; return None if it is malformed."""
    try:
        number, owner_id, users, libraries, settings = json.loads(encoded)[:5]
        return SharedState(
            SharedVersion(int(number), int(owner_id)),
            _decode_table(users),
            _decode_table(libraries),
            _decode_table(settings),
        )
    except (ValueError, TypeError, KeyError, AttributeError, OverflowError, RecursionError):
        return None


def _decode_table(table: Mapping[str, str]) -> dict[bytes, bytes]:
    """Convert a JSON object back to bytes; each character stands for one byte."""
    return {name.encode("latin-1"): value.encode("latin-1") for name, value in table.items()}


def stamp_command() -> Request:
    """Build the request that gives this shard's copy a new version."""
    return control_command(CHANGE_SHARED_STATE, STAMP)


def adopt_command(state: SharedState) -> Request:
    """Build the request that replaces this shard's copy with a newer one."""
    return control_command(CHANGE_SHARED_STATE, ADOPT, state.encode())


class StoredSharedState:
    """The shared state as it is stored in a machine's internal databases."""

    def __init__(self, databases: Databases) -> None:
        self._databases = databases

    @property
    def version(self) -> SharedVersion:
        """The version of this shard's copy."""
        stored = self._databases.get_if_used(SHARD_MAP_DB)
        text = stored.get_string(_VERSION_KEY) if stored is not None else None
        if not text:
            return SharedVersion()
        number, owner_id = text.split()
        return SharedVersion(int(number), int(owner_id))

    def load(self) -> SharedState:
        """Return this shard's copy."""
        return SharedState(
            self.version,
            self._load_table(USERS_DB),
            self._load_table(LIBRARIES_DB),
            self._load_table(SETTINGS_DB),
        )

    def stamp(self, owner_id: int, unix_ms: int) -> None:
        """Give this shard's copy a new version: the time, or else the next higher number."""
        self._store_version(SharedVersion(max(self.version.number + 1, unix_ms), owner_id))

    def replace(self, state: SharedState) -> None:
        """Replace this shard's copy and its version."""
        self._store_version(state.version)
        self._store_table(USERS_DB, state.users)
        self._store_table(LIBRARIES_DB, state.libraries)
        self._store_table(SETTINGS_DB, state.settings)

    def _store_version(self, version: SharedVersion) -> None:
        """Store the copy's version number and its owner's shard id, next to the shard map."""
        text = b"%d %d" % (version.number, version.owner_id)
        self._databases[SHARD_MAP_DB].put(_VERSION_KEY, text)

    def _load_table(self, db_index: int) -> dict[bytes, bytes]:
        """Return the keys and string values of an internal database, sorted by key."""
        stored = self._databases.get_if_used(db_index)
        if stored is None:
            return {}
        return {key: stored.get_string(key) or b"" for key in sorted(stored)}

    def _store_table(self, db_index: int, table: dict[bytes, bytes]) -> None:
        """Make an internal database equal to `table`, touching only the entries that differ."""
        current = self._load_table(db_index)
        for key in current:
            if key not in table:
                self._databases[db_index].remove(key)
        for key, value in table.items():
            if current.get(key) != value:
                self._databases[db_index].put(key, value)
