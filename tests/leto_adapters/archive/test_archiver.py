"""A node in this process writes its archive, across restarts and failures of the archive's disk."""

import asyncio
import errno
import os
import random
import shutil
import threading
import time
from contextlib import asynccontextmanager, closing

import attrs
import pytest
import redis.asyncio

from leto.server import Server, Settings
from leto.server.addresses import Address
from leto.server.admin.health import find_conditions
from leto.server.world import Port
from leto_adapters.archive import archiver as archiver_module
from leto_adapters.archive import backups as backups_module
from leto_adapters.archive import disk as disk_module
from leto_adapters.archive import entries as entries_module
from leto_adapters.archive import origin
from leto_adapters.archive.archiver import Archiver
from leto_adapters.archive.continuity import FolderEnd
from leto_adapters.archive.folders import find_folders
from leto_adapters.archive.log_writer import LogWriter
from leto_adapters.archive.settings import ArchiveSettings, archive_settings_from
from leto_adapters.commands import check, inspect, restore
from leto_adapters.commands.check import check_directory
from leto_adapters.network.listening import listen
from leto_adapters.restoring.selection import Selection, select_state
from leto_adapters.runtime import clock
from leto_adapters.runtime.directory import DataDirectory
from leto_adapters.runtime.driver import Runtime

pytestmark = pytest.mark.extended


@pytest.fixture(autouse=True)
def _hurry(monkeypatch):
    monkeypatch.setattr(entries_module, "WRITE_INTERVAL_S", 0.01)
    monkeypatch.setattr(entries_module, "BARRIER_INTERVAL_S", 0.05)
    monkeypatch.setattr(backups_module, "POLL_INTERVAL_S", 0.01)
    monkeypatch.setattr(disk_module, "RETRY_INTERVAL_S", 0.01)
    monkeypatch.setattr(archiver_module, "STOP_TIMEOUT_S", 50)


@pytest.fixture
def node(tmp_path, free_ports):
    @asynccontextmanager
    async def run(*, is_archiving=True, seed=1, **raft):
        port, peer_port = free_ports
        settings = Settings(
            name="a", listen=f"127.0.0.1:{port}", peer_bind=f"127.0.0.1:{peer_port}"
        )
        settings = attrs.evolve(settings, raft=attrs.evolve(settings.raft, **raft))
        archive = ArchiveSettings(directory=tmp_path / "archive", retention_ms=3_600_000)
        archiver = Archiver(archive, tmp_path / "data", lambda: server.status)
        server = Server(settings, random.Random(seed), archiver.on_applied)
        with closing(DataDirectory(tmp_path / "data")) as directory:
            runtime = Runtime(server, directory, {Port.CLIENT: listen(Address("127.0.0.1", port))})
            serving = asyncio.create_task(
                archiver.archive_while(runtime.run()) if is_archiving else runtime.run()
            )
            await until(lambda: server.status.raft is not None and server.status.raft.last_applied)
            async with redis.asyncio.Redis(host="127.0.0.1", port=port) as client:
                yield client, server.status
            runtime.request_stop("test")
            await serving

    return run


async def until(condition):
    while not condition():  # noqa: ASYNC110
        await asyncio.sleep(0.01)


def backup_indexes(tmp_path):
    folders = find_folders(tmp_path / "archive") if (tmp_path / "archive").exists() else []
    return [backup.index for folder in folders for backup in folder.read_catalog().backups]


def restored_keys(tmp_path, before_index):
    new = tmp_path / f"before-{before_index}"
    flags = [f"--before-index={before_index}", f"-raftdir={new}", "-id=b"]
    if restore.main([str(tmp_path / "archive"), *flags]):
        return None
    return int(check_directory(new)["snapshot"].split()[4])


async def write(client, status, key):
    """Set a key, and return the index of the next entry."""
    await client.set(key, 1)
    return status.raft.last_applied + 1


async def test_the_state_before_a_flushall_survives_a_snapshot_and_a_restart(node, tmp_path):
    async with node() as (client, status):
        await until(lambda: status.last_backup_at_ms)
        await write(client, status, "one")
    async with node() as (client, status):
        flushall_index = await write(client, status, "two")
        await client.flushall()
        await client.save()

    assert 2 == restored_keys(tmp_path, flushall_index)
    assert 0 == restored_keys(tmp_path, flushall_index + 1)
    assert 1 == len(backup_indexes(tmp_path)), "a restart needs no new backup"


