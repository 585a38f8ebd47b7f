"""The replacement of a data directory's files deletes nothing, and survives any interruption."""

from contextlib import closing, suppress
from itertools import count
from pathlib import Path

import pytest

from leto_adapters.errors import Failed
from leto_adapters.recovery import swap
from leto_adapters.runtime.directory import DataDirectory

NAMES = ["snapshot-5-1.snapshot", "wal-0000000000000001.log", "wal-0000000000000002.log"]


def fill(directory, content):
    directory.mkdir(exist_ok=True)
    for name in NAMES:
        (directory / name).write_text(content)


def contents(directory):
    return [(directory / name).read_text() for name in NAMES]


def test_files_that_are_not_a_nodes_stay_where_they_are(tmp_path):
    fill(tmp_path, "old")
    (tmp_path / "damaged-goods.csv").write_text("mine")
    (tmp_path / f"damaged-{NAMES[1]}").write_text("the node's")

    set_aside = swap.swap(tmp_path)

    assert ["old"] * 3 == contents(set_aside)
    assert {"LOCK", "damaged-goods.csv", "set-aside-1"} == {
        path.name for path in tmp_path.iterdir()
    }


def test_the_directory_of_a_running_node_is_refused(tmp_path):
    fill(tmp_path, "old")

    with closing(DataDirectory(tmp_path)), pytest.raises(Failed, match="in use"):
        swap.swap(tmp_path)

    assert ["old"] * 3 == contents(tmp_path)


def test_the_old_files_stay_if_the_new_ones_cannot_be_made(tmp_path):
    fill(tmp_path, "old")

    def create(directory):
        fill(directory, "half")
        raise Failed("no")

    with pytest.raises(Failed):
        swap.swap(tmp_path, create)

    assert {"LOCK", *NAMES} == {path.name for path in tmp_path.iterdir()}


def test_a_swap_can_be_finished_after_each_of_its_moves(tmp_path, monkeypatch):
    rename = Path.rename
    for limit in range(1, 8):
        fill(directory := tmp_path / str(limit), "old")

        calls = count()

        def interrupted_rename(path, target, calls=calls, limit=limit):
            if next(calls) == limit:
                raise KeyboardInterrupt
            return rename(path, target)

        with monkeypatch.context() as patch, suppress(KeyboardInterrupt):
            patch.setattr(Path, "rename", interrupted_rename)
            swap.swap(directory, lambda staging: fill(staging, "new"))
        assert swap.is_interrupted(directory)
        swap.finish_swap(directory)

        assert ["new"] * 3 == contents(directory)
        assert [["old"] * 3] == [contents(path) for path in swap.find_set_aside(directory)]


def test_files_that_were_set_aside_survive_an_interrupted_attempt_to_put_them_back(
    tmp_path, monkeypatch
):
    rename = Path.rename
    for limit in range(8):
        fill(directory := tmp_path / str(limit), "old")
        old = swap.swap(directory, lambda staging: fill(staging, "new"))
        calls = count()

        def interrupted_rename(path, target, calls=calls, limit=limit):
            if next(calls) == limit:
                raise KeyboardInterrupt
            return rename(path, target)

        with monkeypatch.context() as patch, suppress(KeyboardInterrupt):
            patch.setattr(Path, "rename", interrupted_rename)
            swap.install(directory, old)
        swap.swap(directory)

        assert ["new", "old"] == sorted(contents(p)[0] for p in swap.find_set_aside(directory))
