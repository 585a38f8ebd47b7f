"""Checkpoints of both SQLite stores after a few small commits, and the syncs that they cause."""

import asyncio
import inspect
from contextlib import contextmanager
from pathlib import Path

import pytest

from leto_adapters.database.storage import machine
from leto_adapters.replicated.sqlite import writer
from leto_adapters.replicated.sqlite.machine import SqliteMachine
from leto_sim.hosts.storage import disk

# The node does not serve during these.
OPEN_AND_CLOSE = {
    method.__code__
    for owner in (machine.PageMachine, SqliteMachine)
    for method in (owner.open, owner.close)
}


@contextmanager
def frequent_checkpoints():
    with pytest.MonkeyPatch.context() as patches:
        patches.setattr(machine, "_CHANGES_PER_CHECKPOINT", 40)
        patches.setattr(writer, "_WAL_BYTES_KEPT", 100_000)
        yield


@contextmanager
def no_syncs_on_the_event_loop(suffixes=(".db",)):
    """Fail at the end if a serving node has synced such a file of its store in its event loop.

    Only a checkpoint syncs the `.db`. A commit may have to sync the header of the `.db-wal`.
    """
    callers = []

    def sync(self, file, extent=None, sync=disk.Disk.sync):
        if str(file).endswith(suffixes) and asyncio._get_running_loop() is not None:
            stack = list(running_code())
            if OPEN_AND_CLOSE.isdisjoint(stack):
                callers.append((Path(file).name, [code.co_name for code in stack[:12]]))
        sync(self, file, extent)

    with pytest.MonkeyPatch.context() as patches:
        patches.setattr(disk.Disk, "sync", sync)
        yield
    assert not callers, f"a sync has blocked the event loop: {callers[0]}"


def running_code():
    frame = inspect.currentframe()
    while frame := frame.f_back:
        yield frame.f_code


@contextmanager
def failing_sync_of_main_file():
    """Let the next simulated sync of a store's `.db` fail, and lose the unsynced pages."""

    def sync(self, file, extent=None, sync=disk.Disk.sync):
        if not str(file).endswith(".db"):
            return sync(self, file, extent)
        try:
            self.set_state(disk.DiskState.FAILING)
            return sync(self, file, extent)
        finally:
            self.set_state(disk.DiskState.HEALTHY)
            patches.undo()

    with pytest.MonkeyPatch.context() as patches:
        patches.setattr(disk, "_DROP_PROBABILITY", 1)
        patches.setattr(disk.Disk, "sync", sync)
        yield
