"""The database file as one connection's SQLite sees it.

SQLite's own calls drive a transaction:

    SHARED lock      pass a read barrier, and begin a snapshot of the store
    RESERVED lock    wait for the cluster's write lock; fail if the snapshot is no longer current
    write, truncate  change a private overlay
    commit           propose the overlay, and wait for the verdict
    unlock           drop the overlay and the snapshot

A statement that will write takes the write lock before its snapshot, which then stays current. It
builds on its `Group`: the transactions of this host that are just ahead of it, and have not
committed yet. A transaction that needs one of their pages waits for their commit. A *speculative*
statement, which is a transaction of its own, does not wait, and passes no barrier: it returns only
after its commit, which proves that what it has read was committed and current.

Invariants:
    1. A transaction reads one version, and commits only if that is still the current one. So the
       log is a serial execution, and each version is a file that SQLite itself has produced.
    2. Nothing is stored before it is committed, so a crash leaves nothing to undo.
    3. No result or error reaches the program unless what it depends on has been committed.
"""

import os
import sqlite3
from collections.abc import Callable
from contextlib import closing, suppress
from enum import Enum, auto
from pathlib import Path
from typing import Final

from leto.server.log.machine_files import MACHINE_DIRECTORY
from leto_adapters.database.errors import Conflict, DatabaseReplaced, PageDamaged
from leto_adapters.database.group import Group
from leto_adapters.database.node.link import Link
from leto_adapters.database.node.protocol import GROUP_PAGES_MAX, LockMode, NodeState, RequestType
from leto_adapters.database.overlay import Overlay
from leto_adapters.database.storage.commits import ID_BYTES, PAGES_PER_PART, CommitPart
from leto_adapters.database.storage.native_reader import create_native_reader
from leto_adapters.database.storage.store import Head, Snapshot, find_version_id
from leto_adapters.database.storage.tree import EMPTY_PAGE, PAGE_BYTES, page_count

UNLOCKED: Final = 0
SHARED: Final = 1

# SQLite reads these bytes of the header to learn whether the pages in its cache are still valid.
_CHANGE_COUNTER: Final = slice(24, 40)
_FREE_PAGE_COUNT: Final = slice(36, 40)
_SCHEMA_COOKIE: Final = slice(40, 44)
_FILE_FORMAT: Final = slice(18, 20)
_ROLLBACK_JOURNAL_FORMAT: Final = b"\1\1"


class Intent(Enum):
    """The expected effect of the call into SQLite that is in progress."""

    UNCHECKED = auto()  # there is none, or one that bypasses the connection's methods
    READ = auto()  # it may write all the same
    SHARED_BARRIER_READ = auto()  # as READ, and an earlier call's read barrier is enough
    WRITE = auto()
    SPECULATIVE_WRITE = auto()


class SnapshotOutdated(Exception):
    """The signal that a transaction cannot write, because another one has committed meanwhile."""


