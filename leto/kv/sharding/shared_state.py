"""The state that all shards share: ACL users, function libraries and cluster settings.

Each shard has a copy in its own log. The shard that owns slot 0, the *owner*, makes all changes and
then *stamps* its copy with a new version. The other shards *adopt* newer versions as a whole.
`local_changes` explains the two exceptions.

`leto.server.sharding.shared_state` drives this with log requests that start with `DATABASE 0
SHARED`. All but the first two need `LOCAL_CHANGES_LEVEL`.

    STAMP                       give this shard's copy a new version; the reply is the copy
    ADOPT copy                  replace this shard's copy, if that one has a newer version
    RECORD                      number this shard's new local changes; the reply is the copy
    MERGE copy                  at the owner: make the local changes of that copy, and stamp
    OVERRIDE USERS change ...   change users in this shard only; likewise SETTINGS name value ...
    RELEASE kind name ...       end these overrides, because the items have changed for all shards
    RESET                       end all overrides, and return to the shared values

A version is the Unix time of its stamp in milliseconds, unless that would not be higher than the
last one. Version 0 means that the shards do not share their state yet.
"""

import json
from collections.abc import Iterable, Mapping
from typing import Final

import attrs

from leto.control_commands import control_command
from leto.kv.sharding.local_changes import (
    LIBRARY,
    SETTING,
    USER,
    Contents,
    Deviations,
    Item,
    with_values,
)
from leto.kv.storage.databases import LIBRARIES_DB, SETTINGS_DB, SHARD_MAP_DB, USERS_DB, Databases
from leto.resp import Request

CHANGE_SHARED_STATE: Final = b"SHARED"
STAMP: Final = b"STAMP"
ADOPT: Final = b"ADOPT"
RECORD: Final = b"RECORD"
MERGE: Final = b"MERGE"
OVERRIDE: Final = b"OVERRIDE"
RELEASE: Final = b"RELEASE"
RESET: Final = b"RESET"

_DB_INDEXES: Final = {USER: USERS_DB, LIBRARY: LIBRARIES_DB, SETTING: SETTINGS_DB}

# The keys in the database `SHARD_MAP_DB`.
_VERSION_KEY: Final = b"shared"  # the version and the owner's id
_BASE_KEY: Final = b"base"  # the last version that this shard has stamped or adopted
_DEVIATIONS_KEY: Final = b"deviations"


@attrs.frozen
class SharedVersion:
    """The version of a copy, and the id of the shard that has stamped it."""

    number: int = 0
    owner_id: int = 0


@attrs.frozen
class SharedState:
    """One shard's copy of the shared state.

    Attributes:
        version: Its version.
        contents: The shared users, libraries and settings, without the shard's deviations.
        merged_counts: By shard id, the number of the last local change that the owner has merged.
        deviations: The local changes and overrides of the shard that has sent this copy.
    """

    version: SharedVersion
    contents: Contents
    merged_counts: dict[int, int] = attrs.Factory(dict)
    deviations: Deviations = attrs.Factory(Deviations)

    def values_of(self, kind: str) -> dict[bytes, bytes]:
        """Return the users, the libraries or the settings, sorted by name."""
        return {item[1]: value for item, value in sorted(self.contents.items()) if item[0] == kind}

    def has_same_contents(self, other: SharedState) -> bool:
        """Return whether two copies have the same users, libraries and settings."""
        return self.contents == other.contents

    def encode(self) -> bytes:
        """Encode the copy as JSON, with each byte as one character."""
        tables = [_encode_table(self.values_of(kind)) for kind in _DB_INDEXES]
        fields: list[object] = [self.version.number, self.version.owner_id, *tables]
        if self.merged_counts or self.deviations.shard_id:  # older releases ignore these fields
            fields += [sorted(self.merged_counts.items()), self.deviations.to_json()]
        return _dump_json(fields)


def decode_shared_state(encoded: bytes) -> SharedState | None:
    """Decode the result of `SharedState.encode`; return None if it is malformed."""
    try:
        number, owner_id, users, libraries, settings, *newer_fields = json.loads(encoded)
        merged_counts, deviations = newer_fields[:2] or ([], Deviations().to_json())
        return SharedState(
            SharedVersion(int(number), int(owner_id)),
            {
                (kind, name.encode("latin-1")): value.encode("latin-1")
                for kind, table in zip(_DB_INDEXES, (users, libraries, settings), strict=True)
                for name, value in table.items()
            },
            {int(shard_id): int(count) for shard_id, count in merged_counts},
            Deviations.from_json(deviations),
        )
    except ValueError, TypeError, KeyError, AttributeError, OverflowError, RecursionError:
        return None


def decode_stored_state(encoded: bytes) -> SharedState:
    """Decode a copy that a node has checked and written to the log."""
    state = decode_shared_state(encoded)
    assert state is not None, "the shared state in the log must be well formed"
    return state


def _encode_table(table: Mapping[bytes, bytes]) -> dict[str, str]:
    return {name.decode("latin-1"): value.decode("latin-1") for name, value in table.items()}


def _dump_json(fields: list[object]) -> bytes:
    return json.dumps(fields, separators=(",", ":")).encode()


def shared_command(*args: bytes) -> Request:
    """Build one of the log requests that the module's docstring lists."""
    return control_command(CHANGE_SHARED_STATE, *args)


