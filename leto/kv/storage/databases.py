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
from leto.kv.storage.keyspace import FrozenKeyspace, Keyspace, Noted, State
from leto.kv.storage.undo import UndoLog
from leto.resp import Request
from leto.steps import Steps

DATABASE_COUNT: Final = 16  # Redis's default
SCRIPTS: Final = DATABASE_COUNT  # where the sources of scripts are, by their digest
LIBRARIES: Final = SCRIPTS + 1  # and those of libraries of functions, by their name
USERS: Final = LIBRARIES + 1  # where the users are, by name
SETTINGS: Final = USERS + 1  # and what CONFIG SET has set for the whole cluster
GROUPS: Final = SETTINGS + 1  # and which group owns which slots: see `leto.kv.groups.changes`

NO_ROOM: Final = "more room than its entry of the log has left"  # what a script may need

_DELETES: Final = frozenset({b"DEL", b"del", b"UNLINK", b"unlink"})
_DELETED_AT_ONCE: Final = 1_000  # keys

_COUNTED_BITS: Final = 56  # of the 64 that a snapshot has for a version

FrozenDatabases: TypeAlias = dict[int, FrozenKeyspace]
"""By number, in order: database 0, and the others that are not as new."""


TellFlushed: TypeAlias = Callable[[str, int], None]
"""Hears of a command that deletes all keys, and how many there were."""


def let_go(databases: FrozenDatabases) -> None:
    """Release frozen databases that are not needed any more."""
    for keys in databases.values():
        keys.let_go()


def bytes_of(request: Request) -> int:
    """How many bytes the words of a request have."""
    size_bytes = 0
    for word in request:  # compiled, this is several times as fast as `sum`
        size_bytes += len(word)
    return size_bytes


class ScriptRecord:
    """What a script on a fork has done: plain commands that change the same again."""

    def __init__(self) -> None:
        self.steps = 0  # of Lua and of what it has called; written by scripts
        self.excess = ""  # what it has needed too much of: it should have changed nothing
        self.is_open = False  # a script runs
        self.may_pause = False  # others may be served before it ends
        self.is_jit = False  # the script runs in LuaJIT; written by `leto.kv.outcomes`
        self.admission: Admission | None = None  # if memory or a disk is full; written there, too
        self._requests: list[Request] = []
        self._deleted: list[bytes] = []  # by the last commands, which become one
        self._deleted_in = 0  # the number of their database
        self._bytes_left = 0

    def open(self, bytes_max: int, *, may_pause: bool = False) -> None:
        """A script begins, whose commands may have so many bytes."""
        self.may_pause = may_pause
        self.steps, self.excess, self.is_open = 0, "", True
        self._requests, self._bytes_left = [], bytes_max

    def has_room(self, request: Request) -> bool:
        """Whether a command fits in the entry. If not, the script has needed too much."""
        if bytes_of(request) > self._bytes_left:
            self.exceed(NO_ROOM)
        return not self.excess

    def add(self, number: int, request: Request) -> None:
        """Remember a command that has been done in that database."""
        if request[0] in _DELETES:
            if self._deleted_in != number or len(self._deleted) >= _DELETED_AT_ONCE:
                self._add_deleted()
                self._deleted_in = number
            self._deleted += request[1:]
        else:
            if self._deleted:
                self._add_deleted()
            self._requests.append(in_database(number, request))
        self._bytes_left -= bytes_of(request)
        if self._bytes_left < 0:
            self.exceed(NO_ROOM)

    def _add_deleted(self) -> None:
        if self._deleted:
            self._requests.append(in_database(self._deleted_in, (b"DEL", *self._deleted)))
            self._deleted = []

    def exceed(self, what: str) -> None:
        """The script has needed too much."""
        self.excess = what

    def close(self) -> list[Request]:
        """The script has ended: its commands."""
        self.is_open = False
        self._add_deleted()
        return self._requests


