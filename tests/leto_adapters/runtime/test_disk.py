"""The disk thread: contract 4 of a world."""

import errno
import os
import time
from contextlib import closing, nullcontext
from queue import SimpleQueue
from threading import Semaphore, get_ident

import pytest

from leto.server.world import DiskJob, DiskJobDone, DiskJobFailed, DiskSpaceMeasured, FilesDeleted
from leto.wal import Delete, ReadAt, Rename, SyncDirectory, SyncFile, Truncate, WriteAt
from leto_adapters.runtime.directory import sync_directory
from leto_adapters.runtime.disk import (
    LARGE_FILE_BYTES,
    SPACE_CHECK_INTERVAL_BUSY_S,
    SPACE_CHECK_INTERVAL_BYTES,
    Disk,
    Files,
    FreeSpaceMonitor,
)


@pytest.fixture
def directory(tmp_path):
    descriptor = os.open(tmp_path, os.O_RDONLY)
    yield descriptor
    os.close(descriptor)


def perform(directory, *steps):
    with closing(Files(directory)) as files:
        return [files.perform(step) for step in steps]


def outcomes(directory, *jobs):
    disk = Disk(directory, wake=lambda: None)
    for number, steps in enumerate(jobs, start=1):
        disk.submit(DiskJob(number, tuple(steps)))
    disk.close()
    told = list(iter(disk.pop_outcome, None))
    assert isinstance(told[0], DiskSpaceMeasured)
    return [answer for answer in told if not isinstance(answer, DiskSpaceMeasured)]


def test_writes_land_at_their_offsets(tmp_path, directory):
    perform(directory, WriteAt("log", 0, b"abcdef"), WriteAt("log", 2, b"XY"), SyncFile("log"))

    assert b"abXYef" == (tmp_path / "log").read_bytes()


def test_write_that_the_kernel_takes_in_part_is_continued(tmp_path, directory, monkeypatch):
    whole = os.pwrite

    def pwrite(descriptor, data, offset):
        return whole(descriptor, data[:2], offset)

    monkeypatch.setattr(os, "pwrite", pwrite)

    perform(directory, WriteAt("log", 1, b"abcde"))

    assert b"\0abcde" == (tmp_path / "log").read_bytes()


def test_read_is_short_only_at_the_end(directory, monkeypatch):
    whole = os.pread

    def pread(descriptor, size, offset):
        return whole(descriptor, min(size, 2), offset)

    monkeypatch.setattr(os, "pread", pread)

    read = perform(
        directory, WriteAt("log", 0, b"abcdefg"), ReadAt("log", 1, 5), ReadAt("log", 5, 9)
    )

    assert [None, b"bcdef", b"fg"] == read


def test_renamed_file_replaces_the_other_and_is_written_by_its_new_name(tmp_path, directory):
    perform(
        directory,
        WriteAt("new", 0, b"new"),
        WriteAt("old", 0, b"old and long"),
        Rename("new", "old"),
        SyncDirectory(),
        WriteAt("old", 3, b"!"),
    )

    assert ["old"] == [path.name for path in tmp_path.iterdir()]
    assert b"new!" == (tmp_path / "old").read_bytes()


def test_file_is_truncated(tmp_path, directory):
    (tmp_path / "log").write_bytes(b"abcdef")

    perform(directory, Truncate("log", 2))

    assert b"ab" == (tmp_path / "log").read_bytes()


def test_deleted_file_is_gone_and_can_be_made_anew(tmp_path, directory):
    perform(directory, WriteAt("log", 0, b"abc"), Delete("log"), WriteAt("log", 0, b"d"))

    assert b"d" == (tmp_path / "log").read_bytes()


@pytest.mark.parametrize("step", [ReadAt("log", 0, 1), SyncFile("log"), Truncate("log", 0)])
def test_only_a_write_makes_a_file(directory, step):
    with pytest.raises(FileNotFoundError):
        perform(directory, step)


def test_name_outside_of_the_directory_is_our_own_mistake(directory):
    with pytest.raises(AssertionError, match="expected a file name"):
        perform(directory, WriteAt("../log", 0, b""))


