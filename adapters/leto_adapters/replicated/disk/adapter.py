"""The adapter between the log and a program's `DiskMachine`, a state machine with its own files.

With each commit, that machine also stores Leto's *notes*: rows with the applied index, the client
sessions and the results of recent calls.

The adapter deduplicates calls with those notes (`leto.server.program.notes`). It implements
`leto.server.log.machine_files.MachineFiles` with one background thread, which runs the machine's
slow methods in the order of their requests.

Invariants:
    1. The machine is frozen only between transactions, so the notes in a copy match its data.
    2. A call's result is delivered only after its commit, so the caller can read its own write.
"""

import asyncio
import itertools
import os
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future
from functools import partial
from pathlib import Path
from typing import Final, NoReturn
from zlib import crc32

from leto.control_commands import DATABASE, LEVEL, parse_level
from leto.levels import KEY_DIGESTS_LEVEL, LINEAGE_LEVEL
from leto.machine import SnapshotUnreadable
from leto.raft.entries import SnapshotMark
from leto.raft.errors import LetoError
from leto.raft.types import EntryId
from leto.resp import Reply, Request
from leto.server.log.machine_files import CopyFailed, MachineFiles
from leto.server.program.consistency_check import ResultChecksum
from leto.server.program.notes import (
    FIRST_DISK_LEVEL,
    Notes,
    NotesHeader,
    checksum_row,
    stored_checksum,
)
from leto.server.program.session_machine import CALL, CALL_HEADER, OPEN, CallCodec, SessionMachine
from leto.server.settings import DataOrigin, InitialData
from leto.server.wording import KEYWORD_WORDING, Wording
from leto.sessions import registered, reply_of
from leto.wire import ClusterId
from leto_adapters.replicated.disk.background_thread import BackgroundThread
from leto_adapters.replicated.disk.directory import RESTORED_FILE, MachineDirectory
from leto_adapters.replicated.disk.hooks import MachineHooks
from leto_adapters.replicated.disk.machine import DiskMachine
from leto_adapters.runtime.directory import DirectoryUnusable
from leto_adapters.runtime.disk import close_deleted_file, sync_descriptor

_READ_BYTES: Final = 1 << 20


class DataDamaged(LetoError):
    """An error that stops a server, so that the next one fetches a new copy of the machine."""