class DatabaseFile:
    """One connection's view of the replicated database in `directory`.

    Attributes:
        intent: What the current call is expected to do.
        has_passed_barrier: Whether any read barrier was passed since the connection reset this.
        is_speculating: Whether the statement may have read what is uncommitted or outdated.
        snapshot: The reader of the store.
        has_open_readers: Returns whether a cursor or a blob may read on after a commit.
    """

    has_open_readers: Callable[[], bool]

    def __init__(self, directory: Path, link: Link, *, is_stale: bool) -> None:
        self.intent = Intent.UNCHECKED
        self.has_passed_barrier = False
        self.snapshot = Snapshot(create_native_reader())
        self.has_open_readers = lambda: False
        self.size_bytes = 0
        self._directory = directory
        self._link = link
        self._barrier = RequestType.STALE if is_stale else RequestType.BARRIER
        self._overlay = Overlay(directory)
        self._lock_level = UNLOCKED
        self._cluster_id: int | None = None
        self._store_file = directory
        self._base = Head()  # the version that the transaction has read; only its root may be old
        self._new_id: bytes | None = None  # set while this file holds the write lock
        self._has_call_passed_barrier = False
        self._retries_as_writer = False
        self._failure: Exception | None = None  # ends the transaction, until SQLite unlocks
        self._cached_id: bytes | None = None  # the version whose pages SQLite has in its cache
        self._cached_counter = b""
        self.is_speculating = False
        self._group: Group | None = None  # set while the transaction can join it
        self._newer_pages: dict[int, bytes] = {}  # those of `_base` that the snapshot lacks
        self._is_group_pending = False

    @property
    def is_locked(self) -> bool:
        """True while SQLite has a transaction or a statement open on this file."""
        return self._lock_level != UNLOCKED

    @property
    def is_writing(self) -> bool:
        """True while SQLite has a write transaction open on this file."""
        return self._lock_level > SHARED

    def end_call(self, *, has_failed: bool) -> None:
        """Release the write lock if the call has not written after all.

        Raises:
            NotCommitted: The call's result is void. It has none if the file `has_failed`.
        """
        try:
            if self._new_id is None:
                return
            if self._lock_level > SHARED:
                self._link.show_activity()
                return
            try:
                if self.is_speculating and not has_failed:
                    self.confirm()  # even an error, or a count of 0 rows, tells what it has read
            finally:
                self._release_write_lock()
        finally:
            self._has_call_passed_barrier = self._retries_as_writer = False

    def confirm(self) -> None:
        """Wait until what is being read is committed and recent, or raise `NotCommitted`."""
        if self._failure is not None:
            raise self._failure
        self._failure = Conflict("another transaction has committed first: run this one again")
        try:
            if self._group is not None and self._is_group_pending:
                self._group.wait_for_earlier()
                self._base = self._group.head
            elif self.is_speculating:
                state = self._link.request(RequestType.BARRIER)
                self._on_barrier_passed(state)
                if state.version_number != self._base.number:
                    raise self._failure
            self._failure, self.is_speculating, self._is_group_pending = None, False, False
        finally:
            if self._failure is not None:
                self.snapshot.end_native_reads()  # so that each further read raises it

    def set_lock_timeout(self, seconds: float) -> None:
        """Set how long a transaction waits for the write lock."""
        self._link.lock_timeout_s = seconds

    # --- locks ---------------------------------------------------------------------------

    def lock(self, level: int) -> None:
        """Raise SQLite's lock to `level`.

        Raises:
            NotCommitted: The cluster is unavailable, or the write lock is not free.
            SnapshotOutdated: SQLite tries again if the transaction has read nothing yet.
        """
        if level == SHARED:
            self._begin()
        elif self._new_id is None and self._take_write_lock(LockMode.ALONE) != self._base.number:
            self._release_write_lock()
            self._retries_as_writer = True
            raise SnapshotOutdated
        self._lock_level = level

    def _begin(self) -> None:
        """Begin a snapshot that has every commit from before the call."""
        self._overlay.clear()  # in case a signal has interrupted `unlock`
        if self._failure is not None and self._new_id is not None:  # or `end_call`
            self._release_write_lock()
        self._failure = None
        if self._new_id is None and self.intent is Intent.SPECULATIVE_WRITE:
            self._take_write_lock(LockMode.WITHOUT_BARRIER)
        elif self._new_id is None and (self.intent is Intent.WRITE or self._retries_as_writer):
            self._retries_as_writer = False
            self._take_write_lock(LockMode.IN_GROUP)
        elif not (
            self._has_call_passed_barrier
            or (self.has_passed_barrier and self.intent is Intent.SHARED_BARRIER_READ)
        ):
            self._pass_barrier()
        try:
            self._base = self._begin_snapshot()
        except sqlite3.OperationalError:  # the node has just replaced its store
            self._pass_barrier()
            self._base = self._begin_snapshot()
        self._newer_pages = {}
        if self._group is not None:
            self._build_on(self._group)
        self.size_bytes = self._base.size_bytes
        self.snapshot.begin_native_reads(skipped_pages=self._newer_pages)

    def _build_on(self, group: Group) -> None:
        """Add the group's pages to a new snapshot, unless that is no longer the group's base."""
        if self._base.version_id == group.earlier.new_id:
            self._is_group_pending = False  # it is empty, or has just committed
        elif self._base.version_id == group.earlier.base_id:
            self._base, self._newer_pages = group.head, dict(group.earlier.pages)
        else:
            self._group, self._is_group_pending = None, False

    def _begin_snapshot(self) -> Head:
        try:
            return self.snapshot.begin(self._store_file)
        except PageDamaged:
            self._link.notify(RequestType.DAMAGE, b"0")
            raise

    def _pass_barrier(self) -> None:
        self._on_barrier_passed(self._link.request(self._barrier))

    def _take_write_lock(self, mode: LockMode) -> int:
        """Wait for the write lock, and return the number of the current version."""
        new_id = os.urandom(ID_BYTES)
        state = self._link.request(RequestType.LOCK, new_id + mode.value)
        self._new_id = new_id
        self._on_barrier_passed(state)
        if state.details:
            self._group = Group(state.details, self._link, self._find_version_id)
            self._is_group_pending = bool(self._group.earlier.pages)
            self.is_speculating = mode is LockMode.WITHOUT_BARRIER
            self.has_passed_barrier = not self.is_speculating
        return state.version_number

    def _release_write_lock(self) -> None:
        # Forget the lock first, because a signal's handler may raise in `notify`. The next
        # transaction would then use this one's id, and take another commit for its own.
        if self._is_group_pending:  # a cursor that is still open has read nothing of the group
            self._base, self._newer_pages = self.snapshot.head or self._base, {}
            self._cached_id = None
        self._new_id = self._group = None
        self.is_speculating = self._is_group_pending = False
        try:
            self._link.notify(RequestType.UNLOCK)
        except BaseException:
            self._link.close()  # this too releases the lock
            raise

    def _find_version_id(self, state: NodeState, number: int) -> bytes | None:
        with suppress(sqlite3.Error), self.snapshot.lock, closing(Snapshot()) as snapshot:
            snapshot.begin(self._store_file.with_name(state.store_name))
            return find_version_id(snapshot.store, number)
        return None

    def _on_barrier_passed(self, state: NodeState) -> None:
        """Read the store that the node uses, from now on."""
        if self._cluster_id not in (None, state.cluster_id):
            # SQLite might mistake the new schema for the one that it has parsed.
            raise DatabaseReplaced("the database has been restored: open a new connection")
        self._cluster_id = state.cluster_id or None
        self._follow_store(state)
        self.has_passed_barrier = True
        self._has_call_passed_barrier = self.intent is not Intent.UNCHECKED

    def unlock(self, level: int) -> None:
        """Lower SQLite's lock to `level`, which ends a write transaction."""
        # A statement that first reads the schema keeps the write lock for its real work.
        # A speculative one keeps it until `end_call`.
        if self._new_id is not None and self._lock_level > SHARED and not self.is_speculating:
            self._release_write_lock()
        self._lock_level = level
        self._overlay.clear()
        if level == UNLOCKED:
            self.snapshot.end()

    # --- reading and writing -------------------------------------------------------------

    def read(self, size: int, offset: int) -> bytes:
        """Return bytes of the file; fewer at its end."""
        if not self._lock_level:
            return b""  # SQLite guesses the page size when it opens a file
        if offset == _CHANGE_COUNTER.start and offset + size == _CHANGE_COUNTER.stop:
            return self._read_change_counter()
        end = min(offset + size, self.size_bytes)
        first, start = divmod(offset, PAGE_BYTES)
        data = b"".join(map(self._page, range(first, page_count(end))))
        return data[start : start + max(end - offset, 0)]

    def _read_change_counter(self) -> bytes:
        """Return bytes that differ from the cached ones unless the version is the same.

        The counter in the file is not enough, because a commit that has failed has changed it too.
        """
        if self._cached_id != self._base.version_id:
            self._cached_id, self._cached_counter = self._base.version_id, b""
            return os.urandom(_CHANGE_COUNTER.stop - _CHANGE_COUNTER.start)
        self._cached_counter = self._cached_counter or self._page(0)[_CHANGE_COUNTER]
        return self._cached_counter

    def _page(self, number: int) -> bytes:
        if self._failure is not None:
            raise self._failure
        if self._new_id is not None:
            self._link.show_activity()
        if (page := self._overlay.get(number)) is not None:
            return page
        if number >= page_count(self._base.size_bytes):
            return EMPTY_PAGE
        if (page := self._newer_pages.get(number)) is None:
            return self._stored_page(number)
        if self._is_group_pending and self._must_wait_for(number, page):
            self.confirm()
        return page

    def _must_wait_for(self, number: int, page: bytes) -> bool:
        """Return whether an uncommitted page could reach the program, or outlast the statement."""
        if number:
            return not self.is_speculating
        stored = self._stored_page(0)
        if self.is_speculating:  # SQLite keeps the parsed schema, and knows it only by its cookie
            return page[_SCHEMA_COOKIE] != stored[_SCHEMA_COOKIE]
        return _without_counters(page) != _without_counters(stored)

    def _stored_page(self, number: int) -> bytes:
        try:
            while (page := self.snapshot.read(number)) is None:
                self._resume_snapshot()
        except PageDamaged:
            self._link.notify(RequestType.DAMAGE, b"%d" % number)
            raise
        return page

    def _resume_snapshot(self) -> None:
        """Begin the snapshot again after a commit has ended it."""
        if self._begin_snapshot().version_id != self._base.version_id:
            self.snapshot.end()
            raise Conflict("the database has changed while this transaction or blob was open")

    def write(self, data: bytes, offset: int) -> None:
        """Write bytes to the overlay."""
        if self._failure is not None:
            raise self._failure
        self.snapshot.end_native_reads()  # they would not see the overlay
        self._link.show_activity()
        end = offset + len(data)
        while data:
            number, start = divmod(offset, PAGE_BYTES)
            piece, data = data[: PAGE_BYTES - start], data[PAGE_BYTES - start :]
            offset += len(piece)
            if len(piece) < PAGE_BYTES:
                old = self._page(number)
                piece = old[:start] + piece + old[start + len(piece) :]
            self._overlay.put(number, piece)
        self.size_bytes = max(self.size_bytes, end)

    def truncate(self, size_bytes: int) -> None:
        """Set the size of the file."""
        self.snapshot.end_native_reads()
        self.size_bytes = size_bytes
        self._overlay.truncate(page_count(size_bytes))

    # --- committing ----------------------------------------------------------------------

    def commit(self) -> None:
        """Replicate the overlay, and return when it is durable on a majority and visible here.

        Raises:
            NotCommitted: The transaction has had no effect.
            OutcomeUnknown: It may have.
        """
        if self._failure is not None:
            raise self._failure
        if not self._overlay:
            return
        assert self._new_id is not None, "SQLite writes only with a RESERVED lock"
        header = self._page(0)
        if header[_FILE_FORMAT] != _ROLLBACK_JOURNAL_FORMAT:  # it would ask for WAL mode
            self.write(_ROLLBACK_JOURNAL_FORMAT, _FILE_FORMAT.start)
        frees_pages = self._frees_pages(header)
        if frees_pages or len(self._overlay) > GROUP_PAGES_MAX:  # it commits alone
            if self._is_group_pending:
                self.confirm()
            self._group = None
        self._cached_id = None
        self._failure = Conflict("the commit has failed while this cursor or blob was open")
        kept_pages = self._keep_or_end_snapshot()
        self._base = self._send_overlay(self._new_id, frees_pages=frees_pages)
        self._cached_id, self._cached_counter = self._base.version_id, header[_CHANGE_COUNTER]
        self._newer_pages, self.has_passed_barrier = kept_pages, True
        self.is_speculating = self._is_group_pending = False
        self._new_id = self._failure = self._group = None  # the node has released the write lock
        self._overlay.clear()

    def _keep_or_end_snapshot(self) -> dict[int, bytes]:
        """Return the pages that open readers need beside the snapshot, or else end it.

        The store may never have the new version, because later members of the group change it.
        """
        if len(self._overlay) <= PAGES_PER_PART and self.has_open_readers():
            return self._newer_pages | self._overlay_pages(self._overlay.numbers())
        self.snapshot.end()  # it would keep the transaction in the store's WAL
        return {}

    def _frees_pages(self, header: bytes) -> bool:
        """Return whether the transaction shrinks the file, or adds to its list of free pages."""
        if self.size_bytes != self._base.size_bytes:
            return self.size_bytes < self._base.size_bytes
        free_count = header[_FREE_PAGE_COUNT]  # big-endian, so it compares like a number
        if not any(free_count):
            return False
        old_header = self._newer_pages.get(0) or self.snapshot.read(0) or header
        return free_count > old_header[_FREE_PAGE_COUNT]

    def _send_overlay(self, new_id: bytes, *, frees_pages: bool) -> Head:
        """Commit the overlay, and return the version that it has created."""
        numbers = self._overlay.numbers()
        if self._group is not None:
            state, head = self._group.join(self._overlay_pages(numbers), self.size_bytes)
            self._follow_store(state)
            return head
        for part_number, start in enumerate(range(0, len(numbers), PAGES_PER_PART)):
            part_numbers = numbers[start : start + PAGES_PER_PART]
            part = CommitPart(
                base_number=self._base.number,
                base_id=self._base.version_id,
                new_id=new_id,
                part_number=part_number,
                is_last=part_numbers[-1] == numbers[-1],
                size_bytes=self.size_bytes,
                pages=self._overlay_pages(part_numbers),
            )
            if frees_pages:
                self._link.hint(RequestType.FREES, (len(numbers) - start) * PAGE_BYTES)
            self._follow_store(self._link.commit(part))
        return Head(self._base.number + 1, new_id, self.size_bytes)

    def _overlay_pages(self, numbers: list[int]) -> dict[int, bytes]:
        return {number: self._overlay.get(number) or EMPTY_PAGE for number in numbers}

    def _follow_store(self, state: NodeState) -> None:
        if state.store_name != self._store_file.name:
            self._store_file = self._directory / MACHINE_DIRECTORY / state.store_name

    # --- the end -------------------------------------------------------------------------

    def on_forked(self) -> None:
        """Give up, in the child, what belongs to the parent: the socket, store and transaction."""
        self._link.close()
        self.snapshot.close()
        self.has_passed_barrier = False
        if self._lock_level:
            self._failure = sqlite3.ProgrammingError(
                "this transaction belongs to the parent process: roll it back after the fork"
            )

    def close(self) -> None:
        """Release the write lock, the snapshot and the overlay."""
        self._link.close()
        self.snapshot.close()
        self._overlay.clear()


def _without_counters(header: bytes) -> bytes:
    """Return the first page without the fields that every commit changes, and no SQL reads."""
    return header[:24] + header[28:92] + header[100:]
