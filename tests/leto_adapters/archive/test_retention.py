"""The settings of an archive, and which folders a node may delete."""

import errno
import os
from pathlib import Path

import pytest

from leto.archive.folder_record import FolderRecord
from leto_adapters.archive import retention
from leto_adapters.archive.folders import Folder, find_folders
from leto_adapters.archive.retention import delete_former_folders, find_other_folders
from leto_adapters.archive.settings import archive_settings_from
from leto_adapters.startup.option_values import WrongOption, parse_duration_us
from leto_adapters.startup.options import read_options

HOUR_MS = 3_600_000


def settings_from(tmp_path, text):
    (tmp_path / "settings.toml").write_text(text)
    return archive_settings_from(read_options([f"-config={tmp_path}/settings.toml"], {}).values)


@pytest.mark.parametrize(
    "value, words, is_ambiguous",
    [
        ("6M", "186 days", True),
        ("6 M", "186 days", True),
        ("6mo", "186 days", False),
        ("6m", "6 minutes", False),
        ("6MIN", "6 minutes", False),
        ("2w", "14 days", False),
        ("1y", "366 days", False),
        ("36H", "1 day 12 hours", False),
    ],
)
def test_the_retention_period_is_never_shorter_than_was_meant(tmp_path, value, words, is_ambiguous):
    settings = settings_from(tmp_path, f'archive = "a"\narchive-keep = "{value}"')

    assert (words, is_ambiguous) == (settings.retention_text, settings.has_ambiguous_unit)


def test_m_stays_minutes_in_other_durations():
    assert 120_000_000 == parse_duration_us("2M")


def test_a_boolean_is_not_the_name_of_a_directory(tmp_path):
    assert settings_from(tmp_path, "archive = false") is None
    with pytest.raises(WrongOption, match="give its path"):
        settings_from(tmp_path, "archive = true")


def test_false_turns_off_other_paths_and_addresses_too(tmp_path):
    (tmp_path / "settings.toml").write_text("unixsocket = false\nhttp = false\nrepair = false")

    values = read_options([f"-config={tmp_path}/settings.toml"], {}).values

    assert ["", "", "no"] == [values[name] for name in ("unixsocket", "http", "repair")]


def make_folder(archive, name, cluster_id, record, node_id=1):
    """Create a folder whose files were last written at the time 0."""
    folder = Folder.for_node(archive, name, cluster_id, node_id)
    folder.create()
    folder.backup_path(1, 0).touch()
    if record is not None:
        folder.write_record(record, is_durable=False)
    for path in folder.path.iterdir():
        os.utime(path, (0, 0))
    return folder


def delete_expired(own, unix_ms, retention_ms, *, has_predecessors=True):
    others = find_other_folders(own, (), has_predecessors=has_predecessors)
    return delete_former_folders(own, others.former, unix_ms, retention_ms)


def test_unrelated_and_diverged_folders_never_expire(tmp_path):
    make_folder(tmp_path, "a", 1, FolderRecord(retention_ms=HOUR_MS))
    make_folder(tmp_path, "a", 2, FolderRecord(retention_ms=HOUR_MS))
    # The data directory still names its last folder, although the cluster has begun empty.
    own = make_folder(tmp_path, "a", 2, FolderRecord(retention_ms=1, predecessor_id=1), node_id=2)

    assert [] == delete_expired(own, 999 * HOUR_MS, HOUR_MS, has_predecessors=False)


def test_a_folder_is_kept_for_its_own_retention_period(tmp_path):
    staging = make_folder(tmp_path, "a", 1, FolderRecord(retention_ms=HOUR_MS, predecessor_id=2))
    production = make_folder(tmp_path, "a", 2, FolderRecord(retention_ms=720 * HOUR_MS))

    assert [] == delete_expired(staging, 720 * HOUR_MS, HOUR_MS)
    assert [production] == delete_expired(staging, 721 * HOUR_MS, HOUR_MS)
    assert [staging] == find_folders(tmp_path)


def test_a_folder_without_a_record_is_deleted_only_by_its_own_cluster_or_a_successor(tmp_path):
    own = make_folder(tmp_path, "a", 3, FolderRecord(retention_ms=HOUR_MS, predecessor_id=2))
    unrelated, restored = make_folder(tmp_path, "a", 1, None), make_folder(tmp_path, "a", 2, None)
    replaced = make_folder(tmp_path, "a", 3, None, node_id=2)
    other_node = make_folder(tmp_path, "b", 3, FolderRecord(retention_ms=HOUR_MS))

    assert [] == delete_expired(own, HOUR_MS, HOUR_MS)
    assert [restored, replaced] == delete_expired(own, 2 * HOUR_MS, HOUR_MS)
    assert [unrelated, own, other_node] == find_folders(tmp_path)


def test_a_node_without_a_backup_deletes_no_folder(tmp_path):
    make_folder(tmp_path, "a", 1, FolderRecord(retention_ms=HOUR_MS))
    own = Folder.for_node(tmp_path, "a", 1, 1 << 40)
    own.create()

    assert [] == delete_expired(own, 2 * HOUR_MS, HOUR_MS)


@pytest.mark.parametrize("deleted_count", range(4))
def test_an_interrupted_deletion_leaves_only_whole_folders_and_is_finished_later(
    tmp_path, monkeypatch, deleted_count
):
    make_folder(tmp_path, "a", 3, FolderRecord(retention_ms=1))
    middle = make_folder(tmp_path, "a", 2, FolderRecord(retention_ms=1, predecessor_id=3))
    own = make_folder(tmp_path, "a", 1, FolderRecord(retention_ms=1, predecessor_id=2))
    os.utime(middle.path / "record", (1, 1))
    unlink, deleted = Path.unlink, []

    def unlink_or_crash(path, **options):
        if len(deleted) == deleted_count:
            raise SystemExit
        deleted.append(path)
        unlink(path, **options)

    with monkeypatch.context() as patch:
        patch.setattr(Path, "unlink", unlink_or_crash)
        with pytest.raises(SystemExit):
            delete_expired(own, HOUR_MS, 1)

    assert all(each.read_catalog().backups for each in find_folders(tmp_path))
    delete_expired(own, HOUR_MS, 1)
    assert [own.path] == list(tmp_path.iterdir())


def test_a_folder_expires_on_a_disk_that_is_too_full_to_rename_it(tmp_path, monkeypatch):
    def fail(*_arguments):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    make_folder(tmp_path, "a", 2, None)
    own = make_folder(tmp_path, "a", 1, FolderRecord(retention_ms=1, predecessor_id=2))
    monkeypatch.setattr(Path, "rename", fail)

    delete_expired(own, HOUR_MS, 1)

    assert [own.path] == list(tmp_path.iterdir())


def test_each_deletion_is_durable_before_the_next_one(tmp_path, monkeypatch):
    paths, synced = [tmp_path / "1", tmp_path / "2"], []
    for path in paths:
        path.touch()
    monkeypatch.setattr(retention, "sync_directory", lambda path: synced.append([*path.iterdir()]))

    retention.delete_files(paths)

    assert [paths[1:], []] == synced
