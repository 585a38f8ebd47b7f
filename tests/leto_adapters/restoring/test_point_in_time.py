"""`leto restore` and `leto inspect` with archives, and with the directory of a stopped node."""

import json
import os
import shutil

import pytest

from leto.archive.folder_record import FolderRecord
from leto.archive.log_files import Batch
from leto.archive.replay import replay
from leto.kv import KeyValueMachine
from leto.kv.sharding.changes import merge_rows_command
from leto.kv.sharding.shard_map import Shard
from leto.raft.configuration import Configuration, Member
from leto.raft.entries import Entry
from leto.raft.types import EntryId
from leto_adapters.archive.folders import Folder, build_backup_description
from leto_adapters.archive.log_writer import LogWriter
from leto_adapters.commands import check, inspect, restore
from leto_adapters.restoring import archived_logs
from leto_adapters.stored_files.backup_file import write_backup
from leto_adapters.stored_files.stored_node import open_stopped_directory, read_log, read_snapshot
from tests.support.stored_logs import append, command, flip, log_files, store

AT_1400_MS = 1_769_868_000_000  # 2026-01-31T14:00Z
REQUESTS = ["INCR n", "INCR n", "SET brief 1 EX 3600", "INCR n", "flushall", "SET n 100"]
# One entry each minute, from 14:01 on.
ENTRIES = [command(n, 1, text, AT_1400_MS + n * 60_000) for n, text in enumerate(REQUESTS, 1)]


def state_after(index):
    machine = KeyValueMachine()
    replay(machine, 0, ENTRIES[:index])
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
    folder.create()
    writer = LogWriter(folder)
    for entry in ENTRIES:
        writer.append([] if entry.id.index in missing else [Batch((entry,), 0)])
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
        return int(machine.read((b"GET", b"n"), 0) or 0)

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
    question = capsys.readouterr().err
    assert "several clusters or shards" in question
    assert 2 == question.count("; 2 keys;"), "the sizes are those before the FLUSHALL"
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


def damage_entry(folder, text):
    """Flip a bit in the last log entry that contains `text`, and return its file."""
    path = next(path for path in sorted(folder.path.glob("*.log")) if text in path.read_bytes())
    path.write_bytes(flip(path.read_bytes(), path.read_bytes().rindex(text)))
    return path


@pytest.mark.parametrize("text, counter", [(b"flushall", 3), (b"100", 0)])
def test_a_restore_with_losses_needs_acceptance(archive, restored_counter, capsys, text, counter):
    folder, _ = fill(archive, backups=[1])
    path = damage_entry(folder, text)

    assert restored_counter(archive) is None
    output = capsys.readouterr()
    assert f"warning: {path} is damaged" in output.out
    assert "has a gap after entry" in output.err
    assert "--accept-loss" in output.err
    assert counter == restored_counter(archive, "--accept-loss")
    assert "later writes are lost" in capsys.readouterr().out


def test_a_shorter_folder_does_not_hide_the_loss_in_a_longer_one(archive, restored_counter):
    damage_entry(fill(archive, node_id=1, backups=[1])[0], b"brief")
    fill(archive, node_id=2, backups=[1], missing=[5, 6])

    assert restored_counter(archive) is None
    assert 3 == restored_counter(archive, "--accept-loss")


def test_a_truncated_file_is_a_loss_if_the_record_shows_it(archive, restored_counter):
    folder, _ = fill(archive, backups=[1], missing=[5, 6])
    folder.write_record(FolderRecord(retention_ms=1, complete_index=6), is_durable=False)

    assert restored_counter(archive) is None
    assert 1 == check.main([str(archive)])


@pytest.mark.parametrize("kept_bytes", [None, 0, 40])
def test_check_tells_a_lost_file_from_a_gap(archive, capsys, kept_bytes):
    folder = Folder.for_node(archive, "a", 7, 1)
    folder.create()
    for entry in ENTRIES[:3] + ENTRIES[4:]:
        LogWriter(folder).append([Batch((entry,), 0)])
    back_up(folder, 1)
    back_up(folder, 5)
    assert 0 == check.main([str(archive)])

    if kept_bytes is None:
        folder.log_path(2).unlink()
    else:
        os.truncate(folder.log_path(2), kept_bytes)

    assert 1 == check.main([str(archive)])
    assert "the entries 2 to 2 are missing" in capsys.readouterr().out


