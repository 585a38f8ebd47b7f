"""A node in this process writes its archive, across restarts and failures of the archive's disk."""

import asyncio
import errno
import os
import random
from contextlib import asynccontextmanager, closing

import pytest
import redis.asyncio

from leto.server import Server, Settings
from leto.server.addresses import Address
from leto.server.admin.health import find_conditions
from leto.server.world import Port
from leto_adapters.archive import archiver as archiver_module
from leto_adapters.archive.archiver import Archiver
from leto_adapters.archive.folders import Folder, find_folders
from leto_adapters.archive.log_writer import LogWriter
from leto_adapters.archive.settings import ArchiveSettings
from leto_adapters.commands import restore
from leto_adapters.commands.check import check_directory
from leto_adapters.directory import DataDirectory
from leto_adapters.listening import listen
from leto_adapters.runtime import Runtime


@pytest.fixture(autouse=True)
def _hurry(monkeypatch):
    monkeypatch.setattr(archiver_module, "WRITE_INTERVAL_S", 0.01)
    monkeypatch.setattr(archiver_module, "RETRY_INTERVAL_S", 0.01)
    monkeypatch.setattr(archiver_module, "STOP_TIMEOUT_S", 50)


@pytest.fixture
def node(tmp_path, free_ports):
    @asynccontextmanager
    async def run(*, is_archiving=True):
        port, peer_port = free_ports
        settings = Settings(
            name="a", listen=f"127.0.0.1:{port}", peer_bind=f"127.0.0.1:{peer_port}"
        )
        archive = ArchiveSettings(directory=tmp_path / "archive", retention_ms=3_600_000)
        archiver = Archiver(archive, tmp_path / "data", lambda: server.status)
        server = Server(settings, random.Random(1), archiver.on_applied)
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
            patch.setattr(archiver_module, "PENDING_BYTES_MAX", pending_bytes_max)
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
    monkeypatch.setattr(archiver_module, "_SHARED_DISK_RESERVE_BYTES", 1 << 60)

    async with node() as (client, status):
        await until(lambda: status.archive_error)

        assert "reserved for the data directory" in status.archive_error
        assert await client.set("key", 1)


def test_old_folders_expire_only_if_they_are_of_this_node_and_it_has_a_backup(tmp_path):
    own, earlier, foreign = [
        Folder.for_node(tmp_path, name, cluster_id, 1)
        for name, cluster_id in (("a", 2), ("a", 1), ("b", 1))
    ]
    for folder in (own, earlier, foreign):
        folder.create()
    for folder in (earlier, foreign):
        folder.backup_path(1, 0).touch()
        os.utime(folder.backup_path(1, 0), (100, 100))

    own.delete_expired(200_000)
    assert earlier.path.exists()
    own.backup_path(1, 0).touch()
    own.delete_expired(100_000)
    assert earlier.path.exists()
    own.delete_expired(200_000)

    assert [own, foreign] == find_folders(tmp_path)