async def test_a_backup_follows_entries_that_the_node_has_only_in_a_snapshot(node, tmp_path):
    async with node() as (client, status):
        await until(lambda: status.last_backup_at_ms)
    async with node(is_archiving=False) as (client, status):
        in_gap = await write(client, status, "one")
        await write(client, status, "two")
        await client.save()
    async with node() as (client, status):
        await until(lambda: len(backup_indexes(tmp_path)) == 2)
        after_gap = await write(client, status, "three")

    assert restored_keys(tmp_path, in_gap) is None
    assert 3 == restored_keys(tmp_path, after_gap)


@pytest.mark.parametrize("pending_bytes_max, keys_during_failure", [(1 << 20, 2), (1, None)])
async def test_a_failing_archive_is_reported_and_resumes(
    node, tmp_path, monkeypatch, pending_bytes_max, keys_during_failure
):
    def fail(*_arguments):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    async with node() as (client, status):
        await until(lambda: status.last_backup_at_ms)
        with monkeypatch.context() as patch:
            patch.setattr(entries_module, "PENDING_BYTES_MAX", pending_bytes_max)
            patch.setattr(LogWriter, "_write_durably", fail)
            await write(client, status, "one")
            during_failure = await write(client, status, "two")
            await write(client, status, "three")
            await until(lambda: "No space left" in (status.archive_error or ""))
            assert "archive_fails" in [condition.name for condition in find_conditions(status)]
        await until(lambda: status.archive_error is None)
        await until(lambda: keys_during_failure or len(backup_indexes(tmp_path)) == 2)
        after_failure = await write(client, status, "four")

    assert keys_during_failure == restored_keys(tmp_path, during_failure)
    assert 4 == restored_keys(tmp_path, after_failure)


async def test_an_archive_on_the_disk_of_the_data_leaves_room_for_the_node(node, monkeypatch):
    monkeypatch.setattr(disk_module, "_SHARED_DISK_RESERVE_BYTES", 1 << 60)

    async with node() as (client, status):
        await until(lambda: status.archive_error)

        assert "reserved for the data directory" in status.archive_error
        assert await client.set("key", 1)


async def test_an_idle_node_records_up_to_when_its_archive_is_complete(node, tmp_path):
    async with node() as (client, status):
        await until(lambda: status.last_backup_at_ms)
        await write(client, status, "one")
        moment_ms = status.log_clock.unix_time_ms() + 20
        (folder,) = find_folders(tmp_path / "archive")
        await until(lambda: folder.read_record().complete_until_ms >= moment_ms)

    flags = [f"--before={moment_ms}", f"-raftdir={tmp_path / 'new'}", "-id=b"]
    assert 0 == restore.main([str(tmp_path / "archive"), *flags])
    assert "1 keys" in check_directory(tmp_path / "new")["snapshot"]


