"""Directories are synced before a later step, or the caller, relies on their entries.

A simulated power cut loses only some of the unsynced entries. These tests assume the worst: a
directory has exactly the entries that it had at its last sync.
"""

import os
import stat
from pathlib import Path

import pytest

from leto.archive.folder_record import FolderRecord
from leto.archive.log_files import Batch
from leto.raft.entries import Command, Entry
from leto.raft.types import EntryId
from leto_adapters.archive import origin
from leto_adapters.archive.folders import RECORD_FILE, Folder
from leto_adapters.archive.log_writer import LogWriter
from leto_adapters.recovery import swap
from leto_adapters.replicated.disk.directory import MachineDirectory
from leto_adapters.runtime import disk
from leto_adapters.runtime.directory import LOCK_FILE, create_durably
from leto_adapters.stored_files.atomic import replace_file
from tests.leto_adapters.recovery.test_swap import NAMES, fill

pytestmark = pytest.mark.extended


class Syncs:
    """The state of each file and directory at its last sync."""

    def __init__(self):
        self._names, self._sizes = {}, {}  # by inode, so that they follow a rename

    def record(self, descriptor):
        status = os.fstat(descriptor)
        if stat.S_ISDIR(status.st_mode):
            self._names[status.st_ino] = {entry.name for entry in os.scandir(descriptor)}
        else:
            self._sizes[status.st_ino] = status.st_size

    def names_in(self, directory):
        return self._names.get(directory.stat().st_ino, set())

    def unsynced_in(self, directory):
        """Return the names that were created, renamed or deleted since the last sync."""
        return self.names_in(directory) ^ {path.name for path in directory.iterdir()}

    def has_content_of(self, file):
        return self._sizes.get(file.stat().st_ino) == file.stat().st_size


@pytest.fixture
def syncs(monkeypatch):
    syncs = Syncs()
    monkeypatch.setattr(disk, "FULL_SYNC", None)
    monkeypatch.setattr(os, "fsync", syncs.record)
    return syncs


@pytest.fixture
def folder(tmp_path):
    folder = Folder.for_node(tmp_path, "id1", 1, 1)
    folder.path.mkdir()
    return folder


def test_a_new_directory_is_durable_with_its_parents(tmp_path, syncs):
    create_durably(tmp_path / "cluster" / "id1")

    assert {"cluster"} == syncs.names_in(tmp_path)
    assert {"id1"} == syncs.names_in(tmp_path / "cluster")


def test_a_replaced_file_is_durable(tmp_path, syncs):
    replace_file(tmp_path / "file", b"new")

    assert syncs.has_content_of(tmp_path / "file")
    assert {"file"} == syncs.names_in(tmp_path)


def test_the_first_record_of_an_archive_folder_is_durable_on_request(folder, syncs):
    folder.write_record(FolderRecord(retention_ms=1), is_durable=True)

    assert syncs.has_content_of(folder.path / RECORD_FILE)
    assert {RECORD_FILE} == syncs.names_in(folder.path)


def test_an_archive_writer_syncs_what_a_killed_one_has_left(folder, syncs):
    (log := folder.log_path(1)).write_bytes(b"torn")

    LogWriter(folder)

    assert syncs.has_content_of(log)
    assert {log.name} == syncs.names_in(folder.path)
    assert {folder.path.name} == syncs.names_in(folder.path.parent)


def test_a_new_log_file_of_an_archive_is_durable(folder, syncs):
    LogWriter(folder).append([Batch((Entry(EntryId(1, 1), Command(b"x")),), correction_ms=0)])

    assert syncs.has_content_of(folder.log_path(1))
    assert {folder.log_path(1).name} == syncs.names_in(folder.path)


def test_a_finished_check_of_an_archive_does_not_return(tmp_path, folder, syncs):
    origin.begin_check(tmp_path, folder, 5)

    origin.finish_check(tmp_path)

    assert {folder.path.name} == syncs.names_in(tmp_path)


def test_a_machines_setup_is_marked_as_incomplete_until_its_files_are_durable(
    tmp_path, syncs, monkeypatch
):
    directory, unsynced_at_unlink = MachineDirectory(tmp_path), []

    def unlink(path, unlink=Path.unlink):
        unsynced_at_unlink.append(syncs.unsynced_in(directory.path))
        unlink(path)

    directory.begin_setup()
    assert not syncs.unsynced_in(tmp_path)
    assert not syncs.unsynced_in(directory.path)
    (directory.path / "data").touch()
    with monkeypatch.context() as patches:
        patches.setattr(Path, "unlink", unlink)
        directory.finish_setup()

    assert [set()] == unsynced_at_unlink
    assert {"data"} == syncs.names_in(directory.path)


def test_the_mark_of_a_damaged_machine_is_durable(tmp_path, syncs):
    directory = MachineDirectory(tmp_path)
    directory.begin_setup()

    directory.mark_damaged("it differs")

    assert not syncs.unsynced_in(directory.path)


def test_each_stage_of_a_swap_is_durable_before_the_next_one(tmp_path, syncs, monkeypatch):
    durable_at_moves_down, durable_at_moves_up = [], []

    def rename(path, target, rename=Path.rename):
        if path.name in NAMES:
            moves = durable_at_moves_down if path.parent == tmp_path else durable_at_moves_up
            moves.append(syncs.names_in(tmp_path) - {LOCK_FILE})
        return rename(path, target)

    fill(tmp_path, "old")
    monkeypatch.setattr(Path, "rename", rename)

    set_aside = swap.swap(tmp_path, lambda staging: fill(staging, "new"))

    # Without both subdirectories, `finish_swap` would leave the node with no files or a mixture.
    assert {*NAMES, "new-files", "set-aside.partial"} == durable_at_moves_down[0]
    snapshot, _first_log, second_log = NAMES
    assert [
        {"new-files", set_aside.name},
        {"new-files", set_aside.name, snapshot},
        {"new-files", set_aside.name, snapshot, second_log},
    ] == durable_at_moves_up
    assert not syncs.unsynced_in(set_aside)
    assert not syncs.unsynced_in(tmp_path)


def test_files_that_were_set_aside_do_not_return(tmp_path, syncs):
    fill(tmp_path, "old")

    set_aside = swap.swap(tmp_path)

    assert {LOCK_FILE, set_aside.name} == syncs.names_in(tmp_path)
    assert set(NAMES) == syncs.names_in(set_aside)