class Databases:
    """The keyspaces by number."""

    def __init__(self, first: Keyspace | None = None) -> None:
        # Database 0, where nearly every command goes.
        self.first = Keyspace() if first is None else first
        self._keyspaces = {0: self.first}
        self._undo: UndoLog | None = None  # while what is done may have to be undone
        self._noted: Noted | None = None
        self._command_level = 1
        self.script_calls: dict[str, int] = defaultdict(int)  # of each command; written by scripts
        self.scripts_have_read = False  # since this was last asked; written by scripts
        self.show_call: Callable[[int, Request], None] | None = None  # what scripts do, to monitors
        self.script_record: ScriptRecord | None = None  # while this is a fork
        self.tell_flushed: TellFlushed = lambda _command, _key_count: None

    def __getitem__(self, number: int) -> Keyspace:
        """Return the keyspace of a number; `GROUPS` is the last."""
        keyspace = self._keyspaces.get(number)
        if keyspace is None:
            assert 0 <= number <= GROUPS, f"there is no database {number}"
            keyspace = self._keyspaces[number] = Keyspace()
            keyspace.restore_state(self.first.stamp_ms, _new_state(number))
            keyspace.command_level = self._command_level
            keyspace.entry_index = self.first.entry_index
            keyspace.undo = self._undo
            if number < DATABASE_COUNT:
                keyspace.noted, keyspace.held_until_ms = self._noted, self.first.held_until_ms
                keyspace.shows = self.first.shows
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
        fork.script_calls, fork.show_call = self.script_calls, self.show_call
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

    def used(self, number: int) -> Keyspace | None:
        """The keyspace of a database; None if the database was never used."""
        return self._keyspaces.get(number)

    def __iter__(self) -> Iterator[Keyspace]:
        """List those that clients have ever used."""
        return (keys for number, keys in self._keyspaces.items() if number < DATABASE_COUNT)

    def numbered(self) -> Iterator[tuple[int, Keyspace]]:
        """List the same with their numbers, in order."""
        return (pair for pair in sorted(self._keyspaces.items()) if pair[0] < DATABASE_COUNT)

    @property
    def next_due_ms(self) -> int | None:
        """When the next key of any expires, None if none will."""
        if len(self._keyspaces) == 1:
            return self.first.next_due_ms
        times = [keyspace.next_due_ms for keyspace in self._keyspaces.values()]
        return min((time for time in times if time is not None), default=None)

    @property
    def has_unfreed(self) -> bool:
        """Whether values that no key has any more still take memory."""
        return any(keyspace.unfreed_count for keyspace in self._keyspaces.values())

    def free(self) -> None:
        """Free some of them: clients' values as well as scripts."""
        for keyspace in self._keyspaces.values():
            keyspace.free()

    def due_element_count(self, unix_ms: int) -> int:
        """Count the elements of collections that expire by that time."""
        return sum([keyspace.due_element_count(unix_ms) for keyspace in self._keyspaces.values()])

    def expire_elements(self, unix_ms: int) -> Steps[None]:
        """Remove these elements, before time passes."""
        for keyspace in self._keyspaces.values():
            yield from keyspace.expire_elements(unix_ms)

    def advance_time(self, stamp_ms: int) -> None:
        """Let time pass everywhere."""
        for keyspace in self._keyspaces.values():
            keyspace.advance_time(stamp_ms)

    def forget_overdue(self) -> Steps[None]:
        """Sweep all that has expired: before time goes back, which else takes as long at once."""
        for keyspace in self._keyspaces.values():
            yield from keyspace.forget_overdue()

    def set_time(self, unix_ms: int) -> None:
        """Let it be another time everywhere, perhaps an earlier one."""
        for keyspace in self._keyspaces.values():
            keyspace.set_time(unix_ms)

    def hold_expiry(self, until_ms: int) -> None:
        """Let none of clients' keys expire before that time."""
        for keyspace in self:
            keyspace.hold_expiry(until_ms)

    @contextmanager
    def seen_at(self, stamp_ms: int) -> Iterator[None]:
        """Show readers what will be there at that time; nothing changes."""
        with ExitStack() as stack:
            for keyspace in self:
                stack.enter_context(keyspace.seen_at(stamp_ms))
            yield

    def swap(self, number: int, other: int) -> None:
        """Let each of two databases be the other (SWAPDB)."""
        first, second = self[number], self[other]
        self._keyspaces[number], self._keyspaces[other] = second, first
        first.awaited_keys, second.awaited_keys = second.awaited_keys, first.awaited_keys
        for keyspace in (first, second):
            keyspace.changed_keys = keyspace.awaited_keys.copy()
        if self._noted is not None:
            self._noted[None] = None
        self.first = self._keyspaces[0]
        if self._undo is not None:
            self._undo.add(partial(self.swap, number, other))

    def take_changed(self) -> list[tuple[int, bytes]]:
        """Say once which awaited keys have changed, with the numbers of their databases."""
        changed: list[tuple[int, bytes]] = []
        for number, keyspace in self._keyspaces.items():
            if keyspace.changed_keys:
                changed += [(number, key) for key in keyspace.changed_keys]
                keyspace.changed_keys = {}
        return changed

    def note_changes(self, noted: Noted | None) -> None:
        """Note every key that changes, until this is called with None."""
        self._noted = noted
        for keyspace in self:
            keyspace.noted = noted

    def show_only(self, shows: Callable[[bytes], bool] | None) -> None:
        """Hide the keys of clients for which `shows` is false; None: hide no keys."""
        for keyspace in self:
            keyspace.shows = shows

    def clear(self) -> None:
        """Forget every key of clients. Time stays."""
        for keyspace in self:
            keyspace.clear()

    @contextmanager
    def undoable(self) -> Iterator[UndoLog]:
        """Remember how to undo what is changed in this context."""
        log = UndoLog()
        self._remember_in(log)
        try:
            yield log
        finally:
            self._remember_in(None)
            log.forget()

    def _remember_in(self, log: UndoLog | None) -> None:
        self._undo = log
        for keyspace in self:
            keyspace.undo = log

    def begin_restore(self) -> None:
        """Be as new, but for the memory, which comes back a little later."""
        for number, keyspace in self._keyspaces.items():
            keyspace.clear()
            keyspace.restore_state(keyspace.stamp_ms, _new_state(number))

    def freeze(self) -> FrozenDatabases:
        """Take a view of all that later changes do not reach."""
        frozen = {number: self._keyspaces[number].freeze() for number in sorted(self._keyspaces)}
        return {
            number: keys
            for number, keys in frozen.items()
            if number == 0 or keys.key_count or keys.state != _new_state(number)
        }


def _new_state(number: int) -> State:
    """The state of a database that was never used.

    No two count the same versions of collections: after SWAPDB a value must not be taken for
    the one in whose place it is.
    """
    return State(change_count=number << _COUNTED_BITS)