class DiskAdapter(SessionMachine, MachineFiles):
    """The state machine that wraps a program's `DiskMachine`.

    Args:
        machine: The program's state machine, which has not been opened yet.
        commands: The encoding of its calls.
        data_path: The node's data directory.
        comparable_part: Returns the part of a result that must be equal on all nodes.
        wording: How errors spell the node's options.

    Attributes:
        run_in_next_turn: Runs a function in the next turn. Set it before the node starts.
    """

    summary = "a state machine on disk"
    # These concern only classes, but a host that lacks the next level reports the first of them.
    skipped_levels = range(LINEAGE_LEVEL + 1, KEY_DIGESTS_LEVEL)
    supports_levels = True
    raises_level_automatically = True
    run_in_next_turn: Callable[[Callable[[], None]], None]

    def __init__(
        self,
        machine: DiskMachine,
        commands: CallCodec,
        data_path: Path,
        comparable_part: Callable[[bytes], bytes] = bytes,
        wording: Wording = KEYWORD_WORDING,
    ) -> None:
        super().__init__(command_level=FIRST_DISK_LEVEL)
        self.commands = commands
        self._wording = wording
        self._machine = machine
        self.hooks = machine if isinstance(machine, MachineHooks) else MachineHooks()
        self.newest_level = self.hooks.newest_level
        self._data_path = data_path.absolute()
        self._comparable_part = comparable_part
        self._directory = MachineDirectory(self._data_path)
        self._reset_bookkeeping()
        self._restart_count = 0  # how often the server has been restarted for a repair
        self._thread = BackgroundThread("leto-machine")
        self._is_open = False
        # The callbacks that wait for the open transaction to end; None if there is none.
        self._after_commit: list[Callable[[], None]] | None = None
        self._backup_numbers = itertools.count(1)

    def _reset_bookkeeping(self) -> None:
        """Forget the sessions, idempotency keys, command level, log time and result checksum."""
        self._notes = Notes()
        self._sessions, self._idempotency_keys = self._notes.sessions, self._notes.idempotency_keys
        self.command_level, self.stamp_ms, self.epoch = FIRST_DISK_LEVEL, 0, 0
        self.change_log.origin_ms = 0
        self.result_checksum.reset()
        self.result_checksum.mark_complete()  # no command was applied, so no result is missing

    @property
    def applied(self) -> EntryId:
        """The last entry whose changes have been committed."""
        return self._notes.header.applied

    @property
    def cluster_id(self) -> ClusterId:
        """The cluster whose entries the machine has applied."""
        return self._notes.header.cluster_id

    @property
    def damage(self) -> str | None:
        """The reason that `mark_damaged` has stored, if any."""
        return self._directory.damage

    @property
    def is_imported(self) -> bool:
        """True if the data began as a copy of an existing file, here or on another node."""
        return self._notes.header.is_imported

    @property
    def initial_data(self) -> InitialData | None:
        """What a new node would start a cluster with; None if it is not new, or that is unknown."""
        if self.applied.index or self.damage:
            return None
        unrecorded = None if self.is_imported else InitialData(DataOrigin.EMPTY)
        return self._directory.initial_data or unrecorded

    # --- opening and closing -------------------------------------------------------------

    async def open(self, initial: Path | None, *, has_log: bool = False) -> None:
        """Open the machine. A new one imports what `leto restore` has left, or else `initial`.

        A node that `has_log` is not new, unless it is still waiting for a file that was missing.

        Raises:
            DirectoryUnusable: The machine's files were not written by this release of Leto.
            FileNotFoundError: The machine is new, and `initial` does not exist.
        """
        directory, restored_file = self._directory, self._data_path / RESTORED_FILE
        rows: Mapping[bytes, bytes] = {}
        if directory.needs_setup:
            initial = None if has_log else initial
            await self._set_up(restored_file if restored_file.exists() else initial)
        else:
            try:
                rows = self._machine.open(directory.path)
            except DataDamaged as error:
                self.mark_damaged(str(error))  # the server then repairs the node, or stops
                return
            self._is_open = True
            try:
                self._notes.load(rows)
            except SnapshotUnreadable as error:
                raise DirectoryUnusable(
                    f"cannot use the state machine in {directory.path}: {error}. To start a cluster"
                    f" with existing data, pass its file as {self._wording.option('initial')}",
                    may_pass=False,
                ) from error
            if (data := self.initial_data) is not None and data.origin is DataOrigin.MISSING:
                self._is_open, rows = False, {}
                self._machine.close()
                await self._set_up(initial)
        restored_file.unlink(missing_ok=True)
        self._continue_from_notes()
        if self.applied.index > 1:
            self.result_checksum.reset()  # the results of the earlier entries are unknown
        self._load_checksum(rows)

    def _load_checksum(self, rows: Mapping[bytes, bytes]) -> None:
        """Continue the comparison of results, unless an older release has written these notes."""
        if (checksum := stored_checksum(self._notes.header, rows)) is not None:
            self.result_checksum.load(checksum)

    def _continue_from_notes(self) -> None:
        """Take the log's time, level and position from the notes that have just been loaded."""
        self.stamp_ms = self._sessions.stamp_ms
        self.command_level = self._notes.header.command_level
        self.epoch = self._notes.header.epoch
        self.change_log.origin_ms = self._notes.header.origin_ms
        self.change_log.restart_after_entry(self.applied.index, self.epoch)

    async def _set_up(self, source: Path | None) -> None:
        """Create the machine's files from `source`, or empty, and commit the first notes.

        If `source` is a copy from another cluster, its log time and level are kept, and it begins a
        new epoch.
        """
        is_missing = source is not None and not source.is_file()  # noqa: ASYNC240 - only once
        if is_missing and not self.hooks.joins_without_initial:
            raise FileNotFoundError(
                f"{self._wording.setting('initial', repr(str(source)))}: there is no such file"
            )
        self._open_empty()
        if is_missing:
            self._directory.record_initial_data(InitialData(DataOrigin.MISSING, "", str(source)))
            source = None
        if source is not None and (
            rows := await asyncio.wrap_future(self._thread.submit(self._machine.install, source))
        ):
            self._notes.load(rows)
            self.epoch = self._sessions.begin_epoch(time.time_ns() // 1_000_000)
        level = self._notes.header.command_level
        header = NotesHeader(is_imported=source is not None, command_level=level, epoch=self.epoch)
        self._machine.commit(self._notes.take_changes(header))
        await asyncio.wrap_future(self._thread.submit(self._machine.sync))
        if source is not None:
            await asyncio.wrap_future(self._thread.submit(self._record_import, source))
        self._directory.finish_setup()

    def _record_import(self, source: Path) -> None:
        digest = self.hooks.digest_import(source)
        if source == self._data_path / RESTORED_FILE:
            initial_data = InitialData(DataOrigin.RESTORED, digest, "the restored backup")
        else:
            initial_data = InitialData(DataOrigin.IMPORTED, digest, str(source))
        self._directory.record_initial_data(initial_data)

    def _open_empty(self) -> None:
        """Begin the setup of the machine's directory, and open the machine in it."""
        self._directory.begin_setup()
        self._machine.open(self._directory.path)
        self._is_open = True

    def when_idle(self) -> asyncio.Future[None]:
        """Return a future for the end of the work that the machine's thread has been given."""
        return asyncio.wrap_future(self._thread.submit(_do_nothing))

    def close(self) -> None:
        """Stop the machine's thread, which blocks until it is idle, and close the machine."""
        self._thread.shutdown()
        if self._is_open:
            self._machine.close()

    # --- repair --------------------------------------------------------------------------

    def mark_damaged(self, reason: str) -> None:
        """Record that the machine's data is wrong, so that the next start repairs the node."""
        self._directory.mark_damaged(reason)

    def report_damage(self, reason: str) -> None:
        """Record that the machine's data is wrong, and restart the server for a repair."""

        def stop_server() -> NoReturn:
            raise DataDamaged(reason)

        self.mark_damaged(reason)
        self.run_in_next_turn(stop_server)

    def save_initial_state(self) -> None:
        """Do nothing: a repair needs no copy of the initial state, since `set_aside` empties it."""

    def restore_initial_state(self) -> None:
        """Prepare for a repair: drop the callbacks of the server that has stopped.

        The next server calls `set_aside`, which returns the machine itself to its empty state.
        """
        self._restart_count += 1
        self._after_commit = None
        self.result_checksum = ResultChecksum()

    def set_aside(self, on_emptied: Callable[[], None]) -> None:
        """Move the machine's damaged files aside for a repair, and open it again empty.

        This waits for the background thread's queued work, and calls `on_emptied` at the end.
        """

        def reopen(_result: object) -> None:
            """Close the machine, rename its directory, and set it up again without data."""
            was_open, self._is_open = self._is_open, False
            if was_open:
                self._machine.close()
            self._directory.set_aside()
            self._reset_bookkeeping()
            self._open_empty()
            self._machine.commit(self._notes.take_changes(NotesHeader()))
            self.sync(finish_setup)

        def finish_setup() -> None:
            """Mark the new, synced directory as complete, and report that."""
            self._directory.finish_setup()
            on_emptied()

        self._run_in_thread(_do_nothing, reopen)

    def delete_set_aside(self) -> None:
        """Delete the files that `set_aside` has kept, in the background."""
        self._thread.submit(self._directory.delete_set_aside)

    # --- applying the log ----------------------------------------------------------------

    def prepare_to_apply(self, on_ready: Callable[[], None]) -> bool:
        """Return whether the machine can write now; see `MachineFiles`."""
        work = self.hooks.prepare_to_write()
        if work is not None:
            self._call_when_done(work, lambda _: on_ready())
        return work is None

    def _apply(self, request: Request) -> Reply:
        """Execute a request in the open transaction, and record which session it has changed.

        A `CALL` request has the session id in its header. An `OPEN` request registers a session,
        and its reply has the new id.
        """
        if self._after_commit is None:
            self._after_commit = []
        is_level = request[0] == DATABASE and request[2] == LEVEL
        if is_level and (level := parse_level(request[3])) <= self.newest_level:
            self._raise_level(level)
            return b""
        reply = super()._apply(request)
        if request[0] == CALL:
            self._notes.on_session_used(CALL_HEADER.unpack(request[1])[0])
        elif request[0] == OPEN and isinstance(reply, bytes):
            self._notes.on_session_used(registered(reply_of(reply)))
        return reply

    def _execute_call(self, body: bytes) -> bytes:
        """Apply a command to the program's machine, and add its result to the checksum."""
        result: object = self._machine.apply(body, self.stamp_ms)
        if not isinstance(result, bytes):
            raise TypeError(f"apply returned {type(result).__name__}, not bytes")
        self.result_checksum.add(self._comparable_part(result))
        return result

    def commit(self, applied: EntryId, cluster_id: ClusterId) -> None:
        """Commit the machine's transaction with the changed notes, and run what waited for it."""
        header = NotesHeader(
            is_imported=self._notes.header.is_imported,
            applied=applied,
            cluster_id=cluster_id,
            command_level=self.command_level,
            epoch=self.epoch,
            origin_ms=self.change_log.origin_ms,
        )
        notes = self._notes.take_changes(header)
        notes.update(checksum_row(header, self.result_checksum.encode()))
        self._machine.commit(notes)
        callbacks, self._after_commit = self._after_commit, None
        for callback in callbacks or ():
            callback()

    def call_when_committed(self, callback: Callable[[], None]) -> None:
        """Call `callback` as soon as all requests that have been applied are committed."""
        if self._after_commit is None:
            callback()
        else:
            self._after_commit.append(callback)

    # --- checkpoints and copies ----------------------------------------------------------

    def sync(self, on_synced: Callable[[], None]) -> None:
        """Make all commits durable in the background."""
        self._run_in_thread(self._machine.sync, lambda _: on_synced())

    def measure_size(self) -> int:
        """Return the bytes that the machine's files occupy."""
        return self._directory.measure_size()

    def write_copy(
        self, file: str, on_written: Callable[[int, int], None], on_failed: Callable[[str], None]
    ) -> None:
        """Freeze the machine, and write it to `file` in the background; see `MachineFiles`."""
        assert self._after_commit is None, "a snapshot is taken between transactions"
        write_frozen, path = self._machine.freeze(), self._data_path / file

        def write_durably() -> Callable[[], None]:
            """Write and sync the copy; return a function that reports success or failure."""
            try:
                write_frozen(path)
                with path.open("rb") as copy:
                    sync_descriptor(copy.fileno())
                return partial(on_written, *_size_and_checksum(path))
            except Exception as error:  # noqa: BLE001 - the machine's own files are intact
                path.unlink(missing_ok=True)
                return partial(on_failed, f"{type(error).__name__}: {error}")

        self._run_in_thread(write_durably, lambda report_outcome: report_outcome())

    def install(
        self,
        file: str,
        snapshot: SnapshotMark,
        on_installed: Callable[[], None],
        on_damaged: Callable[[], None],
    ) -> None:
        """Replace the machine's state by a snapshot in the background; see `MachineFiles`."""
        path = self._data_path / file

        def verify_and_install() -> dict[bytes, bytes] | None:
            """Install the file and return its notes, or None if its size or checksum is wrong."""
            if _size_and_checksum(path) != (snapshot.size_bytes, snapshot.checksum):
                return None
            rows = self.hooks.adopt_snapshot(path)
            return dict(self._machine.install(path) if rows is None else rows)

        def adopt_notes(rows: dict[bytes, bytes] | None) -> None:
            """Continue from the installed snapshot's notes, or report a damaged file (None)."""
            if rows is None:
                on_damaged()
                return
            self._notes.load(rows)
            if self.applied != snapshot.last_included:
                raise SnapshotUnreadable(
                    f"{file} holds the state as of entry {self.applied}, but the snapshot was"
                    " taken at a different entry: the machine's `freeze` must capture the state"
                    " at the moment when it is called"
                )
            self._continue_from_notes()
            self.result_checksum.reset()
            self._load_checksum(rows)
            on_installed()

        self._run_in_thread(verify_and_install, adopt_notes)

    def _run_in_thread[ResultT](
        self, work: Callable[[], ResultT], on_done: Callable[[ResultT], None]
    ) -> None:
        """Run `work` in the machine's thread, and pass its result to `on_done` in the event loop.

        `on_done` runs in the node's next turn (round of event processing). An exception from `work`
        is raised there instead, which stops the node.
        """
        self._call_when_done(self._thread.submit(work), lambda finished: on_done(finished.result()))

    def _call_when_done[ResultT](
        self, work: Future[ResultT], on_done: Callable[[Future[ResultT]], None]
    ) -> None:
        """Pass a future to `on_done` in the node's next turn after it has finished."""
        loop, restart_count = asyncio.get_running_loop(), self._restart_count

        def report(finished: Future[ResultT]) -> None:
            """Deliver the result, unless the server that requested the work has been replaced."""
            if restart_count == self._restart_count:
                on_done(finished)

        work.add_done_callback(
            lambda finished: loop.call_soon_threadsafe(
                self.run_in_next_turn, partial(report, finished)
            )
        )

    # --- backups -------------------------------------------------------------------------

    def snapshot(self, _chunk_bytes: int) -> Iterator[bytes]:
        """Start a copy for a backup, and return its chunks, which are empty until it is written.

        The iterator raises `CopyFailed` if the copy cannot be written.
        """
        # At its next start, the node deletes a file with such a name.
        path = self._data_path / f"snapshot-backup-{next(self._backup_numbers)}.partial"
        opened_copy: Future[int] = Future()  # its descriptor

        def write_and_open(write_frozen: Callable[[Path], None]) -> None:
            """Write the copy, open and unlink it, and put its descriptor into `opened_copy`."""
            try:
                write_frozen(path)
                descriptor = os.open(path, os.O_RDONLY)
                path.unlink()
                opened_copy.set_result(descriptor)
            except Exception as error:  # noqa: BLE001 - it is reported to the client
                opened_copy.set_exception(CopyFailed(f"{type(error).__name__}: {error}"))
                path.unlink(missing_ok=True)

        def start_copy() -> None:
            """Freeze the machine's state now, and write it in the background thread."""
            self._thread.submit(write_and_open, self._machine.freeze())

        self.call_when_committed(start_copy)
        chunks = _read_when_written(opened_copy)
        next(chunks)  # from now on, the file is closed even if the backup is abandoned
        return chunks

    def begin_restore(self) -> NoReturn:
        """Fail, because a snapshot is installed as a file."""
        raise AssertionError("a state machine on disk is restored from a file, not from chunks")

    finish_restore = begin_restore

    def restore_chunk(self, _chunk: bytes) -> NoReturn:
        """Fail, because a snapshot is installed as a file."""
        self.begin_restore()


def _do_nothing() -> None:
    """Serve as a last task for a thread, whose end shows that all earlier tasks have ended."""


def _size_and_checksum(path: Path) -> tuple[int, int]:
    """Return the size and the CRC-32 of a file."""
    checksum = 0
    with path.open("rb") as file:
        while chunk := file.read(_READ_BYTES):
            checksum = crc32(chunk, checksum)
        return file.tell(), checksum


def _read_when_written(opened_copy: Future[int]) -> Iterator[bytes]:
    """Yield at least one empty chunk, more until the copy is open, and then its content."""
    try:
        yield b""
        while not opened_copy.done():
            yield b""
        while chunk := os.read(opened_copy.result(), _READ_BYTES):
            yield chunk
    finally:
        opened_copy.add_done_callback(_close_if_opened)


def _close_if_opened(opened_copy: Future[int]) -> None:
    """Close the descriptor of a backup's temporary copy, unless writing the copy failed."""
    if opened_copy.exception() is None:
        close_deleted_file(opened_copy.result())
