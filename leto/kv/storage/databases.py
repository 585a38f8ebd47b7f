"""The sixteen databases of a machine: a keyspace each, and one time for all.

Responsible for which keyspace a number means and for what concerns all of them. Most
clients know only database 0; another one costs nothing until it is used.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Final, TypeAlias

from leto.kv.requests.envelope import in_database
from leto.kv.storage.admission import Admission  # noqa: TC001 - mypyc needs the class
from leto.kv.storage.keyspace import DirtyKeys, FrozenKeyspace, Keyspace, KeyspaceState
from leto.kv.storage.undo import UndoLog
from leto.resp import Request
from leto.steps import Steps

DATABASE_COUNT: Final = 16  # Redis's default
SCRIPTS_DB: Final = DATABASE_COUNT  # where the sources of scripts are, by their digest
LIBRARIES_DB: Final = SCRIPTS_DB + 1  # and those of libraries of functions, by their name
USERS_DB: Final = LIBRARIES_DB + 1  # where the users are, by name
SETTINGS_DB: Final = USERS_DB + 1  # and what CONFIG SET has set for the whole cluster
SHARD_MAP_DB: Final = (
    SETTINGS_DB + 1
)  # and which group owns which slots: see `leto.kv.sharding.changes`

ENTRY_FULL_REASON: Final = "more room than its entry of the log has left"  # what a script may need

_DELETE_COMMANDS: Final = frozenset({b"DEL", b"del", b"UNLINK", b"unlink"})
_DELETE_BATCH_KEYS: Final = 1_000  # keys

_CHANGE_COUNT_BITS: Final = 56  # of the 64 that a snapshot has for a version

FrozenDatabases: TypeAlias = dict[int, FrozenKeyspace]
"""By number, in order: database 0, and the others that are not as new."""


FlushHook: TypeAlias = Callable[[str, int], None]
"""Hears of a command that deletes all keys, and how many there were."""


def release_databases(databases: FrozenDatabases) -> None:
    """Release frozen databases that are not needed any more."""
    for keys in databases.values():
        keys.release()


def request_size_bytes(request: Request) -> int:
    """How many bytes the words of a request have."""
    size_bytes = 0
    for word in request:  # compiled, this is several times as fast as `sum`
        size_bytes += len(word)
    return size_bytes


class ScriptRecord:
    """What a script on a fork has done: plain commands that change the same again."""

    def __init__(self) -> None:
        self.steps = 0  # of Lua and of what it has called; written by scripts
        self.exceeded_reason = ""  # what it has needed too much of: it should have changed nothing
        self.is_open = False  # a script runs
        self.may_pause = False  # others may be served before it ends
        self.is_jit = False  # the script runs in LuaJIT; written by `leto.kv.script_effects`
        self.admission: Admission | None = None  # if memory or a disk is full; written there, too
        self._requests: list[Request] = []
        self._pending_deletes: list[bytes] = []  # by the last commands, which become one
        self._pending_deletes_db_index = 0  # the number of their database
        self._bytes_left = 0

    def open(self, bytes_max: int, *, may_pause: bool = False) -> None:
        """A script begins, whose commands may have so many bytes."""
        self.may_pause = may_pause
        self.steps, self.exceeded_reason, self.is_open = 0, "", True
        self._requests, self._bytes_left = [], bytes_max

    def has_space_for(self, request: Request) -> bool:
        """Whether a command fits in the entry. If not, the script has needed too much."""
        if request_size_bytes(request) > self._bytes_left:
            self.set_exceeded(ENTRY_FULL_REASON)
        return not self.exceeded_reason

    def add(self, number: int, request: Request) -> None:
        """Remember a command that has been done in that database."""
        if request[0] in _DELETE_COMMANDS:
            if (
                self._pending_deletes_db_index != number
                or len(self._pending_deletes) >= _DELETE_BATCH_KEYS
            ):
                self._flush_pending_deletes()
                self._pending_deletes_db_index = number
            self._pending_deletes += request[1:]
        else:
            if self._pending_deletes:
                self._flush_pending_deletes()
            self._requests.append(in_database(number, request))
        self._bytes_left -= request_size_bytes(request)
        if self._bytes_left < 0:
            self.set_exceeded(ENTRY_FULL_REASON)

    def _flush_pending_deletes(self) -> None:
        if self._pending_deletes:
            self._requests.append(
                in_database(self._pending_deletes_db_index, (b"DEL", *self._pending_deletes))
            )
            self._pending_deletes = []

    def set_exceeded(self, what: str) -> None:
        """The script has needed too much."""
        self.exceeded_reason = what

    def close(self) -> list[Request]:
        """The script has ended: its commands."""
        self.is_open = False
        self._flush_pending_deletes()
        return self._requests


class Databases:
    """The keyspaces by number."""

    def __init__(self, first: Keyspace | None = None) -> None:
        # Database 0, where nearly every command goes.
        self.first = Keyspace() if first is None else first
        self._keyspaces = {0: self.first}
        self._undo: UndoLog | None = None  # while what is done may have to be undone
        self._dirty_keys: DirtyKeys | None = None
        self._command_level = 1
        self.script_calls: dict[str, int] = defaultdict(int)  # of each command; written by scripts
        self.scripts_have_read = False  # since this was last asked; written by scripts
        self.on_script_call: Callable[[int, Request], None] | None = (
            None  # what scripts do, to monitors
        )
        self.script_record: ScriptRecord | None = None  # while this is a fork
        self.on_flush: FlushHook = lambda _command, _key_count: None

    def __getitem__(self, number: int) -> Keyspace:
        """Return the keyspace of a number; `GROUPS` is the last."""
        keyspace = self._keyspaces.get(number)
        if keyspace is None:
            assert 0 <= number <= SHARD_MAP_DB, f"there is no database {number}"
            keyspace = self._keyspaces[number] = Keyspace()
            keyspace.restore_state(self.first.stamp_ms, _initial_state(number))
            keyspace.command_level = self._command_level
            keyspace.entry_index = self.first.entry_index
            keyspace.undo = self._undo
            if number < DATABASE_COUNT:
                keyspace.dirty_keys, keyspace.expiry_paused_until_ms = (
                    self._dirty_keys,
                    self.first.expiry_paused_until_ms,
                )
                keyspace.key_filter = self.first.key_filter
        return keyspace

    def begin_entry(self, index: int) -> None:
        """What changes from now on is done by the log's entry of this index."""
        for keyspace in self._keyspaces.values():
            keyspace.entry_index = index

    def fork(self) -> "Databases":
        """All as it is now, to be changed and thrown away before anything changes here."""
        fork = Databases(self.first.fork())
        for number, keys in self._keyspaces.items():
            if number:
                fork._keyspaces[number] = keys.fork()
        fork._command_level = self._command_level
        fork.script_calls, fork.on_script_call = self.script_calls, self.on_script_call
        fork.script_record = ScriptRecord()
        return fork

    @property
    def command_level(self) -> int:
        """That the log has reached: until then some replies are as older nodes give them."""
        return self._command_level

    @command_level.setter
    def command_level(self, level: int) -> None:
        self._command_level = level
        for keyspace in self._keyspaces.values():
            keyspace.command_level = level

    def get_if_used(self, number: int) -> Keyspace | None:
        """The keyspace of a database; None if the database was never used."""
        return self._keyspaces.get(number)

    def __iter__(self) -> Iterator[Keyspace]:
        """List those that clients have ever used."""
        return (keys for number, keys in self._keyspaces.items() if number < DATABASE_COUNT)

    def items(self) -> Iterator[tuple[int, Keyspace]]:
        """List the same with their numbers, in order."""
        return (pair for pair in sorted(self._keyspaces.items()) if pair[0] < DATABASE_COUNT)

    @property
    def next_expiry_ms(self) -> int | None:
        """When the next key of any expires, None if none will."""
        if len(self._keyspaces) == 1:
            return self.first.next_expiry_ms
        times = [keyspace.next_expiry_ms for keyspace in self._keyspaces.values()]
        return min((time for time in times if time is not None), default=None)

    @property
    def has_unfreed_values(self) -> bool:
        """Whether values that no key has any more still take memory."""
        return any(keyspace.unfreed_count for keyspace in self._keyspaces.values())

    def free_some(self) -> None:
        """Free some of them: clients' values as well as scripts."""
        for keyspace in self._keyspaces.values():
            keyspace.free_some()

    def count_expired_elements(self, unix_ms: int) -> int:
        """Count the elements of collections that expire by that time."""
        return sum(
            [keyspace.count_expired_elements(unix_ms) for keyspace in self._keyspaces.values()]
        )

    def expire_elements(self, unix_ms: int) -> Steps[None]:
        """Remove these elements, before time passes."""
        for keyspace in self._keyspaces.values():
            yield from keyspace.expire_elements(unix_ms)

    def advance_time(self, stamp_ms: int) -> None:
        """Let time pass everywhere."""
        for keyspace in self._keyspaces.values():
            keyspace.advance_time(stamp_ms)

    def sweep_all_expired(self) -> Steps[None]:
        """Sweep all that has expired: before time goes back, which else takes as long at once."""
        for keyspace in self._keyspaces.values():
            yield from keyspace.sweep_all_expired()

    def set_time(self, unix_ms: int) -> None:
        """Let it be another time everywhere, perhaps an earlier one."""
        for keyspace in self._keyspaces.values():
            keyspace.set_time(unix_ms)

    def pause_expiry(self, until_ms: int) -> None:
        """Let none of clients' keys expire before that time."""
        for keyspace in self:
            keyspace.pause_expiry(until_ms)

    @contextmanager
    def viewed_at(self, stamp_ms: int) -> Iterator[None]:
        """Show readers what will be there at that time; nothing changes."""
        with ExitStack() as stack:
            for keyspace in self:
                stack.enter_context(keyspace.viewed_at(stamp_ms))
            yield

    def swap(self, number: int, other: int) -> None:
        """Let each of two databases be the other (SWAPDB)."""
        first, second = self[number], self[other]
        self._keyspaces[number], self._keyspaces[other] = second, first
        first.blocking_keys, second.blocking_keys = second.blocking_keys, first.blocking_keys
        for keyspace in (first, second):
            keyspace.ready_keys = keyspace.blocking_keys.copy()
        if self._dirty_keys is not None:
            self._dirty_keys[None] = None
        self.first = self._keyspaces[0]
        if self._undo is not None:
            self._undo.add(partial(self.swap, number, other))

    def pop_ready_keys(self) -> list[tuple[int, bytes]]:
        """Say once which awaited keys have changed, with the numbers of their databases."""
        changed: list[tuple[int, bytes]] = []
        for number, keyspace in self._keyspaces.items():
            if keyspace.ready_keys:
                changed += [(number, key) for key in keyspace.ready_keys]
                keyspace.ready_keys = {}
        return changed

    def track_dirty_keys(self, dirty_keys: DirtyKeys | None) -> None:
        """Note every key that changes, until this is called with None."""
        self._dirty_keys = dirty_keys
        for keyspace in self:
            keyspace.dirty_keys = dirty_keys

    def set_key_filter(self, key_filter: Callable[[bytes], bool] | None) -> None:
        """Hide the keys of clients for which `shows` is false; None: hide no keys."""
        for keyspace in self:
            keyspace.key_filter = key_filter

    def clear(self) -> None:
        """Forget every key of clients. Time stays."""
        for keyspace in self:
            keyspace.clear()

    @contextmanager
    def undoable(self) -> Iterator[UndoLog]:
        """Remember how to undo what is changed in this context."""
        log = UndoLog()
        self._set_undo_log(log)
        try:
            yield log
        finally:
            self._set_undo_log(None)
            log.discard()

    def _set_undo_log(self, log: UndoLog | None) -> None:
        self._undo = log
        for keyspace in self:
            keyspace.undo = log

    def begin_restore(self) -> None:
        """Be as new, but for the memory, which comes back a little later."""
        for number, keyspace in self._keyspaces.items():
            keyspace.clear()
            keyspace.restore_state(keyspace.stamp_ms, _initial_state(number))

    def freeze(self) -> FrozenDatabases:
        """Take a view of all that later changes do not reach."""
        frozen = {number: self._keyspaces[number].freeze() for number in sorted(self._keyspaces)}
        return {
            number: keys
            for number, keys in frozen.items()
            if number == 0 or keys.key_count or keys.state != _initial_state(number)
        }


def _initial_state(number: int) -> KeyspaceState:
    """The state of a database that was never used.

    No two count the same versions of collections: after SWAPDB a value must not be taken for
    the one in whose place it is.
    """
    return KeyspaceState(change_count=number << _CHANGE_COUNT_BITS)
