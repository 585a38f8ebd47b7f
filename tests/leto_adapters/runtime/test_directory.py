"""Having a data directory to ourselves."""

import errno
import os
import subprocess
import sys
from pathlib import Path

import pytest

from leto.server.world import FileFound
from leto_adapters.archive.folders import Folder
from leto_adapters.runtime.directory import LOCK_FILE, DataDirectory, DirectoryUnusable
from leto_sim.hosts import HostWorld


def test_directory_and_its_parents_are_made(tmp_path):
    wanted = tmp_path / "cluster" / "id1"

    DataDirectory(wanted).close()

    assert wanted.is_dir()


def test_files_are_listed_by_name_without_lock_folders_and_links(tmp_path):
    (tmp_path / "b.wal").write_bytes(b"12345")
    (tmp_path / "a.wal").write_bytes(b"")
    (tmp_path / "folder").mkdir()
    (tmp_path / "link").symlink_to(tmp_path / "a.wal")
    directory = DataDirectory(tmp_path)

    files = directory.files()

    assert (FileFound("a.wal", 0), FileFound("b.wal", 5)) == files
    directory.close()


def test_second_holder_is_refused_and_told_the_process(tmp_path):
    directory = DataDirectory(tmp_path)

    with pytest.raises(DirectoryUnusable) as refusal:
        DataDirectory(tmp_path)

    assert (
        f"the data directory {tmp_path} is in use by process {os.getpid()}; stop that process, or"
        " choose another -raftdir"
    ) == str(refusal.value)
    directory.close()


def test_closed_directory_can_be_had_again(tmp_path):
    DataDirectory(tmp_path).close()

    DataDirectory(tmp_path).close()

    assert f"{os.getpid()}\n" == (tmp_path / LOCK_FILE).read_text()


def test_a_full_disk_has_no_room_for_the_process_and_is_locked_all_the_same(tmp_path, monkeypatch):
    def full(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "pwrite", full)

    directory = DataDirectory(tmp_path)

    with pytest.raises(DirectoryUnusable, match=r"in use by process \(unknown\)"):
        DataDirectory(tmp_path)
    directory.close()


@pytest.mark.extended
def test_lock_of_a_dead_process_does_not_hold(tmp_path):
    take = "import sys, pathlib, leto_adapters.runtime.directory as d, os\n"
    take += "d.DataDirectory(pathlib.Path(sys.argv[1])); os._exit(9)"
    subprocess.run([sys.executable, "-c", take, str(tmp_path)], check=False)

    DataDirectory(tmp_path).close()

    assert f"{os.getpid()}\n" == (tmp_path / LOCK_FILE).read_text()


def test_path_that_is_a_file_is_refused_with_the_remedy(tmp_path):
    path = tmp_path / "file"
    path.touch()

    with pytest.raises(DirectoryUnusable, match=r"cannot use .*file: it is a file; choose another"):
        DataDirectory(path)


@pytest.mark.extended
@pytest.mark.parametrize("seed", range(8))
@pytest.mark.parametrize("is_archive", [False, True])
def test_a_directory_that_somebody_else_has_created_survives_a_power_cut(is_archive, seed):
    def create_and_open():
        Path("data").mkdir()
        if is_archive:
            Folder.for_node(Path("data"), "id1", 1, 1).create()
        else:
            DataDirectory(Path("data")).close()

    def test(w):
        [host] = w.hosts
        host.run(create_and_open)
        host.cut_power()
        return host.run(os.path.isdir, "data")

    assert HostWorld(1, seed=seed).run(test)


def test_a_loop_of_symbolic_links_is_reported(tmp_path):
    (tmp_path / "loop").symlink_to("loop")

    with pytest.raises(DirectoryUnusable, match="cannot use the data directory") as raised:
        DataDirectory(tmp_path / "loop" / "data")

    assert not raised.value.may_pass


@pytest.mark.extended
def test_a_second_close_does_not_release_the_lock_of_the_next_holder(tmp_path):
    first = DataDirectory(tmp_path)
    first.close()
    second = DataDirectory(tmp_path)  # it gets the same descriptor numbers

    first.close()

    with pytest.raises(DirectoryUnusable, match="in use"):
        DataDirectory(tmp_path)
    second.close()