@pytest.mark.extended
def test_jobs_are_answered_in_order_with_what_they_read(directory):
    answered = outcomes(
        directory,
        [WriteAt("log", 0, b"abc"), SyncFile("log")],
        [ReadAt("log", 0, 1), ReadAt("log", 1, 9)],
    )

    assert [DiskJobDone(1), DiskJobDone(2, (b"a", b"bc"))] == answered


@pytest.mark.extended
def test_after_a_failure_no_later_job_is_performed(tmp_path, directory):
    answered = outcomes(
        directory,
        [WriteAt("log", 0, b"abc")],
        [SyncFile("missing"), WriteAt("log", 0, b"not this")],
        [WriteAt("log", 0, b"nor this")],
    )

    reason = "SyncFile missing: No such file or directory"
    assert [DiskJobDone(1), DiskJobFailed(2, reason)] == answered
    assert b"abc" == (tmp_path / "log").read_bytes()


@pytest.mark.extended
@pytest.mark.parametrize(
    "call, step, failure",
    [
        ("fsync", SyncDirectory(), "SyncDirectory: Input/output error"),
        ("fdatasync", SyncFile("log"), "SyncFile log: Input/output error"),
    ],
)
def test_a_failed_sync_is_told(directory, monkeypatch, call, step, failure):
    def broken(_descriptor):
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr("leto_adapters.runtime.disk.FULL_SYNC", None)
    monkeypatch.setattr(os, call, broken, raising=False)

    answered = outcomes(directory, [WriteAt("log", 0, b"abc")], [step])

    assert [DiskJobDone(1), DiskJobFailed(2, failure)] == answered


@pytest.mark.extended
@pytest.mark.skipif(not hasattr(os, "RWF_DSYNC"), reason="this Python was built without that call")
@pytest.mark.parametrize("takes", [3, 2, None])
def test_a_write_and_its_sync_are_one_call_if_the_system_can(
    tmp_path, directory, monkeypatch, takes
):
    calls, whole = [], os.pwritev

    def pwritev(descriptor, data, offset, flags):
        calls.append("both")
        if takes is None:
            raise OSError(errno.EOPNOTSUPP, "")
        return whole(descriptor, [data[0][:takes]], offset, flags)

    monkeypatch.setattr("leto_adapters.runtime.disk.WRITE_DURABLY", os.RWF_DSYNC)
    monkeypatch.setattr(os, "pwritev", pwritev)
    monkeypatch.setattr(os, "fdatasync", lambda _: calls.append("sync"))

    outcomes(directory, *([WriteAt("f", at, b"abc"), SyncFile("f")] for at in (0, 3)))

    assert ["sync", "both", *([] if takes == 3 else ["sync"])] == calls
    assert b"abcabc" == (tmp_path / "f").read_bytes()


def test_where_there_is_no_fdatasync_the_drives_memory_is_written_too(directory, monkeypatch):
    calls = []
    monkeypatch.setattr("leto_adapters.runtime.disk.FULL_SYNC", 51)
    monkeypatch.setattr("fcntl.fcntl", lambda _, command: calls.append(command))
    monkeypatch.delattr(os, "fdatasync", raising=False)

    perform(directory, WriteAt("log", 0, b"a"), SyncFile("log"), SyncDirectory())

    assert [51, 51] == calls


@pytest.mark.parametrize("error, fsync_count", [(errno.ENOTSUP, 1), (errno.EIO, 0)])
def test_only_an_unsupported_full_sync_falls_back_to_fsync(
    error, fsync_count, tmp_path, monkeypatch
):
    def refuse(_descriptor, _command):
        raise OSError(error, os.strerror(error))

    synced = []
    monkeypatch.setattr("leto_adapters.runtime.disk.FULL_SYNC", 51)
    monkeypatch.setattr("fcntl.fcntl", refuse)
    monkeypatch.setattr(os, "fsync", synced.append)

    with nullcontext() if fsync_count else pytest.raises(OSError, match="Input/output error"):
        sync_directory(tmp_path)

    assert fsync_count == len(synced)


