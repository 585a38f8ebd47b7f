"""`leto restore` and `leto inspect` with archives, and with the directory of a stopped node."""

import pytest

from leto.archive.log_files import Batch
from leto.archive.replay import Cutoff, replay
from leto.kv import KeyValueMachine
from leto.kv.sharding.changes import merge_rows_command
from leto.kv.sharding.shard_map import Shard
from leto_adapters.archive.folders import Folder, build_backup_description
from leto_adapters.archive.log_writer import LogWriter
from leto_adapters.commands import inspect, restore
from leto_adapters.commands.backup_file import write_backup
from leto_adapters.commands.stored_node import open_stopped_directory, read_log, read_snapshot
from tests.support.stored_logs import append, command, flip, log_files, store

AT_1400_MS = 1_769_868_000_000  # 2026-01-31T14:00Z
REQUESTS = ["INCR n", "INCR n", "SET brief 1 EX 3600", "INCR n", "flushall", "SET n 100"]
# One entry each minute, from 14:01 on.
ENTRIES = [command(n, 1, text, AT_1400_MS + n * 60_000) for n, text in enumerate(REQUESTS, 1)]


def state_after(index):
    machine = KeyValueMachine()
    replay(machine, 0, ENTRIES[:index], Cutoff())
    return machine


def back_up(folder, index, path=None, machine=None):
    machine = machine or state_after(index)
    path = path or folder.backup_path(index, machine.unix_ms)
    description = build_backup_description(machine, folder.cluster_id, "a", index, machine.unix_ms)
    write_backup(path, [description], [(0, chunk) for chunk in machine.snapshot(1 << 20)])
    return path


@pytest.fixture
def archive(tmp_path):
    return tmp_path / "archive"


def fill(archive, node_id=1, cluster_id=7, backups=(1, 6), missing=()):
    folder = Folder.for_node(archive, f"node/{node_id}", cluster_id, node_id)
    LogWriter(folder).append([Batch((e,), 0) for e in ENTRIES if e.id.index not in missing])
    return folder, [back_up(folder, index) for index in backups]


@pytest.fixture
def restored_counter(tmp_path):
    def run(*arguments):
        new = tmp_path / "new"
        if restore.main([*map(str, arguments), f"-raftdir={new}", "-id=a"]):
            assert not new.exists() or {"LOCK"} == {path.name for path in new.iterdir()}
            return None
        assert all(path.is_file() for path in new.iterdir())
        with open_stopped_directory(new) as directory:
            machine = read_snapshot(directory, read_log(directory).outcome.head.snapshot)
        return int(machine.read((b"GET", b"n"), 0))

    return run


@pytest.mark.parametrize(
    "flags, counter",
    [
        (["--before-index=5"], 3),
        (["--before=2026-01-31T14:05Z"], 3),
        (["--before=2026-01-31T15:04:00.001+01:00"], 3),
        (["--before=2026-01-31 09:04-05:00"], 2),
        ([], 100),
    ],
)
def test_a_moment_is_restored_although_there_is_a_later_backup(
    archive, restored_counter, flags, counter
):
    fill(archive)

    assert counter == restored_counter(archive, *flags)


def test_inspect_finds_the_moment_and_restore_reports_expired_keys(
    archive, restored_counter, capsys
):
    folder, _ = fill(archive)

    assert 0 == inspect.main([str(archive), "--find", "FLUSH"])
    line = capsys.readouterr().out

    assert "5 1 2026-01-31T14:05:00.000Z flushall\n" == line
    assert 3 == restored_counter(folder.path, "--before", line.split()[2])
    assert "1 of the 2 restored keys have expired in the meantime" in capsys.readouterr().out


@pytest.mark.parametrize(
    "flag, reason",
    [
        ("--before-index=5", "has a gap after entry 2, written at 2026-01-31T14:02:00.000Z"),
        (
            "--before=2026-01-31T14:00Z",
            "the oldest is at entry 1, written at 2026-01-31T14:01:00.000Z",
        ),
        ("--before=2026-01-31T15:00Z", "ends after entry 6, written at 2026-01-31T14:06:00.000Z"),
    ],
)
def test_a_moment_that_the_archive_does_not_cover_is_refused(
    archive, restored_counter, capsys, flag, reason
):
    fill(archive, missing=[3])

    assert restored_counter(archive, flag) is None
    assert reason in capsys.readouterr().err


def test_another_node_or_an_older_backup_stands_in_for_a_gap_or_damage(archive, restored_counter):
    fill(archive, node_id=1, missing=[3])
    _, (_, newer) = fill(archive, node_id=2, backups=(1, 4))
    newer.write_bytes(flip(newer.read_bytes(), 200))

    assert 3 == restored_counter(archive, "--before-index=5")


def test_the_operator_chooses_among_several_clusters(archive, restored_counter, capsys):
    fill(archive, cluster_id=7)
    other, _ = fill(archive, cluster_id=8)

    assert restored_counter(archive, "--before-index=5") is None
    assert "several clusters or shards" in capsys.readouterr().err
    assert 3 == restored_counter(other.path, "--before-index=5")


def test_a_slot_selects_the_shard_although_a_node_has_a_folder_from_before_the_split(
    archive, restored_counter
):
    fill(archive, node_id=2, cluster_id=7, backups=[1])  # this node has moved to the shard 8
    rows = [Shard(first_slot=0, shard_id=7), Shard(first_slot=100, shard_id=8)]
    for node_id, shard_id in ((1, 7), (2, 8)):
        folder, _ = fill(archive, node_id, shard_id, backups=())
        machine = state_after(2)
        machine.apply(merge_rows_command(shard_id, rows), 0)
        back_up(folder, 2, machine=machine)

    assert 3 == restored_counter(archive, "--before-index=5", "--slot=16383")


def test_a_time_without_a_zone_is_refused(archive, restored_counter, capsys):
    with pytest.raises(SystemExit):
        restored_counter(archive, "--before=2026-01-31T14:05")

    assert "has no time zone" in capsys.readouterr().err


def test_the_log_of_a_stopped_node_is_replayed_from_its_start(tmp_path, restored_counter):
    old = store(tmp_path / "old", log_files(1, [append(*ENTRIES)]))

    assert 3 == restored_counter(old, "--before-index=5")


def test_a_node_whose_snapshot_is_too_new_needs_an_older_backup(tmp_path, restored_counter, capsys):
    snapshot = (ENTRIES[1].id, b"".join(state_after(5).snapshot(1 << 20)))  # too new by its time
    old = store(tmp_path / "old", log_files(1, [append(*ENTRIES[2:])], snapshot=snapshot))
    backup = back_up(Folder.for_node(tmp_path, "a", 7, 1), 2, tmp_path / "nightly")

    assert restored_counter(old, "--before=2026-01-31T14:05Z") is None
    assert "also pass an older backup file" in capsys.readouterr().err
    assert restored_counter(backup, "--before=2026-01-31T14:05Z") is None
    assert 3 == restored_counter(old, backup, "--before=2026-01-31T14:05Z")