def test_check_accepts_a_folder_without_a_backup_if_another_node_has_one(archive):
    fill(archive, node_id=1, backups=())
    assert 1 == check.main([str(archive)])

    fill(archive, node_id=2)

    assert 0 == check.main([str(archive)])


@pytest.mark.parametrize("vanishing, exit_code", [([0], 0), ([2], 1), ([0, 1, 2], 1)])
def test_check_accepts_a_vanishing_folder_only_if_its_node_has_another(
    archive, monkeypatch, vanishing, exit_code
):
    def verify_after_deletion(folder, verify=check.verify_folder):
        for number in vanishing:
            shutil.rmtree(folders[number].path, ignore_errors=True)
        return verify(folder)

    folders = [fill(archive, *ids)[0] for ids in [(1, 6), (1, 7), (2, 8)]]
    monkeypatch.setattr(check, "verify_folder", verify_after_deletion)

    assert exit_code == check.main([str(archive)])


def test_entries_that_were_archived_again_replace_damaged_ones(archive, restored_counter, capsys):
    folder, _ = fill(archive, backups=[1])
    damage_entry(folder, b"brief")
    LogWriter(folder).append([Batch((ENTRIES[2],), 0)])

    assert 100 == restored_counter(archive)
    assert "is damaged" in capsys.readouterr().out


def test_inspect_reports_damage_and_prints_the_entries_behind_it(archive, capsys):
    path = damage_entry(fill(archive)[0], b"brief")

    assert 1 == inspect.main([str(archive)])

    output = capsys.readouterr()
    assert "flushall" in output.out
    assert f"{path} is damaged" in output.err


def test_check_prints_the_periods_that_can_be_restored(archive, capsys):
    folder, _ = fill(archive, backups=(1, 4))
    assert 0 == check.main([str(archive)])
    assert "14:01:00.000Z to 2026-01-31T14:06:00.000Z (entries 1 to 6)" in capsys.readouterr().out
    path = damage_entry(folder, b"brief")

    assert 1 == check.main([str(archive), "--json"])

    (report,) = json.loads(capsys.readouterr().out)["folders"]
    assert [(1, 2), (4, 6)] == [(p["first_index"], p["last_index"]) for p in report["periods"]]
    assert report["damage"][0].startswith(f"{path} is damaged")
    assert not report["has_lost_end"]


def test_a_moment_after_the_last_write_is_restored_as_far_as_the_record_reaches(
    archive, restored_counter, capsys
):
    folder, _ = fill(archive)
    at_1500_ms = AT_1400_MS + 3_600_000
    record = FolderRecord(retention_ms=1, complete_index=6, complete_until_ms=at_1500_ms)
    folder.write_record(record, is_durable=False)

    assert restored_counter(archive, f"--before={at_1500_ms + 1}") is None
    assert "complete only until 2026-01-31T15:00:00.000Z" in capsys.readouterr().err
    assert 100 == restored_counter(archive, f"--before={at_1500_ms}")


def test_the_entries_that_a_forced_recovery_discarded_are_not_restored(archive, restored_counter):
    fill(archive, node_id=1, backups=[1])
    survivor, _ = fill(archive, node_id=2, backups=[1], missing=[3, 4, 5, 6])
    LogWriter(survivor).append([Batch((command(3, 2, "SET n 7", AT_1400_MS + 900_000),), 0)])

    assert 7 == restored_counter(archive)


