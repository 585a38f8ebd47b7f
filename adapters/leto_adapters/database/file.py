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
from leto_adapters.database.transaction import SHARED, UNLOCKED, Transaction, WriteLock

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
        transaction: The state of the current transaction, or of the last one.
        snapshot: The reader of the store.
        has_open_readers: Returns whether a cursor or a blob may read on after a commit.
    """

    has_open_readers: Callable[[], bool]

    def __init__(self, directory: Path, link: Link, *, is_stale: bool) -> None:
        self.intent = Intent.UNCHECKED
        self.has_passed_barrier = False
        self.snapshot = Snapshot(create_native_reader())
        self.has_open_readers = lambda: False
        self.transaction = Transaction(Overlay(directory))
        self._directory = directory
        self._link = link
        self._barrier = RequestType.STALE if is_stale else RequestType.BARRIER
        self._cluster_id: int | None = None
        self._store_file = directory
        self._has_call_passed_barrier = False
        self._retries_as_writer = False
        self._cached_id: bytes | None = None  # the version whose pages SQLite has in its cache
        self._cached_counter = b""
        self._has_old_store = False
        link.host.add_store_reader(self)

    @property
    def is_stale(self) -> bool:
        """True if reads pass no read barrier, and may miss recent commits."""
        return self._barrier is RequestType.STALE

    @property
    def is_locked(self) -> bool:
        """True while SQLite has a transaction or a statement open on this file."""
        return self.transaction.lock_level != UNLOCKED

    @property
    def is_writing(self) -> bool:
        """True while SQLite has a write transaction open on this file."""
        return self.transaction.lock_level > SHARED

    @property
    def is_speculating(self) -> bool:
        """True while the statement may have read what is uncommitted or outdated."""
        lock = self.transaction.write_lock
        return lock is not None and lock.is_speculative

    def end_call(self, *, has_failed: bool) -> None:
        """Release the write lock if the call has not written after all.

        Raises:
            NotCommitted: The call's result is void. It has none if the file `has_failed`.
        """
        try:
            if self.transaction.write_lock is None:
                return
            if self.transaction.lock_level > SHARED:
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
        transaction = self.transaction
        if transaction.failure is not None:
            raise transaction.failure
        lock = transaction.write_lock
        assert lock is not None, "only a writer reads what is not confirmed"
        transaction.failure = Conflict(
            "another transaction has committed first: run this one again"
        )
        try:
            if lock.group is not None and lock.is_group_pending:
                lock.group.wait_for_earlier()
                transaction.base = lock.group.head
            elif lock.is_speculative:
                state = self._link.request(RequestType.BARRIER)
                self._on_barrier_passed(state)
                if state.version_number != transaction.base.number:
                    raise transaction.failure
            transaction.failure, lock.is_speculative, lock.is_group_pending = None, False, False
        finally:
            if transaction.failure is not None:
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
        transaction = self.transaction
        if level == SHARED:
            self._begin()
        elif (
            transaction.write_lock is None
            and self._take_write_lock(LockMode.ALONE) != transaction.base.number
        ):
            self._release_write_lock()
            self._retries_as_writer = True
            raise SnapshotOutdated
        transaction.lock_level = level

    def _begin(self) -> None:
        """Begin a snapshot that has every commit from before the call."""
        transaction = self.transaction
        transaction.overlay.clear()  # in case a signal has interrupted `unlock`
        if transaction.failure is not None and transaction.write_lock is not None:  # or `end_call`
            self._release_write_lock()
        transaction.failure = None
        if transaction.write_lock is None and self.intent is Intent.SPECULATIVE_WRITE:
            self._take_write_lock(LockMode.WITHOUT_BARRIER)
        elif transaction.write_lock is None and (
            self.intent is Intent.WRITE or self._retries_as_writer
        ):
            self._retries_as_writer = False
            self._take_write_lock(LockMode.IN_GROUP)
        elif not (
            self._has_call_passed_barrier
            or (self.has_passed_barrier and self.intent is Intent.SHARED_BARRIER_READ)
        ):
            self._pass_barrier()
        try:
            stored = self._begin_snapshot()
        except sqlite3.OperationalError:  # the node has just replaced its store
            self._pass_barrier()
            stored = self._begin_snapshot()
        transaction.begin_on(stored)
        self.snapshot.begin_native_reads(skipped_pages=transaction.newer_pages)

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
        self.transaction.write_lock = lock = WriteLock(new_id)
        self._on_barrier_passed(state)
        if state.details:
            lock.group = Group(state.details, self._link, self._find_version_id)
            lock.is_group_pending = bool(lock.group.earlier.pages)
            lock.is_speculative = mode is LockMode.WITHOUT_BARRIER
            self.has_passed_barrier = not lock.is_speculative
        return state.version_number

    def _release_write_lock(self) -> None:
        transaction = self.transaction
        if transaction.write_lock is not None and transaction.write_lock.is_group_pending:
            # A cursor that is still open has read nothing of the group.
            transaction.base, transaction.newer_pages = self.snapshot.head or transaction.base, {}
            self._cached_id = None
        # Forget the lock first, because a signal's handler may raise in `notify`. The next
        # transaction would then use this one's id, and take another commit for its own.
        transaction.write_lock = None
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
        transaction = self.transaction
        # A statement that first reads the schema keeps the write lock for its real work.
        # A speculative one keeps it until `end_call`.
        if (
            transaction.write_lock is not None
            and transaction.lock_level > SHARED
            and not self.is_speculating
        ):
            self._release_write_lock()
        transaction.lock_level = level
        transaction.overlay.clear()
        if level == UNLOCKED:
            self.snapshot.end()
            if self._has_old_store:
                self._has_old_store = False
                self.snapshot.close()

    # --- reading and writing -------------------------------------------------------------

    def read(self, size: int, offset: int) -> bytes:
        """Return bytes of the file; fewer at its end."""
        if not self.transaction.lock_level:
            return b""  # SQLite guesses the page size when it opens a file
        if offset == _CHANGE_COUNTER.start and offset + size == _CHANGE_COUNTER.stop:
            return self._read_change_counter()
        end = min(offset + size, self.transaction.size_bytes)
        first, start = divmod(offset, PAGE_BYTES)
        data = b"".join(map(self._page, range(first, page_count(end))))
        return data[start : start + max(end - offset, 0)]

    def _read_change_counter(self) -> bytes:
        """Return bytes that differ from the cached ones unless the version is the same.

        The counter in the file is not enough, because a commit that has failed has changed it too.
        """
        if self._cached_id != self.transaction.base.version_id:
            self._cached_id, self._cached_counter = self.transaction.base.version_id, b""
            return os.urandom(_CHANGE_COUNTER.stop - _CHANGE_COUNTER.start)
        self._cached_counter = self._cached_counter or self._page(0)[_CHANGE_COUNTER]
        return self._cached_counter

    def _page(self, number: int) -> bytes:
        transaction = self.transaction
        if transaction.failure is not None:
            raise transaction.failure
        if (lock := transaction.write_lock) is not None:
            self._link.show_activity()
        if (page := transaction.overlay.get(number)) is not None:
            return page
        if number >= page_count(transaction.base.size_bytes):
            return EMPTY_PAGE
        if (page := transaction.newer_pages.get(number)) is None:
            return self._stored_page(number)
        if lock is not None and lock.is_group_pending and self._must_wait_for(number, page):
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
        if self._begin_snapshot().version_id != self.transaction.base.version_id:
            self.snapshot.end()
            raise Conflict("the database has changed while this transaction or blob was open")

    def write(self, data: bytes, offset: int) -> None:
        """Write bytes to the overlay."""
        transaction = self.transaction
        if transaction.failure is not None:
            raise transaction.failure
        self.snapshot.divert_native_reads()  # they would not see the overlay
        self._link.show_activity()
        end = offset + len(data)
        while data:
            number, start = divmod(offset, PAGE_BYTES)
            piece, data = data[: PAGE_BYTES - start], data[PAGE_BYTES - start :]
            offset += len(piece)
            if len(piece) < PAGE_BYTES:
                old = self._page(number)
                piece = old[:start] + piece + old[start + len(piece) :]
            transaction.overlay.put(number, piece)
        transaction.size_bytes = max(transaction.size_bytes, end)

    def truncate(self, size_bytes: int) -> None:
        """Set the size of the file."""
        self.snapshot.divert_native_reads()
        self.transaction.size_bytes = size_bytes
        self.transaction.overlay.truncate(page_count(size_bytes))

    # --- committing ----------------------------------------------------------------------

    def commit(self) -> None:
        """Replicate the overlay, and return when it is durable on a majority and visible here.

        Raises:
            NotCommitted: The transaction has had no effect.
            OutcomeUnknown: It may have.
        """
        transaction = self.transaction
        if transaction.failure is not None:
            raise transaction.failure
        if not transaction.overlay:
            return
        lock = transaction.write_lock
        assert lock is not None, "SQLite writes only with a RESERVED lock"
        header = self._page(0)
        if header[_FILE_FORMAT] != _ROLLBACK_JOURNAL_FORMAT:  # it would ask for WAL mode
            self.write(_ROLLBACK_JOURNAL_FORMAT, _FILE_FORMAT.start)
        frees_pages = self._frees_pages(header)
        if frees_pages or len(transaction.overlay) > GROUP_PAGES_MAX:  # it commits alone
            if lock.is_group_pending:
                self.confirm()
            lock.group = None
        self._cached_id = None
        transaction.failure = Conflict("the commit has failed while this cursor or blob was open")
        kept_pages = self._keep_or_end_snapshot()
        created = self._send_overlay(lock, frees_pages=frees_pages)
        self._cached_id, self._cached_counter = created.version_id, header[_CHANGE_COUNTER]
        self.has_passed_barrier = True
        transaction.on_committed(created, kept_pages)

    def _keep_or_end_snapshot(self) -> dict[int, bytes]:
        """Return the pages that open readers need beside the snapshot, or else end it.

        The store may never have the new version, because later members of the group change it.
        """
        transaction = self.transaction
        if len(transaction.overlay) <= PAGES_PER_PART and self.has_open_readers():
            return transaction.newer_pages | self._overlay_pages(transaction.overlay.numbers())
        self.snapshot.end()  # it would keep the transaction in the store's WAL
        return {}

    def _frees_pages(self, header: bytes) -> bool:
        """Return whether the transaction shrinks the file, or adds to its list of free pages."""
        transaction = self.transaction
        if transaction.size_bytes != transaction.base.size_bytes:
            return transaction.size_bytes < transaction.base.size_bytes
        free_count = header[_FREE_PAGE_COUNT]  # big-endian, so it compares like a number
        if not any(free_count):
            return False
        old_header = transaction.newer_pages.get(0) or self.snapshot.read(0) or header
        return free_count > old_header[_FREE_PAGE_COUNT]

    def _send_overlay(self, lock: WriteLock, *, frees_pages: bool) -> Head:
        """Commit the overlay, and return the version that it has created."""
        transaction = self.transaction
        numbers = transaction.overlay.numbers()
        if lock.group is not None:
            state, head = lock.group.join(self._overlay_pages(numbers), transaction.size_bytes)
            self._follow_store(state)
            return head
        for part_number, start in enumerate(range(0, len(numbers), PAGES_PER_PART)):
            part_numbers = numbers[start : start + PAGES_PER_PART]
            part = CommitPart(
                base_number=transaction.base.number,
                base_id=transaction.base.version_id,
                new_id=lock.new_id,
                part_number=part_number,
                is_last=part_numbers[-1] == numbers[-1],
                size_bytes=transaction.size_bytes,
                pages=self._overlay_pages(part_numbers),
            )
            if frees_pages:
                self._link.hint(RequestType.FREES, (len(numbers) - start) * PAGE_BYTES)
            self._follow_store(self._link.commit(part))
        return Head(transaction.base.number + 1, lock.new_id, transaction.size_bytes)

    def _overlay_pages(self, numbers: list[int]) -> dict[int, bytes]:
        return {number: self.transaction.overlay.get(number) or EMPTY_PAGE for number in numbers}

    def _follow_store(self, state: NodeState) -> None:
        if state.store_name != self._store_file.name:
            self._store_file = self._directory / MACHINE_DIRECTORY / state.store_name
            self._link.host.on_store_seen(state.store_name)

    def close_other_store(self, current_name: str) -> None:
        """Close a store that the node has deleted, now or after the transaction; in any thread."""
        snapshot = self.snapshot
        if snapshot.store_name in {None, current_name}:
            return
        self._has_old_store = True
        if snapshot.lock.acquire(blocking=False):
            try:
                if snapshot.head is None and not self.is_locked:
                    snapshot.close()
            finally:
                snapshot.lock.release()

    # --- the end -------------------------------------------------------------------------

    def on_forked(self) -> None:
        """Give up, in the child, what belongs to the parent: the socket, store and transaction."""
        self._link.close()
        self.snapshot.close()
        self.has_passed_barrier = False
        if self.transaction.lock_level:
            self.transaction.failure = sqlite3.ProgrammingError(
                "this transaction belongs to the parent process: roll it back after the fork"
            )

    def close(self) -> None:
        """Release the write lock, the snapshot and the overlay."""
        self._link.close()
        self.snapshot.close()
        self.transaction.overlay.clear()


def _without_counters(header: bytes) -> bytes:
    """Return the first page without the fields that every commit changes, and no SQL reads."""
    return header[:24] + header[28:92] + header[100:]