class StoredSharedState:
    """The shared state as it is stored in a machine's internal databases.

    Args:
        databases: The machine's databases.
        is_owner: Whether this shard owns slot 0. The owner has no local changes, because whatever
            it executes becomes part of the next version.
    """

    def __init__(self, databases: Databases, *, is_owner: bool = False) -> None:
        self._databases = databases
        self._is_owner = is_owner

    @property
    def version(self) -> SharedVersion:
        """The version of this shard's copy."""
        text = self._get(_VERSION_KEY)
        return SharedVersion(*map(int, text.split()))

    @property
    def deviations(self) -> Deviations:
        """This shard's local changes and overrides, as last recorded."""
        text = self._get(_DEVIATIONS_KEY)
        return Deviations.from_json(json.loads(text)) if text else Deviations()

    @property
    def contents(self) -> Contents:
        """The users, libraries and settings that are in force in this shard."""
        contents: Contents = {}
        for kind, db_index in _DB_INDEXES.items():
            stored = self._databases.get_if_used(db_index)
            if stored is not None:
                contents |= {(kind, key): stored.get_string(key) or b"" for key in sorted(stored)}
        return contents

    @property
    def has_stray_users(self) -> bool:
        """True if this shard's users differ from its base and overrides. Any `store` undoes that.

        A change that is under way during a split can end up in the new shard's log alone.
        """
        state = self.load()
        return self.contents != state.deviations.apply_to(state.contents) and not self._is_owner

    def load(self) -> SharedState:
        """Return this shard's copy. Its deviations include those that are not recorded yet."""
        contents, deviations = self.contents, self.deviations
        if not deviations.shard_id:
            return SharedState(self.version, contents)
        base = decode_stored_state(self._get(_BASE_KEY))
        deviations.end_replaced_overrides(contents)
        if self._is_owner:
            shared_values = {item: base.contents.get(item) for item in deviations.overrides}
            base = attrs.evolve(base, contents=with_values(contents, shared_values))
        else:
            deviations.record_changes(base.contents, contents)
        return attrs.evolve(base, deviations=deviations)

    def track_deviations(self, shard_id: int) -> None:
        """Start to keep a base for this shard, unless it has one.

        A new or restored shard leaves the local changes that it has inherited to their shard.
        """
        if self.deviations.shard_id != shard_id:
            state = self.load()
            contents = with_values(state.contents, state.deviations.changes_after(0))
            deviations = Deviations(shard_id, overrides=state.deviations.overrides)
            self.store(attrs.evolve(state, contents=contents, deviations=deviations))

    def stamp(self, owner_id: int, unix_ms: int) -> None:
        """Give this shard's copy a new version: the time, or else the next higher number."""
        version = SharedVersion(max(self.version.number + 1, unix_ms), owner_id)
        self.store(attrs.evolve(self.load(), version=version))

    def adopt(self, state: SharedState) -> None:
        """Replace this shard's copy, but keep the deviations that `state` does not supersede."""
        own = self.load()
        deviations = own.deviations
        merged_count = state.merged_counts.get(deviations.shard_id, 0)
        deviations.rebase(own.contents, state.contents, merged_count)
        self.store(attrs.evolve(state, deviations=deviations))

    def merge(self, other: Deviations) -> None:
        """Make those local changes of another shard that this one, the owner, has not made yet."""
        own = self.load()
        merged_count = own.merged_counts.get(other.shard_id, 0)
        values = other.changes_after(merged_count)
        own.deviations.end_overrides(values)
        own.merged_counts[other.shard_id] = max(merged_count, other.change_count)
        self.store(attrs.evolve(own, contents=with_values(own.contents, values)))

    def override(self, state: SharedState, items: Iterable[Item]) -> None:
        """Keep the present values of `items` to this shard. `state` is its copy before them."""
        contents = self.contents
        for item in items:
            if contents.get(item) != state.contents.get(item) or item in state.deviations.changes:
                state.deviations.overrides[item] = contents.get(item)
            else:
                state.deviations.end_overrides([item])
        self.store(state)

    def release(self, items: Iterable[Item]) -> None:
        """End overrides. The owner's values become the shared ones; other shards give up theirs."""
        state = self.load()
        state.deviations.end_overrides(items)
        if self._is_owner:
            self._put(_DEVIATIONS_KEY, _dump_json(state.deviations.to_json()))
        else:
            self.store(state)

    def reset_overrides(self) -> None:
        """End all overrides, and return to the shared values."""
        state = self.load()
        state.deviations.overrides.clear()
        self.store(state)

    def store(self, state: SharedState) -> None:
        """Store a copy, and put it into force together with its deviations."""
        version, deviations = state.version, state.deviations
        self._put(_VERSION_KEY, b"%d %d" % (version.number, version.owner_id))
        if deviations.shard_id:
            self._put(_BASE_KEY, attrs.evolve(state, deviations=Deviations()).encode())
            self._put(_DEVIATIONS_KEY, _dump_json(deviations.to_json()))
        current, contents = self.contents, deviations.apply_to(state.contents)
        for kind, name in current:
            if (kind, name) not in contents:
                self._databases[_DB_INDEXES[kind]].remove(name)
        for (kind, name), value in contents.items():
            if current.get((kind, name)) != value:
                self._databases[_DB_INDEXES[kind]].put(name, value)

    def _get(self, key: bytes) -> bytes:
        stored = self._databases.get_if_used(SHARD_MAP_DB)
        return (stored.get_string(key) if stored is not None else None) or b""

    def _put(self, key: bytes, value: bytes) -> None:
        self._databases[SHARD_MAP_DB].put(key, value)
