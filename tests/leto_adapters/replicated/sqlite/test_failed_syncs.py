"""Both SQLite stores start again after a failed sync has marked their WAL's pages as clean."""

import contextlib
import sqlite3
import time
from pathlib import Path

import pytest

from leto_adapters.database.storage.machine import PageMachine
from leto_adapters.replicated.sqlite import failed_syncs
from leto_adapters.replicated.sqlite.machine import SqliteMachine
from leto_sim.hosts import HostWorld

pytestmark = pytest.mark.extended


def new_sqlite_machine():
    return SqliteMachine(foreign_keys=False)


def commit_and_sync(new_machine, key):
    machine = new_machine()
    machine.open(Path.cwd())
    machine.commit({key: b"x" * 10_000})
    time.sleep(1)
    with contextlib.suppress(OSError):
        machine.sync()
    time.sleep(100)


def read_keys(new_machine):
    with contextlib.closing(new_machine()) as machine:
        return sorted(machine.open(Path.cwd()))


@pytest.mark.parametrize("new_machine", [PageMachine, new_sqlite_machine])
def test_what_is_synced_after_the_restart_survives_a_power_cut(new_machine):
    def test(w):
        host = w.hosts[0]
        host.start(commit_and_sync, new_machine, b"first")
        for pause_s, fault in (0.5, host.fail_disk), (1, host.kill), (0, host.repair_disk):
            time.sleep(pause_s)
            fault()
        host.start(commit_and_sync, new_machine, b"second")
        time.sleep(2)
        host.cut_power()
        return host.run(read_keys, new_machine)

    for seed in range(6):
        assert [b"first", b"second"] == HostWorld(1, seed=seed).run(test)


def raise_sync_error(*_args):
    error = sqlite3.OperationalError("disk I/O error")
    error.sqlite_errorcode = sqlite3.SQLITE_IOERR_FSYNC
    raise error


@pytest.mark.parametrize("new_machine", [PageMachine, new_sqlite_machine])
def test_nothing_is_synced_or_checkpointed_after_a_failed_sync(new_machine, tmp_path, monkeypatch):
    machine = new_machine()
    machine.open(tmp_path)
    machine.commit({b"key": b"only in the WAL"})
    with monkeypatch.context() as patch, contextlib.suppress(sqlite3.Error):
        patch.setattr(failed_syncs, "sync_file", raise_sync_error)
        machine.sync()

    with pytest.raises(sqlite3.OperationalError):
        machine.sync()
    with pytest.raises(sqlite3.OperationalError):
        machine.commit({})
    machine.close()

    [database] = tmp_path.glob("*.db")
    assert b"only in the WAL" not in database.read_bytes()
    assert {b"key": b"only in the WAL"} == machine.open(tmp_path)
    machine.close()


def test_checkpoints_keep_the_wal_small_and_report_a_failed_sync(tmp_path, monkeypatch):
    def write_megabytes(count):
        for number in range(count):
            machine.commit({b"key": bytes([number]) * (1 << 20)})

    with contextlib.closing(new_sqlite_machine()) as machine:
        machine.open(tmp_path)
        write_megabytes(20)
        assert (tmp_path / "database-1.db-wal").stat().st_size < 7 << 20
        run = machine._writer._run
        monkeypatch.setattr(
            machine._writer,
            "_run",
            lambda sql, *args: raise_sync_error() if "wal_checkpoint" in sql else run(sql, *args),
        )

        with pytest.raises(sqlite3.OperationalError):
            write_megabytes(6)
