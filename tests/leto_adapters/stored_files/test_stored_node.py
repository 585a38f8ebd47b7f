"""`leto check` and `leto inspect`: the data of a node that does not run."""

import json
import shutil
from pathlib import Path

import pytest

from leto.raft.entries import Command, Entry
from leto.raft.types import EntryId
from leto.resp import encode_request
from leto.server.log.entries import HEADER
from leto_adapters.commands import check, inspect
from leto_adapters.runtime.directory import DataDirectory

RELEASED = sorted((Path(__file__).parents[2] / "released").glob("log-format-*"))


def contents(directory):
    return {path.name: (path.read_bytes(), path.stat().st_mtime) for path in directory.iterdir()}


@pytest.fixture
def stored(tmp_path):
    """A copy of what a node has left."""
    return Path(shutil.copytree(RELEASED[-1], tmp_path / "data"))


@pytest.mark.parametrize("directory", RELEASED, ids=lambda path: path.name)
def test_what_every_leto_has_left_is_told_and_not_touched(directory, capsys):
    before = contents(directory)

    assert 0 == check.main([str(directory), "--json"])
    found = json.loads(capsys.readouterr().out)
    assert 0 == inspect.main([str(directory), "--from", "10", "--to", "12"])
    lines = capsys.readouterr().out.splitlines()

    assert (13, 1, ["id1 (voter, 127.0.0.1:25380)"]) == (
        *(found["last_entry"], found["term"]),
        found["members"],
    )
    assert found["snapshot"].startswith("up to entry 9, 5 keys")
    assert [
        "INCR counter",
        "SESSION PERFORM 1 2 1 INCR once",
        'SET empty "" PXAT 4102444800001',
    ] == [line.split(" ", 3)[3] for line in lines]
    assert before == contents(directory)


@pytest.mark.parametrize(
    "name, offset, told",
    [
        ("wal-0000000000000001.log", 1500, "wal-0000000000000001.log at offset 1"),
        ("snapshot-9-1.snapshot", 100, "snapshot-9-1.snapshot at offset 210: the snapshot is dam"),
    ],
)
def test_damage_is_named_and_what_lies_before_it_is_printed(stored, capsys, name, offset, told):
    data = bytearray((stored / name).read_bytes())
    data[offset] ^= 1
    (stored / name).write_bytes(data)

    assert 1 == check.main([str(stored)])
    inspect.main([str(stored)])

    printed = capsys.readouterr()
    assert f"leto check: {stored} is damaged: {told}" in printed.err
    assert "repairs itself" in printed.err
    assert "LEAVE" not in printed.err
    assert "SET text hello" in printed.out


def test_the_data_of_a_running_node_and_a_directory_without_any_are_refused(
    stored, tmp_path, capsys
):
    running = DataDirectory(stored)

    assert [1, 1] == [check.main([str(path)]) for path in (stored, tmp_path)]

    running.close()
    in_use, empty = capsys.readouterr().err.splitlines()
    assert in_use.startswith(f"leto check: {stored} is in use by a running node")
    assert f"leto check: {tmp_path} is not the data directory of a node" == empty


def test_what_clients_wrote_stays_text():
    wild = (b"SET", "Tür".encode(), b'\x1b[2J "\\\xff', b"x" * 201)
    entry = Entry(EntryId(3, 7), Command(HEADER.pack(1, 0) + encode_request(wild)))

    (line,) = inspect.format_entry(entry)

    escaped = r'"\x1b[2J \"\\\xff"'
    assert f"7 3 1970-01-01T00:00:00.000Z SET Tür {escaped} {'x' * 200}... (201 bytes)" == line
    assert r"\xff" in json.dumps(inspect.entry_to_json(entry))
