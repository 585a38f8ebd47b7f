"""Both SQLite stores start again after a failed sync has marked their WAL's pages as clean."""

import contextlib
import time
from pathlib import Path

import pytest

from leto_adapters.database.storage.machine import PageMachine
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