def test_each_sync_is_timed_once(directory):
    files = Files(directory)
    for offset in range(3):  # the later writes sync in the same system call, where that exists
        files.perform(WriteAt("log", offset, b"a"), SyncFile("log"))
        files.perform(SyncFile("log"))
    files.close()

    assert 3 == files.sync_latency.count


class SmallDisk:
    """A disk that takes three bytes, until it has room."""

    def __init__(self, monkeypatch, error=errno.ENOSPC):
        self.room = 3
        self.tries = 0
        self._error = error
        self._pwrite = os.pwrite
        monkeypatch.setattr(os, "pwrite", self._write)
        monkeypatch.setattr("leto_adapters.runtime.disk.RETRY_S", 0.01)

    def _write(self, descriptor, data, offset):
        if offset >= self.room:
            self.tries += 1
            raise OSError(self._error, os.strerror(self._error))
        return self._pwrite(descriptor, data[: self.room - offset], offset)


@pytest.mark.extended
@pytest.mark.parametrize("error", [errno.ENOSPC, errno.EDQUOT])
def test_a_write_that_finds_no_room_waits_for_it(tmp_path, directory, monkeypatch, error):
    small = SmallDisk(monkeypatch, error)
    told = []
    disk = Disk(directory, wake=lambda: None)

    disk.submit(DiskJob(1, (WriteAt("log", 0, b"abcdef"), SyncFile("log"))))
    disk.submit(DiskJob(2, (ReadAt("log", 0, 9),)))
    while small.tries < 3:
        time.sleep(0.01)
    assert not any(isinstance(event, DiskJobDone) for event in iter(disk.pop_outcome, None))
    small.room = 100
    while DiskJobDone(2, (b"abcdef",)) not in told:
        told += iter(disk.pop_outcome, None)
    disk.close()

    assert DiskJobDone(1) in told


@pytest.mark.extended
def test_while_there_is_no_room_that_is_what_is_told(directory, monkeypatch):
    small = SmallDisk(monkeypatch)
    disk = Disk(directory, wake=lambda: None)
    disk.submit(DiskJob(1, (WriteAt("log", 0, b"abcdef"),)))
    while small.tries < 2:
        time.sleep(0.01)

    told = list(iter(disk.pop_outcome, None))
    disk.close()  # which ends the wait for room

    assert DiskSpaceMeasured(0) == told[-1]
    assert not any(isinstance(event, DiskJobDone) for event in iter(disk.pop_outcome, None))


@pytest.mark.extended
def test_owner_is_woken_once_for_what_it_has_not_taken(directory):
    wakes = []
    disk = Disk(directory, wake=lambda: wakes.append("wake"))

    disk.submit(DiskJob(1, ()))
    disk.submit(DiskJob(2, ()))
    disk.close()

    assert ["wake"] == wakes
    assert isinstance(disk.pop_outcome(), DiskSpaceMeasured)
    assert [DiskJobDone(1), DiskJobDone(2)] == list(iter(disk.pop_outcome, None))


def test_the_room_is_measured_again_after_some_time_and_after_some_bytes(directory, monkeypatch):
    seconds = [1_000.0]
    monkeypatch.setattr(time, "monotonic", lambda: seconds[0])
    gauge = FreeSpaceMonitor(directory)
    assert gauge.measure_if_due(0) is not None

    assert gauge.measure_if_due(SPACE_CHECK_INTERVAL_BYTES - 1) is None
    seconds[0] += SPACE_CHECK_INTERVAL_BUSY_S
    assert gauge.measure_if_due(SPACE_CHECK_INTERVAL_BYTES - 1) is not None
    assert gauge.measure_if_due(2 * SPACE_CHECK_INTERVAL_BYTES - 2) is None
    assert gauge.measure_if_due(2 * SPACE_CHECK_INTERVAL_BYTES - 1) is not None