@pytest.mark.parametrize("flag", ["--before=2026-01-31T14:05Z", "--before-index=5"])
def test_the_folder_of_a_new_shard_supersedes_the_one_from_before_the_split(
    archive, restored_counter, flag
):
    fill(archive, cluster_id=7, backups=[1], missing=[3, 4, 5, 6])
    folder, _ = fill(archive, cluster_id=8, backups=(), missing=[1, 2])
    folder.write_record(FolderRecord(retention_ms=1, predecessor_id=7), is_durable=False)
    machine = state_after(3)
    rows = [Shard(first_slot=0, shard_id=7), Shard(first_slot=100, shard_id=8)]
    machine.apply(merge_rows_command(8, rows), 0)
    back_up(folder, 3, machine=machine)

    assert 3 == restored_counter(archive, flag, "--slot=9000")


@pytest.mark.parametrize("predecessor_id, last_index", [(0, 2), (7, 6)])
def test_neither_an_unrelated_cluster_nor_a_trial_restore_supersedes_a_cluster(
    archive, restored_counter, capsys, predecessor_id, last_index
):
    fill(archive, cluster_id=7, backups=[1], missing=range(last_index + 1, 7))
    folder, _ = fill(archive, cluster_id=8, backups=[3])
    record = FolderRecord(retention_ms=1, predecessor_id=predecessor_id)
    folder.write_record(record, is_durable=False)

    assert restored_counter(archive, "--before=2026-01-31T14:05Z") is None
    assert "Name one of these folders" in capsys.readouterr().err


@pytest.mark.root
def test_root_gives_the_new_files_to_the_owner_of_the_directory(archive, tmp_path, monkeypatch):
    fill(archive)
    (tmp_path / "new").mkdir()
    os.chown(tmp_path / "new", 65534, 65534)
    owners = {}
    monkeypatch.setattr(os, "chown", lambda name, user, _group, **_: owners.update({name: user}))

    assert 0 == restore.main([str(archive), f"-raftdir={tmp_path / 'new'}", "-id=a"])

    user = (tmp_path / "new").stat().st_uid
    assert {path.name: user for path in (tmp_path / "new").iterdir()} == owners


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


def test_an_old_backup_that_may_precede_a_forced_recovery_is_pointed_out(
    archive, tmp_path, restored_counter, capsys
):
    survivor, _ = fill(archive, backups=[1], missing=[3, 4, 5, 6])
    forced = Configuration((Member(node_id=1, name="a", address="a:1"),), is_forced=True)
    LogWriter(survivor).append([Batch((Entry(EntryId(2, 3), forced),), 0)])

    assert 100 == restored_counter(archive, back_up(survivor, 6, tmp_path / "nightly"))
    assert "its entries 3 to 6 are discarded ones" in capsys.readouterr().out


def fill_large_files(archive, monkeypatch, jump_ms=0):
    """Archive the entries 2 to 4 in one file, each other one in its own, and two backups."""
    monkeypatch.setattr(archived_logs, "_LARGE_FILE_BYTES", 1)
    folder = Folder.for_node(archive, "a", 7, 1)
    folder.create()
    for entries in (ENTRIES[:1], ENTRIES[1:4], ENTRIES[4:5], ENTRIES[5:]):
        LogWriter(folder).append([Batch((e,), jump_ms * (e.id.index == 3)) for e in entries])
    return folder, [back_up(folder, index) for index in (1, 4)]


@pytest.mark.parametrize(
    "flags, is_backup_damaged, counter",
    [([], False, 100), ([], True, 1), (["--before-index=4"], False, 1)],
)
def test_an_old_log_file_is_read_only_if_it_is_replayed(
    archive, restored_counter, monkeypatch, capsys, flags, is_backup_damaged, counter
):
    folder, (_, backup) = fill_large_files(archive, monkeypatch)
    path = damage_entry(folder, b"brief")
    if is_backup_damaged:
        backup.write_bytes(flip(backup.read_bytes(), 200))

    assert counter == restored_counter(archive, "--accept-loss", *flags)
    assert (counter == 1) == (f"{path} is damaged" in capsys.readouterr().out)


def test_a_jump_within_an_old_log_file_is_reported(archive, restored_counter, monkeypatch, capsys):
    fill_large_files(archive, monkeypatch, jump_ms=3_600_000)

    assert 0 == restored_counter(archive, "--before=2026-01-31T14:06Z")
    assert "jumped past that time at entry 3" in capsys.readouterr().out
