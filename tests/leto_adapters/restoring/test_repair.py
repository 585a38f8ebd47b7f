"""`leto repair`: one directory from several damaged ones."""

import pytest

from leto.kv import KeyValueMachine
from leto.raft.entries import Entry, Noop
from leto.raft.types import EntryId
from leto.wal import snapshot_name
from leto_adapters.commands import check, repair
from leto_adapters.runtime.directory import DataDirectory
from leto_adapters.stored_files.stored_node import open_stopped_directory, read_log
from tests.support.stored_logs import THREE, append, command, damage, flip, log_files, store

SNAPSHOT = (EntryId(1, 5), b"".join(KeyValueMachine().snapshot(1 << 20)))
ENTRIES = [command(6, 1), Entry(EntryId(2, 7), THREE), *[command(n, 2) for n in (8, 9, 10)]]


def files_of(node):
    return log_files(node, [append(entry) for entry in ENTRIES], snapshot=SNAPSHOT)


@pytest.fixture
def run_repair(tmp_path):
    def run(all_files, *flags):
        paths = [tmp_path / f"old{number}" for number in range(len(all_files))]
        for path, files in zip(paths, all_files, strict=True):
            if not path.exists():
                store(path, files)
        return repair.main([*map(str, paths), f"-raftdir={tmp_path / 'new'}", "-id=a", *flags])

    return run


def entries_in(path):
    with open_stopped_directory(path) as directory:
        return list(read_log(directory).entries)


def test_three_directories_that_are_damaged_in_different_places_become_one(
    run_repair, tmp_path, capsys
):
    all_files = [damage(files_of(node), ENTRIES[node + 1]) for node in (1, 2, 3)]
    all_files[0][snapshot_name(SNAPSHOT[0])] = flip(SNAPSHOT[1], 20)

    assert 0 == run_repair(all_files)

    assert 3 == capsys.readouterr().out.count("is damaged at offset")
    assert [ENTRIES[0], Entry(ENTRIES[1].id, Noop()), *ENTRIES[2:]] == entries_in(tmp_path / "new")
    assert 1 == len(check.check_directory(tmp_path / "new")["members"])
    assert all_files[0] == {file.name: file.read_bytes() for file in (tmp_path / "old0").iterdir()}


@pytest.mark.parametrize(
    "all_files, reason, last_index",
    [
        ([files_of(1), files_of(3)], "the directory of b is missing", 10),
        ([damage(files_of(node), ENTRIES[3]) for node in (1, 2, 3)], "9 to 10 are lost", 8),
    ],
)
def test_a_possible_loss_must_be_accepted(
    run_repair, tmp_path, capsys, all_files, reason, last_index
):
    assert 1 == run_repair(all_files)
    assert reason in capsys.readouterr().err
    assert not (tmp_path / "new").exists()

    assert 0 == run_repair(all_files, "--accept-loss")
    assert reason in capsys.readouterr().out
    assert last_index == entries_in(tmp_path / "new")[-1].id.index


def test_damage_at_the_end_of_most_logs_is_reported(run_repair, capsys):
    assert 0 == run_repair([damage(files_of(node), ENTRIES[-1]) for node in (1, 2, 3)])

    assert "writes after entry 9 may be lost" in capsys.readouterr().out


def test_the_directory_of_a_running_node_is_refused(run_repair, tmp_path, capsys):
    running = DataDirectory(store(tmp_path / "old0", files_of(1)))

    assert 1 == run_repair([files_of(node) for node in (1, 2, 3)])

    running.close()
    assert "is in use by a running node" in capsys.readouterr().err