@pytest.mark.extended
def test_an_idle_disk_is_measured_too(directory, monkeypatch):
    monkeypatch.setattr("leto_adapters.runtime.disk.SPACE_CHECK_INTERVAL_IDLE_S", 0.01)
    monkeypatch.setattr("leto_adapters.runtime.disk.SPACE_CHECK_INTERVAL_BUSY_S", 0.01)
    told = Semaphore(0)
    disk = Disk(directory, wake=told.release)

    outcomes = []
    while len(outcomes) < 3:
        assert told.acquire(timeout=10)
        outcomes += iter(disk.pop_outcome, None)  # one wake-up may stand for several
    disk.close()

    assert {DiskSpaceMeasured} == set(map(type, outcomes))


@pytest.mark.extended
def test_too_many_open_files_are_no_failure_of_the_disk(directory, monkeypatch):
    tried, whole = [], os.open

    def open_later(*arguments, **named):
        tried.append(arguments)
        if len(tried) < 3:
            raise OSError(errno.EMFILE, "Too many open files")
        return whole(*arguments, **named)

    monkeypatch.setattr(os, "open", open_later)
    woken = Semaphore(0)
    disk = Disk(directory, wake=woken.release)
    disk.submit(DiskJob(1, (WriteAt("log", 0, b"a"), SyncFile("log"))))

    told = []
    while DiskJobDone(1) not in told:
        assert woken.acquire(timeout=10)
        told += iter(disk.pop_outcome, None)
    disk.close()

    assert 3 == len(tried)


def test_a_deleted_file_is_reported_once_for_each_name_and_stays_usable(tmp_path, directory):
    with closing(Files(directory)) as files:
        files.perform(WriteAt("partial", 0, b"abc"))
        assert files.find_deleted() is None

        (tmp_path / "partial").unlink()

        assert files.find_deleted() == FilesDeleted(("partial",))
        assert files.find_deleted() is None
        files.perform(Rename("partial", "final"))
        assert files.find_deleted() == FilesDeleted(("final",))
        assert files.perform(ReadAt("final", 0, 3, is_check=True)) == b"abc"


@pytest.mark.extended
def test_a_deleted_directory_counts_as_a_full_disk(tmp_path):
    (tmp_path / "data").mkdir()
    directory, wakeups = os.open(tmp_path / "data", os.O_RDONLY), Semaphore(0)
    disk = Disk(directory, wakeups.release)

    def outcomes_until(expected):
        seen = []
        while expected not in seen:
            assert wakeups.acquire(timeout=60)
            seen += iter(disk.pop_outcome, None)
        return seen

    try:
        disk.submit(DiskJob(1, (WriteAt("log", 0, b"abc"),)))
        outcomes_until(DiskJobDone(1))
        (tmp_path / "data" / "log").unlink()
        (tmp_path / "data").rmdir()
        disk.submit(DiskJob(2, (WriteAt("snapshot", 0, b"abc"),)))
        seen = outcomes_until(DiskSpaceMeasured(0))
    finally:
        disk.close()
        os.close(directory)

    assert any(isinstance(each, FilesDeleted) and each.is_directory_deleted for each in seen)


def test_an_unreadable_sector_fails_a_read_but_not_a_verification(directory, monkeypatch):
    def pread(*_):
        raise OSError(errno.EIO, "Input/output error")

    perform(directory, WriteAt("log", 0, b"abc"))
    monkeypatch.setattr(os, "pread", pread)

    assert perform(directory, ReadAt("log", 0, 3, is_check=True)) == [b""]
    with pytest.raises(OSError, match="Input/output"):
        perform(directory, ReadAt("log", 0, 3))


@pytest.mark.extended
def test_a_large_file_is_freed_by_another_thread(tmp_path, directory, monkeypatch):
    (tmp_path / "large").touch()
    os.truncate(tmp_path / "large", LARGE_FILE_BYTES)
    closing_threads, close = SimpleQueue(), os.close
    monkeypatch.setattr(os, "close", lambda file: (close(file), closing_threads.put(get_ident())))

    Files(directory).perform(Delete("large"))

    assert closing_threads.get() != get_ident()
    assert not (tmp_path / "large").exists()
