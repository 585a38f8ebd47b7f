from contextlib import ExitStack, closing
from zlib import crc32

import pytest

from leto.raft.actions import Compact, ReadEntries, ReadSnapshotChunk, RestoreSnapshot, Write
from leto.raft.entries import Command, Entry, HardState, SnapshotMark
from leto.raft.events import EntriesRead, SnapshotChunkRead, SnapshotTaken, WriteFailed, Written
from leto.raft.types import EntryId
from leto_adapters.driving.disk import Content, Disk, bootstrap
from leto_adapters.runtime import disk as runtime_disk

ADDRESSES = {"a": "127.0.0.1:1", "b": "127.0.0.1:2"}
ENTRY = Entry(EntryId(1, 1), Command(b"one"))
FIRST_WRITE = Write(seq=1, hard_state=HardState(current_term=1), entries=(ENTRY,))


@pytest.fixture
def told():
    return []


@pytest.fixture
def directory(tmp_path):
    bootstrap(tmp_path, ADDRESSES)
    return tmp_path / "a"


@pytest.fixture
def open_disk(directory):
    with ExitStack() as stack:
        yield lambda: stack.enter_context(closing(Disk(directory)))


def test_what_was_written_is_there_after_a_restart(open_disk, told):
    disk = open_disk()
    incarnation = disk.restored.incarnation
    disk.perform(FIRST_WRITE, told.append)
    disk.close()

    restored = open_disk().restored

    assert [Written(1)] == told
    assert (ENTRY,) == restored.entries
    assert HardState(current_term=1) == restored.hard_state
    assert incarnation + 1 == restored.incarnation


def test_a_snapshot_is_taken_named_read_and_restored(open_disk, told):
    disk = open_disk()
    assert disk.restored.snapshot is not None
    mark = SnapshotMark(
        last_included=ENTRY.id,
        configuration=disk.restored.snapshot.configuration,
        size_bytes=7,
        checksum=crc32(b"content"),
        before_log=ENTRY.id,
    )
    chunk = ReadSnapshotChunk(transfer=9, last_included=ENTRY.id, offset=3, size_bytes=2)

    disk.perform(FIRST_WRITE, told.append)
    disk.perform(Content(ENTRY.id, b"content"), told.append)
    disk.perform(Write(seq=2, snapshot=mark), told.append)
    disk.perform(Compact(ENTRY.id, ENTRY.id), told.append)
    disk.perform(chunk, told.append)
    disk.close()
    again = open_disk()
    again.perform(RestoreSnapshot(mark), told.append)

    assert told == [
        Written(1),
        SnapshotTaken(last_included=ENTRY.id, size_bytes=7, checksum=crc32(b"content")),
        Written(2),
        SnapshotChunkRead(transfer=9, offset=3, data=b"te"),
        Content(ENTRY.id, b"content"),
    ]
    assert mark == again.restored.snapshot


def test_old_entries_are_read_from_the_log(open_disk, told):
    disk = open_disk()
    disk.perform(FIRST_WRITE, told.append)

    disk.perform(ReadEntries(read=7, first=ENTRY.id, last_index=1), told.append)

    assert [Written(1), EntriesRead(7, (ENTRY,))] == told


def appends(*indexes):
    return [Write(seq=n, entries=(Entry(EntryId(1, n), Command(b"x")),)) for n in indexes]


@pytest.mark.plain
def test_consecutive_writes_are_reported_after_their_shared_sync(open_disk, told, monkeypatch):
    disk, read = open_disk(), ReadEntries(read=7, first=ENTRY.id, last_index=1)
    monkeypatch.setattr(runtime_disk, "sync_descriptor", lambda *_, **__: told.append("sync"))

    disk.perform_all([FIRST_WRITE, *appends(2, 3), read, *appends(4, 5)], told.append)
    disk.close()

    assert ["sync", Written(3), EntriesRead(7, (ENTRY,)), "sync", Written(5)] == told
    assert 5 == len(open_disk().restored.entries)


@pytest.mark.plain
def test_no_write_of_a_group_is_reported_if_its_sync_fails(open_disk, told, monkeypatch):
    def fail(*_, **__):
        raise OSError("broken")

    disk = open_disk()
    monkeypatch.setattr(runtime_disk, "sync_descriptor", fail)

    disk.perform_all([FIRST_WRITE, *appends(2), Content(ENTRY.id, b""), *appends(3)], told.append)

    assert [WriteFailed("broken")] == told