async def test_damage_to_the_last_batch_is_reported_after_an_orderly_stop(
    node, tmp_path, monkeypatch, capsys
):
    monkeypatch.setattr(entries_module, "BARRIER_INTERVAL_S", 3_600)
    async with node() as (client, status):
        await until(lambda: status.last_backup_at_ms)
        await client.set("last", "x" * 8_000)
    archive = tmp_path / "archive"
    exit_codes = [command.main([str(archive)]) for command in (check, inspect)]
    path = max(archive.glob("*/entries-*"))

    with path.open("r+b") as file:
        os.pwrite(file.fileno(), bytes(512), (path.stat().st_size - 3_000) // 512 * 512)

    assert [0, 0] == exit_codes
    assert [1, 1] == [command.main([str(archive)]) for command in (check, inspect)]
    assert all(f"{path} is damaged" in output for output in capsys.readouterr())
    assert 0 != restore.main([str(archive), f"-raftdir={tmp_path / 'new'}", "-id=b"])


@pytest.mark.parametrize("pattern, marker", [("entries-*", b"two"), ("*.backup", b"leto-kv")])
async def test_damage_is_reported_and_followed_by_a_backup(
    node, tmp_path, monkeypatch, pattern, marker
):
    monkeypatch.setattr(backups_module, "VERIFICATION_INTERVAL_S", 0.02)
    async with node() as (client, status):
        await until(lambda: status.last_backup_at_ms)
        for key in ("one", "two", "three"):
            next_index = await write(client, status, key)
        (folder,) = find_folders(tmp_path / "archive")
        await until(lambda: folder.read_record().complete_index == next_index - 1)
        (path,) = [path for path in folder.path.glob(pattern) if marker in path.read_bytes()]

        with path.open("r+b") as file:
            os.pwrite(file.fileno(), b"X", path.read_bytes().index(marker))

        await until(lambda: len(backup_indexes(tmp_path)) >= 2)
        texts = {condition.name: condition.text for condition in find_conditions(status)}
        assert f"{path} is damaged" in texts["archive_damaged"]
        assert 3 == restored_keys(tmp_path, next_index)
        path.unlink()
        await until(lambda: status.archive_damage is None)


async def test_a_vanished_archive_is_reported_even_after_a_restart(node, tmp_path, monkeypatch):
    write_last_folder = origin.write_last_folder

    def write_slowly(*arguments):
        time.sleep(0.3)  # long enough for a backup, which must not overtake it
        write_last_folder(*arguments)

    monkeypatch.setattr(origin, "write_last_folder", write_slowly)
    async with node() as (client, status):
        await until(lambda: status.last_backup_at_ms)
        (tmp_path / "archive").rename(tmp_path / "unmounted")
        await until(lambda: "has vanished" in (status.archive_error or ""))
    async with node() as (client, status):
        await until(lambda: "has vanished" in (status.archive_error or ""))
        next_index = await write(client, status, "one")
        assert not (tmp_path / "archive").exists()

        (tmp_path / "unmounted").rename(tmp_path / "archive")
        await until(lambda: status.archive_error is None)

    assert 1 == restored_keys(tmp_path, next_index)


async def test_a_full_disk_gets_a_new_backup_in_place_of_its_expired_log(
    node, tmp_path, monkeypatch
):
    async with node() as (client, status):
        await until(lambda: status.last_backup_at_ms)
        for _ in range(3):
            await client.set("key", bytes(10_000))
    (folder,) = find_folders(tmp_path / "archive")
    (backup,) = folder.read_catalog().backups
    (folder.path / backup.file_name).rename(folder.backup_path(backup.index, 1000))
    for path in folder.path.iterdir():
        os.utime(path, (1, 1))

    def check_space(_disk, _reserve_bytes):
        if sum(log.size_bytes for log in folder.read_catalog().logs) > 30_000:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(disk_module.ArchiveDisk, "check_shared_disk", check_space)
    async with node() as (client, status):
        await until(lambda: status.last_backup_at_ms > 1000 and status.archive_error is None)
        next_index = await write(client, status, "other")

    assert 2 == restored_keys(tmp_path, next_index)


async def test_a_restored_node_records_its_predecessor(node, tmp_path):
    async with node() as (_, status):
        await until(lambda: status.last_backup_at_ms)
    (old,) = find_folders(tmp_path / "archive")
    shutil.rmtree(tmp_path / "data")
    assert 0 == restore.main([str(old.path), f"-raftdir={tmp_path / 'data'}", "-id=a"])

    async with node(seed=2) as (_, status):
        await until(lambda: status.last_backup_at_ms)

    (new,) = set(find_folders(tmp_path / "archive")) - {old}
    assert old.cluster_id == new.read_record().predecessor_id
    state = select_state(Selection(paths=[tmp_path / "archive"]), print)
    assert str(new.path) == state.source.location


def condition_names(status):
    return [condition.name for condition in find_conditions(status)]


def contents(folder):
    return {path.name: path.read_bytes() for path in folder.path.iterdir()}


@pytest.mark.parametrize(
    "unarchived_count, takes_snapshot, is_unmounted",  # with 5, the log is longer than the folder
    [(0, False, False), (5, False, False), (5, True, False), (5, True, True)],
)
async def test_a_node_on_an_old_copy_continues_in_a_new_folder(
    node, tmp_path, unarchived_count, takes_snapshot, is_unmounted
):
    async with node() as (client, status):
        await until(lambda: status.last_backup_at_ms)
    shutil.copytree(tmp_path / "data", tmp_path / "copy")
    async with node() as (client, status):
        for number in range(3):
            await client.set(f"undone-{number}", 1)
    [old] = find_folders(tmp_path / "archive")
    old_contents = contents(old)
    shutil.rmtree(tmp_path / "data")
    (tmp_path / "copy").rename(tmp_path / "data")
    (tmp_path / "archive").rename(tmp_path / "unmounted")
    trailing_entries = 0 if is_unmounted else 100
    async with node(is_archiving=is_unmounted, trailing_entries=trailing_entries) as (client, _):
        for _ in range(unarchived_count):
            await client.set("new-0", 1)
        if takes_snapshot:
            await client.save()
    (tmp_path / "unmounted").rename(tmp_path / "archive")

    for number in range(2):
        async with node() as (client, status):
            await until(lambda: status.last_backup_at_ms)
            end_index = await write(client, status, f"new-{number}")
            assert "archive_diverged" in condition_names(status)

    assert [old, old.successor] == find_folders(tmp_path / "archive")
    assert old_contents == contents(old)
    shutil.rmtree(old.path)
    assert 2 == restored_keys(tmp_path, end_index)


async def test_entries_that_are_applied_during_the_check_are_compared_too(node, monkeypatch):
    is_checking, may_finish = threading.Event(), threading.Event()
    compared, uncompared, append = [], [], LogWriter.append

    def append_and_note(writer, batches):
        uncompared.extend(batch for batch in batches if batch not in compared)
        append(writer, batches)

    async with node() as (client, _):
        await client.set("key", 1)
    monkeypatch.setattr(origin, "finish_check", lambda _: (is_checking.set(), may_finish.wait()))
    monkeypatch.setattr(FolderEnd, "differs_from", lambda _, batches: compared.extend(batches))
    monkeypatch.setattr(LogWriter, "append", append_and_note)
    monkeypatch.setattr(entries_module.EntryArchiver, "checked_end", lambda _: None)  # no backups
    async with node():
        await until(is_checking.is_set)
        compared.clear()  # as if the node had applied its log only now
        may_finish.set()

    assert (True, []) == (bool(compared), uncompared)


async def test_a_cluster_that_starts_empty_beside_its_archive_reports_that(node, tmp_path):
    async with node() as (_, status):
        await until(lambda: status.last_backup_at_ms)
        assert "archive_unrelated" not in condition_names(status)
    shutil.rmtree(tmp_path / "data")

    async with node(seed=2) as (_, status):
        await until(lambda: status.unrelated_archive_folders)
        assert "archive_unrelated" in condition_names(status)


@pytest.mark.plain
async def test_nothing_expires_while_the_clock_is_far_ahead(node, tmp_path, monkeypatch):
    monkeypatch.setattr(backups_module, "CATALOG_CHECK_INTERVAL_S", 0.01)
    true_ms, year_ms = clock.unix_ms, 365 * 86_400_000

    async with node() as (client, status):
        for years in range(3):
            monkeypatch.setattr(clock, "unix_ms", lambda years=years: true_ms() + years * year_ms)
            await until(lambda: status.last_backup_at_ms > clock.unix_ms() - year_ms // 2)
            await client.set("key", years)

        assert 3 == len(backup_indexes(tmp_path))


async def test_a_node_starts_and_warns_while_its_archive_hangs(node, tmp_path, monkeypatch):
    is_back = threading.Event()

    def hanging(function):
        def call(path, *arguments, **keywords):
            if str(path).startswith(str(tmp_path / "archive")) and not is_back.is_set():
                assert threading.current_thread() is not threading.main_thread()
                is_back.wait()
            return function(path, *arguments, **keywords)

        return call

    monkeypatch.setattr(disk_module, "STALL_S", 0.05)
    for name in ("stat", "lstat", "mkdir", "scandir", "open"):
        monkeypatch.setattr(os, name, hanging(getattr(os, name)))

    archive_settings_from({"archive": f"{tmp_path}/archive", "archive-keep": "1d", "raftdir": "."})
    async with node() as (client, status):
        assert await client.set("key", 1)
        await until(lambda: "archive_fails" in condition_names(status))
        is_back.set()
        await until(lambda: status.last_backup_at_ms)


async def test_a_node_that_has_diverged_archives_no_backup_until_it_is_repaired(node, tmp_path):
    (tmp_path / "archive").touch()  # this delays the first backup
    async with node() as (_, status):
        status.admission.set_diverged(has_diverged=True)
        (tmp_path / "archive").unlink()
        await asyncio.sleep(0.3)
        indexes_while_diverged = backup_indexes(tmp_path)
        status.admission.set_diverged(has_diverged=False)
        await until(lambda: status.last_backup_at_ms)

    assert [] == indexes_while_diverged


async def test_a_backup_releases_the_old_data_when_a_restore_begins(node, tmp_path, monkeypatch):
    may_write, outcomes, write_backup = threading.Event(), [], backups_module.write_backup

    def write_late(*arguments):
        outcomes.append("begun")
        may_write.wait()
        write_backup(*arguments)
        outcomes.append("written")

    monkeypatch.setattr(backups_module, "write_backup", write_late)
    monkeypatch.setattr(backups_module, "STALL_S", 600)
    async with node() as (_, status):
        await until(lambda: outcomes)

        status.member.storage.is_restoring = True
        for _ in range(10):
            await asyncio.sleep(0.02)
        status.member.storage.is_restoring = False
        may_write.set()
        await until(lambda: status.last_backup_at_ms or status.archive_error)

        assert status.archive_error is None
    assert ["begun", "begun", "written"] == outcomes
    assert 1 == len(backup_indexes(tmp_path))
