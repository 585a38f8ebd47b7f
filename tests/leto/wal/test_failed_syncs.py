"""A start after a failed sync, which has marked unwritten data as clean."""

from random import Random

import pytest

from leto.raft.actions import Write
from leto.raft.entries import Command, Entry
from leto.raft.types import EntryId, NodeId
from leto.wal import Owner, Recovery, SyncDirectory, WriteAt, create_log, open_log, segment_name
from leto_sim.systems.servers.disk import SimulatedDirectory


def recover(directory, piece_bytes=700):
    files = [(file.name, file.size_bytes) for file in directory.listing()]
    recovery = Recovery(files, chunk_bytes=100, piece_bytes=piece_bytes)
    while recovery.step is not None:
        recovery.feed(directory.perform(recovery.step))
    return recovery.outcome


def perform(directory, steps):
    for step in steps:
        directory.perform(step)


def write_of(index):
    return Write(seq=index, entries=(Entry(EntryId(1, index), Command(b"x" * 2_000)),))


def start_and_write(directory, *indexes):
    found = recover(directory)
    opened = open_log(found) if found.head else create_log(found, Owner(NodeId(1), "a"))
    perform(directory, opened.steps)
    for index in indexes:
        perform(directory, opened.log.operations_for(write_of(index)))
        opened.log.synced(opened.log.end)
    return opened.log


def directory_after_failed_sync():
    """Return a directory with two durable entries, and a third whose sync has failed."""
    directory = SimulatedDirectory()
    *writes, sync = start_and_write(directory, 1, 2).operations_for(write_of(3))
    perform(directory, writes)
    directory.fail(sync, Random(0))
    return directory


def indexes_after_reboot(directory, seed=0):
    directory.cut_power(Random(seed))
    return [entry.id.index for entry in recover(directory).entries]


def test_writes_after_the_restart_survive_a_reboot():
    directory = directory_after_failed_sync()

    start_and_write(directory, 4)

    assert [1, 2, 3, 4] == indexes_after_reboot(directory)


def test_a_power_cut_at_any_step_of_the_restart_loses_nothing_durable():
    steps = open_log(recover(directory_after_failed_sync())).steps
    for count, step in enumerate(steps):
        for seed in range(5):
            directory = directory_after_failed_sync()

            perform(directory, steps[:count])
            directory.perform_partly(step, Random(seed))

            assert [1, 2] == indexes_after_reboot(directory, seed)[:2]


@pytest.mark.parametrize("piece_bytes", [7, 700, 100_000])
def test_only_the_frames_after_the_last_sync_mark_are_written_again(piece_bytes):
    directory, file = SimulatedDirectory(), segment_name(1)
    log = start_and_write(directory, 1, 2)
    start = log.end.offset
    perform(directory, log.operations_to_append(write_of(3)) + log.operations_for(write_of(4)))

    steps = open_log(recover(directory, piece_bytes)).steps

    writes = [step for step in steps if isinstance(step, WriteAt) and step.file == file]
    assert [WriteAt(file, start, directory.read(file)[start : log.end.offset])] == writes


def test_a_name_whose_sync_has_failed_is_durable_before_the_log_continues_in_its_file():
    directory = SimulatedDirectory()
    perform(directory, start_and_write(directory, 1).begin_segment(2)[:-1])
    directory.fail(SyncDirectory(), Random(0))
    steps = open_log(recover(directory)).steps

    perform(directory, steps[: steps.index(SyncDirectory()) + 1])

    assert segment_name(3) in directory.durable_files
