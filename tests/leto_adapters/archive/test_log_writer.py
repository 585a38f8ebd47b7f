"""What the writer of an archive's log files leaves on the disk after a crash or an unmount."""

from pathlib import Path

import pytest

from leto.archive.log_files import Batch, scan_log_file
from leto.raft.entries import Command, Entry
from leto.raft.types import EntryId
from leto_adapters.archive.folders import Folder
from leto_adapters.archive.log_writer import LogWriter
from leto_sim.programs import world

pytestmark = pytest.mark.extended


def append(*indexes):
    """Append one batch of several sectors for each index, with a new writer."""
    batches = [
        Batch((Entry(EntryId(1, index), Command(b"x" * 900)),), correction_ms=index // 3)
        for index in indexes
    ]
    folder = Folder.for_node(Path("archive"), "id1", 1, 1)
    folder.create()
    LogWriter(folder).append(batches)


def read_files():
    return [scan_log_file(path.read_bytes()) for path in sorted(Path().glob("archive/*/*.log"))]


@pytest.mark.parametrize(
    "cuts_power, seeds",
    [(False, 1), (True, 4), pytest.param(False, 4, marks=pytest.mark.thorough)],
)
def test_a_crash_at_any_point_leaves_no_damage_and_no_gap(cuts_power, seeds):
    @world.test(hosts=1, seeds=seeds)
    def test(w):
        [host] = w.hosts
        for _ in host.each_crash_point(append, 1, 2, 3, 4, cut_power=cuts_power):
            host.run(append, 1, 2, 3, 4, 5)
            host.cut_power()

            files = host.run(read_files)
            assert not any(file.damaged_offsets for file in files)
            entries = [
                e for file in files for batch in file.batches for e in batch.decode().entries
            ]
            assert [1, 2, 3, 4, 5] == [entry.id.index for entry in entries]

    test()


def test_a_folder_that_has_vanished_is_not_created_again(tmp_path):
    with pytest.raises(FileNotFoundError):
        LogWriter(Folder.for_node(tmp_path / "archive", "id1", 1, 1))

    assert [] == list(tmp_path.iterdir())
